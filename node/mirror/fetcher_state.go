package mirror

import (
	"slices"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/mesh"
)

// AttachDemands is called by mesh.NewBlobs. Each download from an upstream then uses add to share its record of who waits.
func (m *Mirror) AttachDemands(add func(digest.Digest, *mesh.Interest) (remove func())) {
	m.addDemand = add
}

// findSourceJob returns the job that stands for this node's download of d, or nil. It is the oldest whose upstream has not
// refused the blob, so a repository that joins a download cannot slip its own bytes into the ranges of another. Only Fetch
// goes on to the other jobs.
func (m *Mirror) findSourceJob(d digest.Digest) *fetchJob {
	jobs := m.localFetches.list(d)
	if len(jobs) == 0 {
		jobs = m.streamedBlobs.list(d)
	}
	for i, j := range jobs {
		if j.lastErr.Load() == nil || i == len(jobs)-1 {
			return j
		}
	}
	return nil
}

// DescribeFetch tells the mesh the size of a blob that this node is downloading, and the state of its link.
func (m *Mirror) DescribeFetch(d digest.Digest) mesh.FetchState {
	j := m.findSourceJob(d)
	if j == nil {
		return mesh.FetchState{}
	}
	_, limitErr := m.checkSiteLimits(j)
	return mesh.FetchState{
		Size:               j.Size,
		HasNoDeltas:        m.isFromPlainRegistry(j),
		IsMetered:          m.isMetered(j),
		IsFromRemoteCentre: m.isFromRemoteCentre(j),
		IsInNewRepository:  j.list != nil && j.list.limits.NewRepositories[j.Repo],
		IsBackgroundPaused: limitErr != nil,
		IsLinkAlive:        limitErr == nil && j.isOnlyForList() && j.list.isReceiving(),
	}
}

// isFromPlainRegistry reports whether j's upstream is known not to be a mesh. It sends no request.
func (m *Mirror) isFromPlainRegistry(j *fetchJob) bool {
	u := m.upstreams.Current().Lookup(j.Repo)
	if u == nil || u.IsCentre() {
		return false
	}

	// The client for downloads has the last word, because the address may have come to lead to a mesh.
	o := m.clients.current(u)
	return u.URL == "" || (o != nil && !o.storage.HasSeenMesh() && (!o.storage.MayBeMesh() || !o.registry.MayBeMesh()))
}

// AssumesSlowLink reports whether this node downloads d, and no client is in a hurry for it in any repository.
func (m *Mirror) AssumesSlowLink(d digest.Digest) bool {
	jobs := m.localFetches.list(d)
	return len(jobs) > 0 && !slices.ContainsFunc(jobs, func(j *fetchJob) bool { return j.interest.IsHurried() })
}
