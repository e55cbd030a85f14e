package prefetch

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/progress"
	"github.com/flotilla-registry/flotilla/mesh/ring"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/cached"
)

const (
	blobsPerPage = 1000 // blobs that are matched and located together
	minStatusTTL = time.Second
)

// SetStatusExpiry overrides when the cached result of PinStatus expires. It lets tests avoid
// waiting for time to pass.
func (s *Service) SetStatusExpiry(expiry time.Time) {
	s.status.SetExpiry(expiry)
}

// PinStatus implements api.Pinner. If the leader cannot be reached it answers from this replica,
// because the operator of a disconnected site needs the status too.
//
// A check reads every blob of the mesh and asks every member about the pinned ones. So its result
// serves all requests that arrived before it began, and is cached for as long as it took. Any
// change of the metadata ends that, because a pipeline asks right after its push.
func (s *Service) PinStatus(ctx context.Context) (status admin.PinsStatus, err error) {
	isStale := s.cfg.Catalog.Sync(ctx) != nil
	status, err = s.status.Get(ctx, s.cfg.Catalog.Applied(), func() (e cached.Entry[admin.PinsStatus], _ error) {
		began := time.Now()
		e.Index = s.cfg.Catalog.Applied()
		set, err := s.currentPins()
		if err != nil {
			return e, err
		}
		e.Value, err = s.computePinsStatus(ctx, set)
		e.Value.At = began
		e.Expiry = time.Now().Add(max(time.Since(began), minStatusTTL))
		return e, cmp.Or(err, ctx.Err()) // a cancelled check takes members for silent
	})
	if ctx.Err() != nil {
		return admin.PinsStatus{}, oci.ErrUnavailable.Wrap(context.Cause(ctx))
	}
	status.Degraded = isStale
	return status, err
}

// pinCheck is the state of one check of all pins. An int identifies a pin by its index in pins.
type pinCheck struct {
	service *Service
	cfg     *Config
	pins    []pin
	status  []admin.PinStatus // parallel to pins

	hasMatch map[int]bool   // the pin covers a manifest, which may be only a part of an image
	covered  []coveredImage // set by countImages
	// untaggedIn has the repositories with manifests that lack a tag, each with the pins that match its name.
	untaggedIn map[string][]int

	blockedImages map[pinnedImage]bool
	blockedTags   map[int]blockedTags

	zoneOf       map[string]string // zone of each member that is not draining, by UUID
	unresponsive map[string]bool   // members that did not say which blobs they hold
	received     receivedBytes
	backlogs     map[string]*keeperBacklog // by the keeper's UUID
	failures     map[int][]admin.PinFailure
	// lackingParts says for a pin why the mesh itself lacks a part of its images.
	lackingParts map[int]string
	// unlinked has the blobs that countUnlinkedBlobs has counted.
	unlinked  map[pinnedBlob]bool
	outcomes  map[string]followOutcome // by followRule.rowID
	upstreams map[int]followStatus     // of the pins that follow an upstream
}

type pinnedBlob struct {
	digest   digest.Digest
	pinIndex int
}

// keeperBacklog is the pinned blobs that one node has yet to fetch.
type keeperBacklog struct {
	pins  map[int]bool
	bytes int64
	// lastBlob keeps a blob from counting once for each of its pins, which are counted consecutively.
	lastBlob digest.Digest
}

// computePinsStatus computes the status of the pins, without the cache.
func (s *Service) computePinsStatus(ctx context.Context, set *pinSet) (admin.PinsStatus, error) {
	c := s.newPinCheck(set)
	// assessUpstreams precedes the counts, so that these include the manifests of a check that it has seen.
	err := runSteps(ctx, c.assessUpstreams, c.countImages, c.excludeBlockedImages, c.countUntaggedImages, c.queryDownloads,
		c.countUnlinkedBlobs, c.findIncompleteImages, c.countLinkedBlobs, c.estimateTimeLeft)
	if err != nil {
		return admin.PinsStatus{}, err
	}
	status := c.result()
	err = s.addUnheldImages(ctx, set.forSites, &status)
	return status, err
}

func (s *Service) newPinCheck(set *pinSet) *pinCheck {
	c := &pinCheck{
		service: s, cfg: &s.cfg, pins: set.all, zoneOf: map[string]string{}, unresponsive: map[string]bool{},
		backlogs: map[string]*keeperBacklog{}, failures: map[int][]admin.PinFailure{}, lackingParts: map[int]string{},
		outcomes: set.outcomes, upstreams: map[int]followStatus{}, unlinked: map[pinnedBlob]bool{},
		hasMatch: map[int]bool{}, untaggedIn: map[string][]int{},
		blockedImages: map[pinnedImage]bool{}, blockedTags: map[int]blockedTags{},
	}
	for _, p := range c.pins {
		c.status = append(c.status, admin.PinStatus{Pin: p.Pin})
	}
	for _, node := range s.cfg.Members.Ring().Nodes() {
		if !node.Leaves {
			c.zoneOf[node.ID] = node.Zone
		}
	}
	return c
}

func runSteps(ctx context.Context, steps ...func(context.Context) error) error {
	for _, step := range steps {
		if err := step(ctx); err != nil {
			return err
		}
	}
	return nil
}

// assessUpstreams determines whether the mesh has the manifests of each pin that follows an upstream,
// including pins whose upstream is now offline.
func (c *pinCheck) assessUpstreams(ctx context.Context) error {
	stored, err := c.service.storedTagsOfPins(ctx, c.pins)
	if err != nil {
		return err
	}
	for i, p := range c.pins {
		outcome := c.outcomes[p.followRule().rowID()]
		if tags, isFollowed := stored[p.followRule()]; isFollowed {
			c.upstreams[i] = c.service.assessOutcome(p, outcome, tags)
		} else if p.namesUpstream {
			status, err := c.service.offlinePinStatus(ctx, p, outcome)
			if err != nil {
				return err
			}
			if status != (followStatus{}) {
				c.upstreams[i] = status
			}
		}
	}
	return nil
}

// countImages counts the tagged images that each pin covers, without the tags of attachments.
func (c *pinCheck) countImages(ctx context.Context) error {
	if len(c.pins) == 0 {
		return nil
	}
	lastRepo := ""
	candidates := []int(nil)
	err := c.cfg.Catalog.ImagesIn(ctx, newScope(c.pins), func(repo string) bool {
		return len(pinsOfRepo(c.pins, repo)) > 0
	}, func(repo string, d digest.Digest, tags []string) bool {
		if repo != lastRepo {
			lastRepo, candidates = repo, pinsOfRepo(c.pins, repo)
		}
		if len(tags) == 0 {
			c.untaggedIn[repo] = candidates
		}
		tags = withDigest(tags, d)
		if slices.ContainsFunc(candidates, func(i int) bool { return c.pins[i].coversTags(tags) }) {
			c.covered = append(c.covered, coveredImage{repo, d, tags, candidates})
		}
		for _, i := range candidates {
			c.hasMatch[i] = c.hasMatch[i] || c.pins[i].coversTags(tags)
			if slices.ContainsFunc(tags, c.pins[i].followsTag) {
				c.status[i].Images++
			}
		}
		return ctx.Err() == nil
	})
	return cmp.Or(err, ctx.Err())
}

// countUntaggedImages adds the untagged images to the counts of the pins that have no tag pattern. As in the
// flotilla space command, platform manifests and attachments do not count as images. It must run after
// countImages.
func (c *pinCheck) countUntaggedImages(ctx context.Context) error {
	for repo, candidates := range c.untaggedIn {
		for _, i := range candidates {
			if c.pins[i].Tag != "" {
				continue
			}
			space, err := c.cfg.Catalog.SpaceOf(ctx, repo)
			if err != nil {
				return err
			}
			c.status[i].Images += int64(space.UntaggedImages)
		}
	}
	return nil
}

// queryDownloads asks the zones that have pins for their downloads in progress. It runs before
// countLinkedBlobs, so that a download that finishes in between counts as complete, not as entirely missing.
func (c *pinCheck) queryDownloads(ctx context.Context) error {
	zones := map[string]bool{}
	for _, p := range c.pins {
		zones[p.Zone] = true
	}
	c.received = c.service.queryReceivedBytes(ctx, c.service.liveMembersIn(zones))
	return ctx.Err()
}

// countLinkedBlobs reads all linked blobs of the mesh, and counts the pinned ones.
func (c *pinCheck) countLinkedBlobs(ctx context.Context) error {
	progress.Begin(ctx, "counting the pinned blobs")
	for after := digest.Digest(""); len(c.pins) > 0; {
		page, err := c.cfg.Catalog.Wanted(after, blobsPerPage)
		if err = cmp.Or(err, ctx.Err()); err != nil || len(page) == 0 {
			return err
		}
		after = page[len(page)-1].Digest
		progress.SetDigest(ctx, after)
		if err := c.countBlobPage(ctx, page); err != nil {
			return err
		}
	}
	return nil
}

// countBlobPage asks the members which of the page's pinned blobs they hold, and counts them.
func (c *pinCheck) countBlobPage(ctx context.Context, page []metadata.Want) error {
	blobs := make([]digest.Digest, len(page))
	for i, blob := range page {
		blobs[i] = blob.Digest
	}
	pinsOfBlob := make([][]int, len(page))
	var pinned []digest.Digest
	err := c.service.forEachCoveringPin(c.pins, blobs, len(c.pins), func(blob, pinIndex int) {
		pinsOfBlob[blob] = append(pinsOfBlob[blob], pinIndex)
		if len(pinsOfBlob[blob]) == 1 {
			pinned = append(pinned, blobs[blob])
		}
	})
	if err != nil || len(pinned) == 0 {
		return err
	}
	held, err := c.cfg.Blobs.Where(ctx, pinned)
	if err != nil {
		return err
	}
	for _, id := range held.Silent {
		c.unresponsive[id] = true
	}
	for i, blob := range page {
		for _, pinIndex := range pinsOfBlob[i] {
			if !c.unlinked[pinnedBlob{blob.Digest, pinIndex}] {
				c.countBlob(blob, pinIndex, held.Holders[blob.Digest])
			}
		}
	}
	return nil
}

// countUnlinkedBlobs counts the blobs that are still to be fetched from upstreams, using the same Mirror.Diff
// as the worker. It runs before countLinkedBlobs: in the other order, a blob that is linked in between would
// not be counted at all, although the zone may lack it.
func (c *pinCheck) countUnlinkedBlobs(ctx context.Context) error {
	required, err := c.service.requiredImages(ctx, c.pins)
	if err != nil {
		return err
	}
	for _, image := range required {
		image.pins = slices.DeleteFunc(slices.Clone(image.pins), func(i int) bool { return c.isBlocked(i, image.repo, image.digest) })
		diff, err := c.cfg.Mirror.Diff(ctx, image.repo, image.digest)
		for _, i := range image.pins {
			if err != nil && !oci.IsManifestUnknown(err) {
				c.lackingParts[i] = fmt.Sprintf("a manifest of %s@%s cannot be read", image.repo, image.digest)
			} else if diff.LacksImages && !c.service.indexLacksPinnedPlatforms(ctx, c.pins[i], image.repo, image.digest) {
				c.lackingParts[i] = fmt.Sprintf("no image of the index %s@%s has come from its upstream yet", image.repo, image.digest)
			}
		}
		for _, b := range diff.Unlinked {
			for _, i := range image.pins {
				if key := (pinnedBlob{b.Digest, i}); !c.unlinked[key] {
					c.unlinked[key] = true
					c.countBlob(metadata.Want{Digest: b.Digest, Size: b.Size}, i, nil)
				}
			}
		}
	}
	return ctx.Err()
}

// countBlob adds a blob to the totals of a pin. Unless the pin's zone has all its copies, it also
// counts as missing, and joins the backlog of the first keeper that lacks it.
func (c *pinCheck) countBlob(blob metadata.Want, pinIndex int, holders []string) {
	p := &c.status[pinIndex]
	size := max(blob.Size, 0)
	p.Blobs++
	p.Bytes += size
	copies := c.pins[pinIndex].copies()
	if inZone := slices.DeleteFunc(slices.Clone(holders), func(id string) bool { return c.zoneOf[id] != p.Zone }); len(inZone) >= copies {
		return
	}
	size = max(size-c.received[zoneBlob{p.Zone, blob.Digest}], 0)
	p.MissingBlobs++
	p.MissingBytes += size
	keepers := c.cfg.Members.Ring().Keepers(blob.Digest, p.Zone, copies)
	if i := slices.IndexFunc(keepers, func(n ring.Node) bool { return !slices.Contains(holders, n.ID) }); i >= 0 {
		keeper := keepers[i]
		if c.backlogs[keeper.ID] == nil {
			c.backlogs[keeper.ID] = &keeperBacklog{pins: map[int]bool{}}
		}
		backlog := c.backlogs[keeper.ID]
		backlog.pins[pinIndex] = true
		if backlog.lastBlob != blob.Digest {
			backlog.lastBlob, backlog.bytes = blob.Digest, backlog.bytes+size
		}
	}
}

// result assembles the status from the counts.
func (c *pinCheck) result() admin.PinsStatus {
	result := admin.PinsStatus{Pins: []admin.PinStatus{}}
	for i, p := range c.status {
		failures := c.failures[i]
		slices.SortFunc(failures, func(a, b admin.PinFailure) int { return cmp.Compare(a.Node, b.Node) })
		result.Failures = append(result.Failures, failures...)
		p.Why = c.whyIncomplete(i)
		p.Holds = p.Why == ""
		if p.Holds {
			p.Warning = strings.Trim(c.upstreams[i].warning+"; "+c.blockedTags[i].describe(), "; ")
		}
		if len(failures) > 0 {
			p.TimeToGo = 0 // unknown while copies fail
		}
		result.Pins = append(result.Pins, p)
	}
	for _, m := range c.cfg.Catalog.Members() {
		if c.unresponsive[m.ID] {
			result.Silent = append(result.Silent, m.Name)
		}
	}
	return result
}

// whyIncomplete returns why a pin's zone does not hold all its images, or "" if it does.
func (c *pinCheck) whyIncomplete(pinIndex int) string {
	p, failures := c.status[pinIndex], c.failures[pinIndex]
	members := 0
	live := 0
	unresponsive := 0
	for id, zone := range c.zoneOf {
		if zone != p.Zone {
			continue
		}
		members++
		if !c.cfg.Members.Down(id) {
			live++
		}
		if c.unresponsive[id] {
			unresponsive++
		}
	}
	whyTooSmall := c.whyZoneTooSmall(pinIndex)
	switch {
	case whyTooSmall != "":
		return whyTooSmall
	case live == 0:
		return reasonZoneDown
	case p.MissingBlobs > 0 && unresponsive > 0:
		return fmt.Sprintf("%d of %d members of the zone do not answer", unresponsive, members)
	case p.MissingBlobs > 0 && len(failures) > 0:
		return reasonCopyFailed(failures[0].Node, failures[0].Why)
	case p.MissingBlobs > 0:
		return cmp.Or(c.upstreams[pinIndex].why, "blobs are missing")
	}
	return c.whyImagesUnknown(pinIndex)
}

// whyZoneTooSmall returns why a pin's zone cannot hold its copies, or "" if it can.
func (c *pinCheck) whyZoneTooSmall(pinIndex int) string {
	p, members := c.pins[pinIndex], 0
	for _, zone := range c.zoneOf {
		if zone == p.Zone {
			members++
		}
	}
	switch {
	case members == 0:
		return fmt.Sprintf("no member is in zone %s, or all of them are draining", p.Zone)
	case members < p.copies():
		return fmt.Sprintf("%d copies need as many members in zone %s, but it has %d", p.copies(), p.Zone, members)
	}
	return ""
}

// whyImagesUnknown returns why a pin matches no image, or why the mesh does not know all blobs of its
// images. Otherwise it returns "".
func (c *pinCheck) whyImagesUnknown(pinIndex int) string {
	upstream, isFollowed := c.upstreams[pinIndex]
	reasons := []string{c.lackingParts[pinIndex], upstream.why}
	if !c.hasMatch[pinIndex] {
		reasons = []string{"no image matches", cmp.Or(upstream.why, upstream.warning)}
		if isFollowed && reasons[1] == "" {
			return "no image matches, here or at the upstream"
		}
	}
	return strings.Join(slices.DeleteFunc(reasons, func(why string) bool { return why == "" }), "; ")
}
