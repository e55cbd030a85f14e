package mirror

import (
	"context"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/mesh"
	"github.com/flotilla-registry/flotilla/mesh/upstream"
	"github.com/flotilla-registry/flotilla/metadata"
)

var _ mesh.EvictionRanker = (*Mirror)(nil)

// EvictionRanks implements mesh.EvictionRanker. It reads only the local replica.
func (m *Mirror) EvictionRanks(ds []digest.Digest) ([]mesh.EvictionRank, error) {
	all, err := m.upstreams.Load() // before Homes, which holds a lock that reading the settings needs
	if err != nil {
		return nil, err
	}
	deleted, err := m.deletedTags.load(m.settings)
	if err != nil {
		return nil, err
	}
	roles, err := m.findWaitRoles(ds)
	if err != nil {
		return nil, err
	}
	type uses struct{ isNamed, isOnline, hasLiveTag, hasDeletedTag bool }
	found := make([]uses, len(ds))
	err = m.Catalog.Homes(ds, func(i int, repo, tag string) metadata.Look {
		found[i].isNamed = true
		switch u := all.Lookup(repo); {
		case u == nil || !u.IsOnline() || !u.Allows(u.RemoteName(repo)):
			return metadata.Elsewhere
		case tag == "":
			found[i].isOnline = true
		case deleted[reference{repo, tag}]:
			found[i].hasDeletedTag = true
		default:
			found[i].hasLiveTag = true
			return metadata.Enough
		}
		return metadata.Further
	})
	ranks := make([]mesh.EvictionRank, len(ds))
	isNeeded := m.findNeeded(ds)
	for i, f := range found {
		switch {
		case isNeeded[ds[i]], roles[i] == roleOld: // an upstream may fail, or delete the image, at any time
			ranks[i] = mesh.RankIrreplaceable
		case f.hasLiveTag:
			ranks[i] = mesh.RankTagged
		case f.hasDeletedTag || (f.isNamed && !f.isOnline):
			ranks[i] = mesh.RankIrreplaceable
		case roles[i] == roleNamed:
			ranks[i] = mesh.RankTagged
		default:
			ranks[i] = mesh.RankUntagged
		}
	}
	return ranks, err
}

// findNeeded returns the set of those blobs whose image must stay. After a failure it is empty, because a
// node whose disk is full must still evict.
func (m *Mirror) findNeeded(blobs []digest.Digest) map[digest.Digest]bool {
	if m.FindNeeded == nil || len(blobs) == 0 {
		return nil
	}
	answers, err := m.FindNeeded(blobs)
	if err != nil {
		m.Log.Debug("cannot tell which cached images must stay", "error", err)
	}
	isNeeded := map[digest.Digest]bool{}
	for i, answer := range answers {
		isNeeded[blobs[i]] = answer
	}
	return isNeeded
}

// trackDeletion records whether the upstream has deleted a tag that the mesh caches. err is the result of
// requesting the tag. Denied access counts as a deletion, because that is Docker Hub's answer for a deleted
// repository.
func (m *Mirror) trackDeletion(ctx context.Context, tag reference, err error) {
	isDeleted := oci.IsManifestUnknown(err) || upstream.IsRepositoryDenied(err)
	if err == nil || isDeleted {
		m.deletedTags.set(ctx, m, tag, isDeleted)
	}
}
