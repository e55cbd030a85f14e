package running

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/backoff"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

// Container is an image of one machine's report.
type Container struct {
	Repo, Tag string // Tag is empty if the pod names a digest
	// Manifests has the digest that runs, and then those below it for the machine's platform. It is empty if the runtime
	// names none of the repository.
	Manifests []digest.Digest
	// State is like admin.RunningImage.State. It is empty from a machine that tells no states.
	State    string
	Reported time.Time
}

// Containers is a snapshot of the containers on all machines.
type Containers struct {
	// All omits silent machines, and the containers that are known not to be meant to stay ready.
	All       []Container
	IsPartial bool // a machine is silent
	// Blocked has the blocked manifest of each image that counts for sitelist.RunningSummary.Blocked.
	Blocked []digest.Digest
}

// ListContainers asks all members for their reports. Unlike an assessment it looks for no blobs, so it can be repeated every
// few seconds. hasAgents is false unless a machine has reported lately.
func (s *Service) ListContainers(ctx context.Context) (containers Containers, hasAgents bool) {
	if !s.isInUse() {
		return containers, false
	}
	known := s.known.update(s.gatherReports(ctx), s.cfg.Now())
	search := s.newManifestSearch()
	containers.IsPartial = known.isPartial

	for _, r := range known.fresh {
		// An agent's own pod has a state, so only an older agent, or one that cannot list the pods, tells none.
		tellsStates := slices.ContainsFunc(r.images, func(one reportedImage) bool { return one.State != "" })
		for _, one := range r.images {
			if one.Refusal != "" || (tellsStates && one.State == "") {
				continue
			}
			manifests := search.listManifests(ctx, one.image)
			containers.All = append(containers.All, Container{one.Repo, one.Tag, manifests, one.State, r.received})
		}
	}

	for _, one := range countImages(search.selectBlocked(ctx, known)) {
		containers.Blocked = append(containers.Blocked, one.Blocked)
	}
	if last, _ := s.status.Peek(); last.Value.list.Summary.Blocked != len(containers.Blocked) {
		backoff.Wake(s.statusWanted)
	}
	return containers, true
}

// manifestSearch reads each image once, however many machines run it.
type manifestSearch struct {
	service *Service
	found   map[image][]digest.Digest
}

func (s *Service) newManifestSearch() manifestSearch {
	return manifestSearch{s, map[image][]digest.Digest{}}
}

// listManifests returns Container.Manifests. The first of them need not be stored.
func (m manifestSearch) listManifests(ctx context.Context, i image) []digest.Digest {
	manifests, isKnown := m.found[i]
	if isKnown || i.Digest == "" {
		return manifests
	}

	ctx, cancel := context.WithTimeout(ctx, imageCheckTimeout)
	defer cancel()
	manifests = []digest.Digest{i.Digest}
	for v := range m.service.walkImage(ctx, i, i.Digest) {
		if v.State != oci.VisitOtherPlatform && v.Digest != i.Digest {
			manifests = append(manifests, v.Digest)
		}
	}
	m.found[i] = manifests
	return manifests
}

// findBlocked returns the blocked manifest of an image, or "". A tag without any digest stands for what it names here.
func (m manifestSearch) findBlocked(ctx context.Context, one reportedImage) digest.Digest {
	s := m.service
	i := one.image
	i.Digest = cmp.Or(i.Digest, one.Unresolved)
	if i.Digest == "" {
		i.Digest = s.findTagged(i.Repo, i.Tag)
	}

	manifests := []digest.Digest{i.Digest}
	if one.Refusal == "" {
		manifests = m.listManifests(ctx, i)
	}
	for _, d := range manifests {
		if oci.IsBlocked(s.cfg.CheckUnblocked(i.Repo, d)) {
			return d
		}
	}
	return ""
}

// selectBlocked returns the reports with only their blocked images. Silent machines count, because their pods may go on.
func (m manifestSearch) selectBlocked(ctx context.Context, known knownMachines) (selected []*report) {
	s := m.service
	if s.cfg.BlocksRevision() == 0 {
		return nil
	}

	// After a start, only the union tells what ran on the machines that have yet to report.
	reports := slices.Concat(known.fresh, known.stale)
	isStarting := known.isPartial && s.cfg.Now().Sub(s.started) < silenceTimeout
	if u, err := s.currentUnion(); err == nil && (len(reports) == 0 || isStarting) {
		reports = append(reports, u.recallLastReports())
	}
	slices.SortFunc(reports, func(a, b *report) int { return cmp.Compare(a.Name, b.Name) })

	for _, r := range reports {
		blocked := &report{machineState: r.machineState}
		for _, one := range r.images {
			one.blocked = m.findBlocked(ctx, one)
			if one.blocked != "" {
				blocked.images = append(blocked.images, one)
			}
		}
		selected = append(selected, blocked)
	}
	return selected
}
