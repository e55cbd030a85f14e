package gossip

import (
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/internal/backoff"
)

func TestLostMembersAreTriedLessOften(t *testing.T) {
	for _, row := range []struct {
		name       string
		isCentreUp bool
		perHour    int
	}{
		{"another site is switched off", true, 60},
		{"this site is cut off", false, 720},
	} {
		m := &Members{
			id: "site", seeds: []string{"seed:5002"},
			roster: []RosterMember{{ID: "centre", Weight: 100}, {ID: "site"}, {ID: "off"}},
			entries: map[string]*peerState{
				"centre": {Peer: Peer{Gossip: "centre:5002"}, alive: row.isCentreUp},
				"off":    {Peer: Peer{Gossip: "off:5002"}},
			},
		}
		var schedule backoff.Schedule
		began, calls := time.Now(), map[string]int{}
		for after := time.Duration(0); after < 2*time.Hour; after += WAN().Rejoin {
			for _, addr := range m.dueRejoinAddrs(&schedule, began.Add(after)) {
				if after >= time.Hour {
					calls[addr]++
				}
			}
		}
		if calls["off:5002"] != row.perHour || calls["seed:5002"] != row.perHour {
			t.Errorf("%s: calls in the second hour: %v, want %d each", row.name, calls, row.perHour)
		}
	}
}
