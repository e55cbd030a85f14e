package disk

import (
	"bytes"
	"os"
	"testing"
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
