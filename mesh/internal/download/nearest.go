package download

import (
	"cmp"
	"context"
	"io"
	"slices"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/mesh/internal/link"
	"github.com/flotilla-registry/flotilla/mesh/internal/peers"
	"github.com/flotilla-registry/flotilla/mesh/internal/schedule"
	"github.com/flotilla-registry/flotilla/mesh/ring"
)

const (
	// likelyNeighbours is how many nodes of the zone are asked for any blob, before the others.
	likelyNeighbours = 8
	// bytesPerQuestion is how many bytes of a blob are worth the question to one more node.
	bytesPerQuestion = 8 << 10
)

// openInZone opens the blob at any node of this zone that holds it, whatever the ring says.
func (dl *download) openInZone(ctx context.Context, off int64) (io.ReadCloser, error) {
	if time.Since(dl.zoneLackedAt) < dl.svc.self.Timeouts.Answer { // as between the samples of a probe
		return nil, errNoSource
	}
	size := dl.size
	if size < 0 {
		size = deltaTransport{dl.svc}.LookUpSizes([]digest.Digest{dl.digest})[0]
	}
	for {
		holder, isFound := dl.findHolderInZone(ctx, size)
		if !isFound {
			return nil, errNoSource
		}
		if body, err := dl.openFromNode(ctx, blobRequest{node: holder, off: off}); err == nil {
			return body, nil
		}
	}
}

// findHolderInZone returns a node of this zone that holds the blob, and has not been tried. In a large zone, a small blob
// is sought only where it is likely. size is 0 if it is unknown.
func (dl *download) findHolderInZone(ctx context.Context, size int64) (holder string, isFound bool) {
	nodes := dl.listUntriedNeighbours()
	if size > 0 {
		worthAsking := max(likelyNeighbours, size/bytesPerQuestion)
		nodes = nodes[:min(int64(len(nodes)), worthAsking)]
	}

	likely := min(len(nodes), likelyNeighbours)
	for _, group := range [][]ring.Node{nodes[:likely], nodes[likely:]} {
		if holder, isFound := dl.svc.peers.FindHolder(ctx, group, dl.digest); isFound {
			return holder, true
		}
	}
	dl.zoneLackedAt = time.Now()
	return "", false
}

// listUntriedNeighbours returns the usable nodes of this zone, the likeliest holders first: former homes, and then
// the present and former heads.
func (dl *download) listUntriedNeighbours() []ring.Node {
	svc := dl.svc
	r := svc.self.Members.Ring()
	nodes := r.FormerHomes(dl.digest, []ring.Node{{Zone: svc.self.Zone}})
	for _, n := range r.Gateway(dl.digest, svc.self.Zone) {
		if !peers.ContainsNode(nodes, n.ID) {
			nodes = append(nodes, n)
		}
	}

	suspects := svc.suspects.forBlob(dl.digest)
	return slices.DeleteFunc(nodes, func(n ring.Node) bool {
		isSuspect := !suspects[n.ID].IsZero()
		return dl.tried[n.ID] || isSuspect || !svc.isUsableSource(n.ID, svc.self.Zone)
	})
}

// chooseFallback returns schedule.Route.Fallback and its round trip: the nearest live owner in another zone. It leaves out
// links that are limited, metered or no faster than a slow neighbour.
func (dl *download) chooseFallback() (node string, roundTrip time.Duration) {
	svc := dl.svc
	r := svc.self.Members.Ring()
	owners := r.Owners(dl.digest)
	for _, s := range svc.listSources(r, dl.digest) {
		isRemoteOwner := s.Zone != svc.self.Zone && peers.ContainsNode(owners, s.ID)
		if !isRemoteOwner || dl.denied[s.ID] || !svc.isUsableSource(s.ID, s.Zone) || svc.silentZones.HasNode(s.ID) {
			continue
		}
		class, _ := svc.links.Classify(s.Zone, schedule.MaxSlowRate)
		if class != link.Slow && !svc.links.IsLimited(s.Zone) {
			return s.ID, svc.links.FindRoundTrip(s.Zone)
		}
	}
	return "", 0
}

// listSources is Ring.Sources with the live owners of other zones in the order of their distance.
func (svc *Service) listSources(r *ring.Ring, d digest.Digest) []ring.Source {
	sources := r.Sources(d, svc.self.ID, svc.self.Zone)
	first := slices.IndexFunc(sources, func(s ring.Source) bool { return s.Zone != svc.self.Zone })
	if first < 0 {
		return sources
	}

	owners := r.Owners(d)
	ranks := map[string]int{} // by node ID
	for _, s := range sources[first:] {
		if s.Down || !peers.ContainsNode(owners, s.ID) {
			break
		}
		ranks[s.ID] = svc.links.RankZone(s.Zone)
	}
	remoteOwners := sources[first : first+len(ranks)]
	slices.SortStableFunc(remoteOwners, func(a, b ring.Source) int { return cmp.Compare(ranks[a.ID], ranks[b.ID]) })
	return sources
}

func (svc *Service) isRemote(node string) bool {
	_, isRemote := svc.self.RemoteZoneOf(node)
	return isRemote
}
