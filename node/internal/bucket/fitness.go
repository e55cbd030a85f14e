package bucket

import (
	"context"
	"slices"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/peer"
	"github.com/flotilla-registry/flotilla/mesh/ring"
)

// maxProbingMembers limits the requests that one probe causes during an outage.
const maxProbingMembers = 4

// IsUnreachable reports whether this node's last request for the marker has failed, as without a key or a route. It sends
// no request. A marker that is absent or foreign does not count, because all nodes see the same.
func (s *Service) IsUnreachable() bool {
	t := s.current()
	if t == nil {
		return false
	}
	last := t.announced.Load()
	return last != nil && last.State == markerFailed
}

// probeThroughMembers lets another member probe d if this node cannot reach the bucket. HEAD would otherwise deny a blob
// that GET serves.
func (s *Service) probeThroughMembers(ctx context.Context, d digest.Digest) bool {
	if !s.IsUnreachable() || !s.Has(d) {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, reportTimeout)
	defer cancel()

	for _, id := range s.chooseProbingMembers(d) {
		var report memberReport
		request := peer.Request{Node: id, Path: Path, JSON: memberRequest{Probe: d}, Idempotent: true}
		if err := peer.Call(ctx, s.cfg.Peers, request, &report); err != nil {
			continue
		}
		if report.IsProbed {
			return true
		}
	}
	return false
}

// chooseProbingMembers prefers this zone, but ends with a member of another, because a whole zone may lack the key.
func (s *Service) chooseProbingMembers(d digest.Digest) (ids []string) {
	r := s.cfg.Ring()
	self, _ := r.Node(s.cfg.ID)
	live := slices.DeleteFunc(r.Sources(d, s.cfg.ID, self.Zone), func(n ring.Source) bool { return n.Down })
	for _, n := range live {
		if n.Zone == self.Zone && len(ids) < maxProbingMembers-1 {
			ids = append(ids, n.ID)
		}
	}
	for _, n := range live {
		if n.Zone != self.Zone {
			return append(ids, n.ID)
		}
	}
	return ids
}
