package mesh

import (
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/flotilla-registry/flotilla/internal/backoff"
)

func TestUploadWaitsForFastestLink(t *testing.T) {
	for streams, want := range map[string]time.Duration{
		"lags":          time.Second, // the minimum rate
		"catches-up":    time.Millisecond,
		"lags current":  0,
		"lags declined": 0,
		"lags failed":   time.Second,
		"failed":        0,
		"unanswered":    0,
		"local":         0,
	} {
		synctest.Test(t, func(t *testing.T) {
			u := stagedUpload{began: time.Now().Add(-time.Minute), progressed: make(chan struct{}, 1)}
			for state := range strings.FieldsSeq(streams) {
				s := &stageStream{chain: stageChain{isRemote: state != "local", picksEntry: true}, over: make(chan struct{})}
				s.grow(2 * maxStageLag)
				s.receiver.Store("b")
				u.streams = append(u.streams, s)
				switch state {
				case "current":
					s.sent.Store(maxStageLag)
				case "catches-up":
					time.AfterFunc(time.Millisecond, func() { s.sent.Store(maxStageLag); backoff.Wake(u.progressed) })
				case "declined", "failed":
					s.isDeclined.Store(state == "declined")
					close(s.over)
				case "unanswered":
					s.receiver.Store("")
				}
			}
			began := time.Now()
			u.waitForLinks(t.Context(), minPacedRate)
			if time.Since(began) != want {
				t.Errorf("%s: waited for %v, want %v", streams, time.Since(began), want)
			}
		})
	}
}
