package reconcile

import (
	"cmp"
	"context"
	"errors"
	"io"
	"testing"
	"time"
)

// Each change happens while the purge waits for its fence.
func TestPurgeKeepsWhatAPushMayNeed(t *testing.T) {
	for name, change := range map[string]func(scene){
		"garbage":                     func(scene) {},
		"it is referenced":            func(s scene) { s.refs[s.blob] = refReferenced },
		"it is mirrored":              func(s scene) { s.refs[s.blob] = refCached },
		"it is used":                  func(s scene) { s.first.Touch(s.blob) },
		"a coarse clock marks a use":  func(s scene) { s.first.disk[s.blob] = time.Now().Add(-10 * time.Millisecond) },
		"the fence fails":             func(s scene) { s.syncErr = errNoLeader },
		"the metadata cannot be read": func(s scene) { s.readErr = io.ErrUnexpectedEOF },
	} {
		runScene(t, name, func(t *testing.T, s scene) {
			s.addBlob(s.blob, refNone, s.first)
			time.Sleep(time.Minute)
			freed, err := s.first.PurgeGarbage(t.Context(), func(context.Context) error {
				change(s)
				time.Sleep(time.Minute)
				return s.syncErr
			})
			if isGone := name == "garbage"; s.first.Has(s.blob) == isGone || (freed > 0) != isGone || err != cmp.Or(s.syncErr, s.readErr) {
				t.Errorf("held: %t; %d bytes freed; %v", s.first.Has(s.blob), freed, err)
			}
			if stats := s.first.readStats(); stats.Dropped != freed/blobSize || stats.DroppedBytes != freed {
				t.Errorf("%d blobs of %d bytes count as dropped; want those of the %d freed bytes", stats.Dropped, stats.DroppedBytes, freed)
			}
		})
	}
}

func TestInterruptedPurgeFailsAndAsksForAPass(t *testing.T) {
	runScene(t, "during its scan", func(t *testing.T, s scene) {
		s.first.takePassDue()
		ctx, cancel := context.WithCancel(t.Context())
		cancel()

		_, err := s.first.PurgeGarbage(ctx, func(context.Context) error { return nil })
		if isDue := s.first.takePassDue(); !errors.Is(err, context.Canceled) || !isDue {
			t.Errorf("the purge ends with %v, and a pass is due: %t; want %v and true", err, isDue, context.Canceled)
		}
	})
}

func TestUseInTheFutureIsCorrected(t *testing.T) {
	const ahead = 100 * time.Hour
	for name, row := range map[string]struct {
		state  refState
		change func(scene)
		want   time.Duration // from now to the last use
	}{
		"a cached copy loses its advantage": {refCached, func(scene) {}, -time.Hour},
		"but not during a push":             {refCached, func(s scene) { s.cache.NotePush(s.blob) }, 0},
		"garbage gets a whole grace period": {refNone, func(scene) {}, 0},
		"no leader confirms the time":       {refNone, func(s scene) { s.syncErr = errNoLeader }, ahead},
		"this node's clock is behind":       {refNone, func(s scene) { s.logLag = -ahead }, ahead},
		"the log is slightly ahead":         {refCached, func(s scene) { s.logLag = -time.Minute }, -time.Hour},
		"it is only slightly ahead":         {refCached, func(s scene) { s.cache.disk[s.blob] = time.Now().Add(time.Hour) }, time.Hour},
	} {
		runScene(t, name, func(t *testing.T, s scene) {
			s.refs[s.blob] = row.state
			s.cache.disk[s.blob] = time.Now().Add(ahead)
			row.change(s)
			s.cache.mustRunPass()
			if got := time.Until(s.cache.lastUse(s.blob)); got != row.want {
				t.Errorf("the last use is in %v", got)
			}
		})
	}
}

func TestUseThatWasNotCorrectedStands(t *testing.T) {
	runScene(t, "after the copy was used again", func(t *testing.T, s scene) {
		future := time.Now().Add(100 * time.Hour)
		v := blobState{digest: s.blob, held: true, refState: refCached, lastUsed: future}

		s.cache.mustBeginPass().resetFutureUseTime(&v)
		if !v.lastUsed.Equal(future) {
			t.Errorf("the pass takes %v for the last use; want %v, because the disk has changed nothing", v.lastUsed, future)
		}
	})
}
