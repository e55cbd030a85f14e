package running

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/backoff"
	"github.com/flotilla-registry/flotilla/node/internal/block"
)

// Container is an image of one machine's report.
type Container struct {
	Repo, Tag string // Tag is empty if the pod names a digest
	// Manifests has the manifest or index that runs, and then those below it for the machine's platform. It is empty if neither
	// the runtime nor the tag names one.
	Manifests []digest.Digest
	Evidence  Evidence
	// State is like admin.RunningImage.State. It is empty from a machine that tells no states.
	State    string
	Pod      string // such as "pod shop/till-1 on n1"
	Reported time.Time
}

// Containers is a snapshot of the containers on all machines.
type Containers struct {
	// All omits silent machines, and the containers that are known not to be meant to stay ready.
	All []Container
	// Imported has the containers, also of Jobs, that run an image which the mesh cannot identify.
	Imported []Container
	Silence  string // names the silent machines; empty if there is none
	// AwaitsAgents says that this node has started, and its machines have yet to tell what they run.
	AwaitsAgents bool
	// Blocked has the blocked manifest of each image that counts for sitelist.RunningSummary.Blocked, and BlockedPods, sorted,
	// the first few pods with each.
	Blocked     []digest.Digest
	BlockedPods []string
}

// ListContainers asks all members for their reports. Unlike an assessment it looks for no blobs, so it can be repeated every
// few seconds. hasAgents is false unless a machine has reported lately.
func (s *Service) ListContainers(ctx context.Context) (containers Containers, hasAgents bool) {
	if !s.isInUse() {
		return containers, false
	}
	known := s.known.update(s.gatherReports(ctx), s.cfg.Now())
	resolver := s.newResolver()
	containers.Silence = known.explainSilence()

	hasImages := func(r *report) bool { return len(r.images) > 0 }
	knowsNothing := len(known.fresh) == 0 && !slices.ContainsFunc(known.stale, hasImages)
	containers.AwaitsAgents = knowsNothing || (known.isPartial && s.isStarting())

	for _, r := range known.fresh {
		tellsStates := r.tellsStates()
		for _, one := range r.images {
			if one.Refusal != "" || one.hasEnded() {
				continue
			}
			found := resolver.resolve(ctx, one)
			c := Container{
				Repo: one.Repo, Tag: one.Tag, Manifests: found.manifests, Evidence: found.evidence,
				State: one.State, Pod: one.describePod(r.Name), Reported: r.received,
			}
			if !tellsStates || one.State != "" {
				containers.All = append(containers.All, c)
			}
			if one.isImported(found) {
				containers.Imported = append(containers.Imported, c)
			}
		}
	}

	for _, one := range countImages(resolver.selectBlocked(ctx, known)) {
		containers.Blocked = append(containers.Blocked, one.Blocked)
		containers.BlockedPods = append(containers.BlockedPods, one.Pods...)
	}
	containers.BlockedPods = slices.Compact(slices.Sorted(slices.Values(containers.BlockedPods)))
	if last, _ := s.status.Peek(); last.Value.list.Summary.Blocked != len(containers.Blocked) {
		backoff.Wake(s.statusWanted)
	}
	return containers, true
}

// tellsStates reports whether any image of r has a state. An agent's own pod has one, so only an older agent that cannot
// list the pods tells none.
func (r *report) tellsStates() bool {
	return slices.ContainsFunc(r.images, func(one reportedImage) bool { return one.State != "" })
}

// isImported reports whether the container runs an image that the mesh cannot identify. found is its resolution.
func (one reportedImage) isImported(found resolution) bool {
	// Without a digest, the image may not have been pulled yet, unless the container is ready.
	isOnMachine := cmp.Or(one.Digest, one.AliasDigest) != "" || one.State == admin.ContainerReady
	return found.evidence == Assumed && isOnMachine
}

// findUnknownRuns returns what the reports leave open about blocked images. Silent machines count, as in selectBlocked.
func (r resolver) findUnknownRuns(ctx context.Context, known knownMachines) block.UnknownRuns {
	unknown := block.UnknownRuns{IsPartial: known.isPartial, ImportedRepos: map[string]bool{}}
	for _, whole := range known.fresh {
		hasPods := slices.ContainsFunc(whole.images, func(one reportedImage) bool { return one.Phase == "" })
		if hasPods && !whole.tellsStates() {
			unknown.IsPartial = true
		}
	}

	for _, whole := range slices.Concat(known.fresh, known.stale) {
		for _, one := range whole.images {
			if one.Refusal == "" && !one.hasEnded() && one.isImported(r.resolve(ctx, one)) {
				unknown.ImportedRepos[one.Repo] = true
			}
		}
	}
	return unknown
}

// isStarting reports whether the machines may not have had the time to report since this node started.
func (s *Service) isStarting() bool { return s.cfg.Now().Sub(s.started) < silenceTimeout }

// selectBlocked returns the reports with only their blocked images. Silent machines count, because their pods may go on.
func (r resolver) selectBlocked(ctx context.Context, known knownMachines) (selected []*report) {
	for _, whole := range slices.Concat(known.fresh, known.stale) {
		blocked := &report{machineState: whole.machineState}
		for _, one := range whole.images {
			one.blocked = r.findBlocked(ctx, one)
			if one.blocked != "" {
				blocked.images = append(blocked.images, one)
			}
		}
		selected = append(selected, blocked)
	}
	return selected
}
