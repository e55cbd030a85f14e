package mesh

import (
	"crypto/rand"
	"slices"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/mesh/ring"
)

// maxEntryCandidates is how many nodes of a zone are asked to be its entry node.
const maxEntryCandidates = 3

// planStageChains returns the chains to which an upload of the blob d is streamed, at most one for each
// zone. d is "" if the client has not named it yet.
//
// Other zones are included only if the write quorum spans zones. Otherwise their links are too scarce for
// an upload that may still fail, or that the zone may have already.
func (b *Blobs) planStageChains(d digest.Digest, repo string) (chains []stageChain) {
	r := b.self.Members.Ring()
	base := stageChain{id: rand.Text(), algorithm: digest.SHA256, digest: d, repo: repo}
	rankLive := func(d digest.Digest) []ring.Node {
		return slices.DeleteFunc(r.Rank(d), func(n ring.Node) bool { return n.Down })
	}
	// All uploads without a digest take the same first hop, so none competes there with the relayed bytes of another.
	live := rankLive(b.entryKey())
	areOwnersKnown := true
	switch {
	case d != "" && b.local.Has(d): // the owners probably have it too
		return nil
	case d != "":
		live, base.algorithm = rankLive(d), d.Algorithm()
	case len(live) > r.Replicas():
		areOwnersKnown = false
	}
	owners := live[:min(r.Replicas(), len(live))]
	if d != "" {
		owners = r.Place(d, refuseIfDown).Homes
	}
	add := func(nodes []ring.Node, picksEntry bool) {
		chain := base
		chain.picksEntry = picksEntry
		if picksEntry {
			nodes = nodes[:min(len(nodes), maxEntryCandidates)]
		}
		chain.nodes = splitIDs(joinIDs(nodes))
		if len(nodes) > 0 {
			chain.isRemote = nodes[0].Zone != b.self.Zone
			chains = append(chains, chain)
		}
	}

	self, _ := r.Node(b.self.ID)
	quorum := r.WriteQuorum()
	holders := []ring.Node{self}
	for _, n := range owners {
		if quorum.Zones > 1 && !b.silentZones.Has(n.Zone) &&
			!slices.ContainsFunc(holders, func(h ring.Node) bool { return h.Zone == n.Zone }) {
			holders = append(holders, n)
			add(b.filterStageReceivers(live, n.Zone), true)
		}
	}
	var confirming []ring.Node // any one of these completes the quorum
	if quorum.Missing(holders) > 0 {
		confirming = preferOtherDomains(b.filterStageReceivers(live, b.self.Zone), self)
	}
	if !areOwnersKnown {
		add(confirming, true)
		return chains
	}
	local := b.filterStageReceivers(owners, b.self.Zone)
	if quorum.Zones < 2 && len(confirming) > 0 { // the push waits for the first node of the chain
		local = slices.DeleteFunc(local, func(n ring.Node) bool { return n.ID == confirming[0].ID })
		local = slices.Insert(local, 0, confirming[0])
	}
	add(local, false)
	return chains
}

// entryKey returns the digest by which the ring ranks the entry nodes for this node's uploads.
func (b *Blobs) entryKey() digest.Digest { return digest.FromString(b.self.ID) }

// preferOtherDomains returns those of nodes that are outside the failure domain of self, or all if none is.
func preferOtherDomains(nodes []ring.Node, self ring.Node) []ring.Node {
	if apart := slices.DeleteFunc(slices.Clone(nodes), self.SharesDomain); len(apart) > 0 {
		return apart
	}
	return nodes
}

// filterStageReceivers returns those of nodes in zone that can be expected to accept a stream.
func (b *Blobs) filterStageReceivers(nodes []ring.Node, zone string) []ring.Node {
	return slices.DeleteFunc(slices.Clone(nodes), func(n ring.Node) bool {
		return n.ID == b.self.ID || n.Zone != zone || n.Leaves || b.peers.IsUnresponsive(n.ID)
	})
}
