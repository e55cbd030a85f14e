package disk

import (
	"bytes"
	"os"
	"testing"
	"testing/synctest"
	"time"

	"github.com/opencontainers/go-digest"
)

// While the system clock is behind, a use is later than the log's time and than every earlier use.
func TestUseTimeWithClockBehind(t *testing.T) {
	logTime := time.Now().AddDate(50, 0, 0)
	s := newStore(t, Config{EarliestTime: func() time.Time { return logTime }})
	b, d := content(10)
	wantUsedAfter := func(earliest time.Time) {
		t.Helper()
		info, err := s.statDurable(d)
		must(t, err)
		if !info.ModTime().After(earliest) {
			t.Errorf("last used at %v, want after %v", info.ModTime(), earliest)
		}
	}
	must(t, s.Put(t.Context(), d, -1, bytes.NewReader(b)))
	wantUsedAfter(logTime)
	s.lastUsed(t, d, logTime.AddDate(0, 0, -90))
	wantBlob(t, s, d, b)
	wantUsedAfter(logTime)

	cutOff := logTime.AddDate(0, 0, 5) // the node was without a leader before this boot
	s.lastUsed(t, d, cutOff)
	wantBlob(t, s, d, b)
	s.Touch(d)
	wantUsedAfter(cutOff)
	if _, ok := s.Backdate(d, time.Hour); ok {
		t.Error("a clock that is behind has corrected a time of use")
	}
}

func TestUploadDatedAheadExpires(t *testing.T) {
	cfg := Config{Dir: t.TempDir()}
	s := newStore(t, cfg)
	u := start(t, s, digest.SHA256)
	must(t, s.Close())
	must(t, os.Chtimes(s.uploadsDir+u.ID+stateFileSuffix, time.Time{}, time.Now().AddDate(10, 0, 0)))
	if n := newStore(t, cfg).Sweep(time.Now().Add(25 * time.Hour)); n != 1 {
		t.Errorf("%d uploads expired, want 1", n)
	}
}

// Remove relies on each use being later than the one before.
func TestUseClockAdvancesWhileTheSystemIsBehind(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		known := time.Now().Add(maxClockLag)
		c := useClock{earliest: func() time.Time { return known }}
		if got := c.now(); !got.Equal(time.Now()) {
			t.Errorf("a small lag moves the clock to %v", got)
		}
		known = known.AddDate(1, 0, 0)
		newest := known.Add(time.Hour)
		c.observe(time.Now())
		if got := c.now(); !got.After(known) {
			t.Errorf("an old file sets the clock back to %v", got)
		}
		c.observe(newest)
		c.observe(known)
		first := c.now()
		time.Sleep(time.Hour)
		if !first.After(newest) || c.now().Sub(first) != time.Hour {
			t.Errorf("after a use at %v come %v and, an hour later, %v", newest, first, c.now())
		}
	})
}
