package running

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/mirror"
)

const (
	// maxListed limits the machines, and the images, of an admin.MachineList. Those with a problem come first.
	maxListed         = 5000
	maxNamedMachines  = 3
	imageCheckTimeout = 5 * time.Second // a large manifest may be on members that are down
)

// Every new image has these causes for some seconds.
const (
	causeUnstoredReport = "its report is not stored yet"
	causeUnmeasured     = "it has not been checked yet"
)

// errWasBlocked explains an image whose block is lifted during an assessment.
var errWasBlocked = errors.New("the image was blocked a moment ago")

// imageKey tells apart the images that a summary counts. Zones and platforms do not.
type imageKey struct {
	repo, tag     string
	digest        digest.Digest
	name, account string // only of a refused image
	isBlocked     bool
}

// countedImage is a line of the assessment.
type countedImage struct {
	admin.RunningImageStatus
	variants map[image]bool // one for each zone and platform; none if the image is refused
	mayPull  bool           // a container has another imagePullPolicy than Never
}

// assess compares the reports of all members with the union, the links and the live copies.
func (s *Service) assess(ctx context.Context) (list admin.MachineList, runs currentRuns, _ error) {
	view := s.gatherReports(ctx)
	u, err := s.currentUnion()
	if err != nil {
		return list, runs, err
	}
	reports := slices.SortedFunc(maps.Values(view.reports), (*report).compare)
	list = listMachines(reports, s.cfg.Now())
	list.Silent = view.silent

	// The union also has what ran earlier that day, so it proves no lack while the agents have yet to report after a start.
	awaitsAgents := len(reports) == 0 && s.isStarting()
	if len(reports) == 0 {
		reports = []*report{u.recallLastReports()}
	}

	resolver := s.newResolver()
	known := s.known.update(view, s.cfg.Now())
	images := countImages(resolver.selectNeeded(ctx, reports))
	blocked := resolver.selectBlocked(ctx, known)
	for key, one := range countImages(blocked) {
		one.Cause = toPrintable(mirror.SummarizeError(cmp.Or(s.cfg.CheckUnblocked(one.Repository, one.Blocked), errWasBlocked)))
		one.variants = nil
		images[key] = one
	}
	causes, isPending, err := resolver.findCauses(ctx, images, u, view.failures)
	if err != nil {
		return list, runs, err
	}

	for _, one := range images {
		isLacking := one.Cause != ""
		for _, i := range slices.SortedFunc(maps.Keys(one.variants), image.compare) {
			one.Cause = cmp.Or(one.Cause, causes[i])
			isLacking = isLacking || (causes[i] != "" && !isPending[i])
		}
		one.Held = one.Cause == ""
		switch {
		case one.Held:
			list.Summary.Held++
		case one.Blocked != "":
			list.Summary.Blocked++
		case awaitsAgents, !one.mayPull:
			continue
		case !isLacking:
			list.Summary.Pending++
		}
		list.Images = append(list.Images, one.RunningImageStatus)
	}
	slices.SortFunc(list.Images, func(a, b admin.RunningImageStatus) int {
		return cmp.Or(compareFalseFirst(a.Blocked == "", b.Blocked == ""), compareFalseFirst(a.Held, b.Held),
			cmp.Compare(a.Name, b.Name), cmp.Compare(a.Digest, b.Digest), cmp.Compare(a.Account, b.Account))
	})
	list.Summary.Images, list.Images = len(list.Images), list.Images[:min(len(list.Images), maxListed)]

	runs.digests = resolver.findRunningDigests(ctx, slices.Concat(reports, blocked))
	runs.unknown = resolver.findUnknownRuns(ctx, known)
	return list, runs, nil
}

// selectNeeded returns the reports without their blocked images, and without those of pods that have ended.
func (r resolver) selectNeeded(ctx context.Context, reports []*report) (selected []*report) {
	for _, whole := range reports {
		needed := &report{machineState: whole.machineState}
		for _, one := range whole.images {
			if one.hasEnded() || r.findBlocked(ctx, one) != "" {
				continue
			}
			if kept := r.service.listKept(one); len(kept) > 0 {
				one.image = kept[0]
			}
			needed.images = append(needed.images, one)
		}
		selected = append(selected, needed)
	}
	return selected
}

func compareFalseFirst(a, b bool) int {
	switch {
	case a == b:
		return 0
	case b:
		return -1
	}
	return 1
}

// listMachines returns a list without images. The newest report of each cluster says how many machines that has.
func listMachines(reports []*report, now time.Time) (list admin.MachineList) {
	newest := map[machineID]*report{}
	reporting := map[machineID]int{}
	for _, r := range reports {
		cluster := machineID{Account: r.Account, Cluster: r.Cluster}
		reporting[cluster]++
		if r.Expected > 0 && (newest[cluster] == nil || r.received.After(newest[cluster].received)) {
			newest[cluster] = r
		}
		switch r.Verdict {
		case admin.MachineUsesMesh:
			list.Summary.UsingMesh++
		case admin.MachineBypassesMesh:
			list.Summary.Bypassing++
		}
		list.Machines = append(list.Machines, admin.MachineStatus{
			Cluster: r.Cluster, Machine: r.Name, Account: r.Account, Verdict: r.Verdict, Cause: r.Cause,
			Images: len(r.images), Age: now.Sub(r.received).Round(time.Second),
		})
	}
	for cluster, r := range newest {
		list.Unreported += max(0, r.Expected-reporting[cluster])
	}
	slices.SortStableFunc(list.Machines, func(a, b admin.MachineStatus) int {
		return compareFalseFirst(a.Verdict == admin.MachineUsesMesh, b.Verdict == admin.MachineUsesMesh)
	})
	list.Summary.Machines, list.Machines = len(reports)+list.Unreported, list.Machines[:min(len(reports), maxListed)]
	return list
}

// recallLastReports returns the images of the last day with reports, as the report of no machine.
func (u *union) recallLastReports() *report {
	r := &report{}
	for i, e := range u.entries {
		if name := (admin.ImageName{Repo: i.Repo, Tag: i.Tag}); e.LastDay == u.calendar.LastReportDay {
			r.images = append(r.images, reportedImage{image: i, Name: name.String()})
		}
	}
	return r
}

// countImages merges the images of reports. A tag that some machine has not pulled yet is no further image.
func countImages(reports []*report) map[imageKey]*countedImage {
	digestOfTag := map[imageKey]digest.Digest{}
	for _, r := range reports {
		for _, one := range r.images {
			key := imageKey{repo: one.Repo, tag: one.Tag}
			digestOfTag[key] = max(digestOfTag[key], one.Digest)
		}
	}
	images := map[imageKey]*countedImage{}
	for _, r := range reports {
		for _, one := range r.images {
			key := imageKey{repo: one.Repo, tag: one.Tag}
			key.digest = cmp.Or(one.Digest, digestOfTag[key])
			if one.Refusal != "" {
				key = imageKey{name: one.Name, account: r.Account}
			}
			key.isBlocked = one.blocked != ""
			counted := images[key]
			if counted == nil {
				status := admin.RunningImageStatus{Name: one.Name, Repository: key.repo, Digest: key.digest, Account: key.account, Cause: one.Refusal, Blocked: one.blocked}
				counted = &countedImage{RunningImageStatus: status, variants: map[image]bool{}}
				images[key] = counted
			}
			if one.Refusal == "" {
				counted.variants[one.image] = true
			}
			counted.mayPull = counted.mayPull || !one.NeverPulls
			if r.Name != "" {
				counted.Machines = appendIfFew(counted.Machines, r.Name)
				counted.Pods = appendIfFew(counted.Pods, one.describePod(r.Name))
			}
		}
	}
	return images
}

// appendIfFew adds a new name to a list of fewer than maxNamedMachines.
func appendIfFew(names []string, name string) []string {
	if len(names) >= maxNamedMachines || slices.Contains(names, name) {
		return names
	}
	return append(names, name)
}

// findCauses returns why each variant of images is not held, or "" if it is. isPending has those whose blobs are all there,
// and whose pin is only a matter of seconds, as after every release.
func (r resolver) findCauses(
	ctx context.Context, images map[imageKey]*countedImage, u *union, failures map[image]string,
) (causes map[image]string, isPending map[image]bool, _ error) {
	s := r.service
	causes = map[image]string{}
	isPending = map[image]bool{}
	blobsOf := map[image][]digest.Digest{}
	var blobs []digest.Digest
	for _, counted := range images {
		for i := range counted.variants {
			causes[i] = s.explainUnpinned(u, i)
			awaitsPin := causes[i] == causeUnstoredReport || causes[i] == causeUnmeasured
			if causes[i] != "" && !awaitsPin {
				continue
			}
			var lack string
			blobsOf[i], lack = s.listLinkedBlobs(ctx, i, r.listNeededReferences(ctx, i, u), failures[i])
			causes[i] = cmp.Or(causes[i], lack)
			isPending[i] = awaitsPin && lack == ""
			blobs = append(blobs, blobsOf[i]...)
		}
	}
	if len(blobs) == 0 {
		return causes, isPending, ctx.Err()
	}
	holders, err := s.cfg.Locate(ctx, blobs)
	members := slices.DeleteFunc(slices.Clone(s.cfg.Catalog.Members()), func(m metadata.Member) bool { return m.Weight == 0 || m.Draining })
	for i, blobs := range blobsOf {
		causes[i] = cmp.Or(causes[i], explainFewCopies(i.Zone, blobs, holders, members))
		isPending[i] = isPending[i] && !slices.ContainsFunc(blobs, func(d digest.Digest) bool { return len(holders[d]) == 0 })
	}
	return causes, isPending, err
}

// explainUnpinned returns why no pin keeps i, or "".
func (s *Service) explainUnpinned(u *union, i image) string {
	switch e, exists := u.entries[i]; {
	case e.Admission == excess:
		return fmt.Sprintf("the running images would take more than %d %% of the mesh's disks", capacityPercent)
	case e.Admission == admitted:
		return ""
	case exists:
		return causeUnmeasured
	case len(u.entries) >= maxEntries:
		return fmt.Sprintf("the mesh keeps %d running images already, which is the maximum", maxEntries)
	}
	return causeUnstoredReport
}

// listNeededReferences returns the pod's own reference, and the runtime's digest if that is another image of the repository.
func (r resolver) listNeededReferences(ctx context.Context, i image, u *union) []oci.Reference {
	found := r.resolve(ctx, reportedImage{image: i})
	isEarlierImage := found.evidence == ByRuntime && found.repo == i.Repo
	isAwaited := found.evidence == Assumed && !u.entries[i].IsImported
	if i.Tag != "" && !isEarlierImage && !isAwaited {
		i.Digest = ""
	}
	return i.listReferences()
}

// listLinkedBlobs returns the blobs of refs, or why the repository of i cannot serve them. failure is why the leader
// could not fetch a manifest, if it has tried.
func (s *Service) listLinkedBlobs(
	ctx context.Context, i image, refs []oci.Reference, failure string,
) (blobs []digest.Digest, cause string) {
	ctx, cancel := context.WithTimeout(ctx, imageCheckTimeout)
	defer cancel()
	for _, ref := range refs {
		parts, err := s.checkLinks(ctx, i, ref)
		for _, manifest := range parts.Present(oci.PartManifest) {
			err = cmp.Or(err, s.cfg.CheckUnblocked(i.Repo, manifest))
		}
		switch {
		case oci.IsManifestUnknown(err) && ref.Tag != "":
			return nil, explainLack("the tag", failure)
		case oci.IsManifestUnknown(err):
			return nil, explainLack("the image that runs", failure)
		case err != nil:
			return nil, toPrintable(mirror.SummarizeError(err))
		case len(parts.Parts) == 0 || len(parts.MissingImages()) > 0:
			return nil, explainLack("the image for "+i.Platform, failure)
		case !parts.IsComplete():
			return nil, "layers are missing"
		}
		blobs = append(blobs, parts.Present(oci.PartConfig, oci.PartLayer)...)
	}
	return blobs, ""
}

func explainLack(what, failure string) string {
	if failure == "" {
		return "the mesh does not have " + what
	}
	return "the mesh does not have " + what + ": " + failure
}

// explainFewCopies returns "" if each blob has wantedCopies live copies, one of them in zone, as far as the members allow.
func explainFewCopies(zone string, blobs []digest.Digest, holders map[digest.Digest][]string, members []metadata.Member) (cause string) {
	isInZone := map[string]bool{}
	for _, m := range members {
		if m.Zone == zone {
			isInZone[m.ID] = true
		}
	}
	for _, blob := range blobs {
		switch ids := holders[blob]; {
		case len(ids) == 0:
			return "no node that is up has all layers"
		case len(isInZone) > 0 && !slices.ContainsFunc(ids, func(id string) bool { return isInZone[id] }):
			cause = "layers are missing in zone " + zone
		case len(ids) < min(wantedCopies, len(members)):
			cause = cmp.Or(cause, "layers have one copy only")
		}
	}
	return cause
}
