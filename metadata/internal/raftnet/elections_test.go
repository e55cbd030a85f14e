package raftnet

import (
	"testing"
	"testing/synctest"
	"time"
)

// A remote voter lets others campaign first, for one round, and only while there are others.
func TestElectionDelay(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		hasPreferred := true
		d := &electionDelay{electionTimeout: time.Second, hasPreferredVoter: func() bool { return hasPreferred }}
		for range 2 {
			if !d.shouldWait(7) {
				t.Error("it campaigns at once")
			}
		}
		hasPreferred = false
		if d.shouldWait(7) {
			t.Error("it waits without a preferred voter")
		}
		hasPreferred = true
		time.Sleep(time.Second)
		if d.shouldWait(7) {
			t.Error("it still waits in the next round")
		}
		if !d.shouldWait(8) {
			t.Error("it campaigns at once in the next term")
		}
	})
}

// Long rounds must not restart the delay each time, or a voter outside the preferred zones would never
// campaign.
func TestElectionDelayWithLongRounds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tr, _ := newThinLink(t)
		tr.SetRoundTimeout(10 * time.Second)
		if !tr.electionDelay.shouldWait(2) {
			t.Error("the first round is not skipped")
		}
		time.Sleep(20 * time.Second)
		if tr.electionDelay.shouldWait(2) {
			t.Error("the second round is skipped too")
		}
	})
}
