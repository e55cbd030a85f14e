package raftnet

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
)

// Between zones a heartbeat that is due shortly after another was answered is
// not sent; whatever is in doubt is.
func TestHeartbeatsBetweenZones(t *testing.T) {
	const election = 1500 * time.Millisecond
	zones := map[string]string{"me": "ship", "mate": "ship", "guest": "ship", "far": "shore"}
	for _, tc := range []struct {
		name string
		do   func(s *heartbeatThrottle)
		to   raft.ServerID
		want bool
	}{
		{"never sent", func(*heartbeatThrottle) {}, "far", false},
		{"just answered", func(s *heartbeatThrottle) { s.recordResult("far", 3, nil) }, "far", true},
		{"answered in the last term", func(s *heartbeatThrottle) { s.recordResult("far", 2, nil) }, "far", false},
		{"failed since", func(s *heartbeatThrottle) {
			s.recordResult("far", 3, nil)
			s.recordResult("far", 3, errors.New("lost"))
		}, "far", false},
		{"answered long ago", func(s *heartbeatThrottle) { s.recordResult("far", 3, nil); time.Sleep(election * 2 / 5) }, "far", false},
		{"in this zone", func(s *heartbeatThrottle) { s.recordResult("mate", 3, nil) }, "mate", false},
		{"a non-voter in this zone", func(s *heartbeatThrottle) { s.recordResult("guest", 3, nil) }, "guest", true},
		{"moved to this zone", func(s *heartbeatThrottle) {
			s.recordResult("far", 3, nil)
			s.updateZones("me", map[string]string{"me": "shore", "far": "shore"})
		}, "far", false},
		{"not a member any more", func(s *heartbeatThrottle) {
			s.recordResult("far", 3, nil)
			s.updateZones("me", map[string]string{"me": "ship", "mate": "ship"})
		}, "far", false},
	} {
		t.Run(tc.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := newHeartbeatThrottle(election, func(id raft.ServerID) bool { return id == "guest" })
				s.updateZones("me", zones)
				tc.do(s)
				if got := s.canSkip(tc.to, 3); got != tc.want {
					t.Errorf("skipped: %v, want %v", got, tc.want)
				}
			})
		})
	}
}

func TestSkippedHeartbeatCountsAsAnswered(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tr, port := newThinLink(t)
		tr.SetZones(map[string]string{"here": "ship", "there": "shore"})
		must(t, tr.send())
		close(port.readOnly)

		var response raft.AppendEntriesResponse
		err := tr.AppendEntries("there", "there", &raft.AppendEntriesRequest{Term: 1}, &response)

		if err != nil || !response.Success || response.Term != 1 {
			t.Errorf("the second heartbeat gives %+v, %v; want success in term 1 without asking the member", response, err)
		}
	})
}
