package raftnet

import (
	"sync"
	"time"

	"github.com/hashicorp/raft"
)

// heartbeatThrottle reduces the heartbeats sent between zones and to non-voters. Raft sends six or seven per second to
// each member, ten per election timeout; on an idle mesh they would be most of the traffic on a slow link, and on the link
// of a large mesh's leader. Three per timeout are enough there, so a heartbeat that is due within minInterval of an
// acknowledged one is skipped and reported as successful.
//
// The leader may therefore consider a remote member reachable for up to minInterval too long. That
// only delays when a leader without a quorum steps down; reads and commits check the quorum
// themselves. No heartbeat is skipped after a failure or at the start of a term.
type heartbeatThrottle struct {
	minInterval time.Duration
	isNonVoter  func(raft.ServerID) bool

	mu      sync.Mutex
	remote  map[raft.ServerID]bool // members in other zones
	lastAck map[raft.ServerID]heartbeatAck
}

// heartbeatAck records the last acknowledged heartbeat to a member.
type heartbeatAck struct {
	term uint64
	at   time.Time
}

// newHeartbeatThrottle returns a throttle for the given election timeout.
func newHeartbeatThrottle(election time.Duration, isNonVoter func(raft.ServerID) bool) *heartbeatThrottle {
	return &heartbeatThrottle{minInterval: election * 2 / 5, isNonVoter: isNonVoter, lastAck: map[raft.ServerID]heartbeatAck{}}
}

// updateZones recomputes which members are in a different zone than self.
func (s *heartbeatThrottle) updateZones(self string, zones map[string]string) {
	remote := map[raft.ServerID]bool{}
	if own, member := zones[self]; member {
		for id, zone := range zones {
			if zone != own {
				remote[raft.ServerID(id)] = true
			}
		}
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.remote = remote
	for id := range s.lastAck {
		if !remote[id] {
			delete(s.lastAck, id)
		}
	}
}

// isRemote reports whether the member id is in another zone.
func (s *heartbeatThrottle) isRemote(id string) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.remote[raft.ServerID(id)]
}

// canSkip reports whether id acknowledged a heartbeat of this term recently enough to skip the next
// one.
func (s *heartbeatThrottle) canSkip(id raft.ServerID, term uint64) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	last, ok := s.lastAck[id]
	return ok && last.term == term && time.Since(last.at) < s.minInterval
}

// recordResult records the outcome of a heartbeat to id.
func (s *heartbeatThrottle) recordResult(id raft.ServerID, term uint64, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if err != nil || (!s.remote[id] && !s.isNonVoter(id)) {
		delete(s.lastAck, id)
		return
	}
	s.lastAck[id] = heartbeatAck{term, time.Now()}
}
