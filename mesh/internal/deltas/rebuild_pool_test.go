package deltas

import (
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/mesh/internal/link"
)

func TestSlowMachineFallsBackToFastFormat(t *testing.T) {
	const linkRate = 250_000
	pool := newRebuildPool()
	if pool.needsFastFormat(linkRate) {
		t.Fatal("a slow link starts with the fast format")
	}
	pool.recordTooSlow(CompressedBlob, deltaFormat2, linkRate)
	if !pool.needsFastFormat(linkRate) {
		t.Error("the abandoned format is requested again")
	}
	if pool.needsFastFormat(0) {
		t.Error("a metered link gets the fast format")
	}
	pool.format2AbandonedAt = pool.format2AbandonedAt.Add(-link.SpeedTTL)
	if pool.needsFastFormat(linkRate) {
		t.Error("the fallback does not expire")
	}
}

// TestSlowFormatDoesNotDisableDeltas rebuilds at 1.6 times the link's speed. Only in the fast format is that
// the best that the node can do.
func TestSlowFormatDoesNotDisableDeltas(t *testing.T) {
	const linkRate = 250_000
	for format, want := range map[deltaFormat]bool{deltaFormat2: true, deltaFormat2Fast: false} {
		pool := newRebuildPool()
		pool.recordSpeed(CompressedBlob, format, 16*linkRate, 10*time.Second)
		if got := linkRate < pool.breakEvenLinkRate(CompressedBlob); got != want {
			t.Errorf("after a rebuild in %s, deltas are used: %v, want %v", format, got, want)
		}
	}
}
