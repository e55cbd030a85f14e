package mirror

import (
	"slices"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/mesh/ring"
)

// rankFetchers returns the nodes that can download the blob of req from u, in order of preference. A blob crosses the
// link once only if all who want it ask the same node:
//
//  1. A client joins a download that runs on its own node, as after a failover. It reads that copy whichever node is asked.
//  2. From a site's centre, the poller fetches, because it downloads the site's list. Its successors follow, so that
//     clients and the list move to the same node if it dies.
//  3. Otherwise the blob's digest decides.
func (m *Mirror) rankFetchers(u *upstreamConfig, req fetchRequest) []string {
	ids := m.rankByDigest(u, req.Digest)
	if m.RankPollers != nil && u.IsCentre() {
		ids = moveToFront(ids, m.RankPollers()...)
	}
	if req.isForClient() && !req.verifyOnly && m.localFetches.findJob(req) != nil {
		ids = moveToFront(ids, m.ID)
	}
	return ids
}

// rankByDigest returns the nodes that can download d from u, in order of preference: nodes that own
// blobs in ring order, then the others.
func (m *Mirror) rankByDigest(u *upstreamConfig, d digest.Digest) []string {
	r := m.Ring()
	nodes := r.Rank(d)
	others := slices.DeleteFunc(r.Nodes(), func(n ring.Node) bool { return slices.Contains(nodes, n) })
	sortByRendezvous(d.String(), others)
	return m.eligibleNodes(u, append(nodes, others...))
}

// moveToFront returns ids with those that are in preferred first, in the order of preferred.
func moveToFront(ids []string, preferred ...string) []string {
	front := slices.DeleteFunc(slices.Clone(preferred), func(id string) bool { return !slices.Contains(ids, id) })
	rest := slices.DeleteFunc(slices.Clone(ids), func(id string) bool { return slices.Contains(preferred, id) })
	return append(front, rest...)
}
