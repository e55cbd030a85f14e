package broken

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"sync"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/recall"
)

// candidatesPerRound is how many images of each tag are checked with the same requests to the members.
const candidatesPerRound = 5

// maxMovesInRounds limits how far back inspectInRounds looks. Older images are inspected when the planner asks for them.
const maxMovesInRounds = 100

// candidates checks the images to which tags may return, each once. It serves one request.
type candidates struct {
	service   *Service
	pins      []recall.SitePin
	planner   *recall.Planner
	images    map[imageID]*image // inspected ones
	obstacles map[metadata.TagTarget]string

	lostBlocks  func() []admin.LostBlock
	deleters    func() (deleters, error)
	undeletions map[imageID]metadata.Undeletion // what must come back before a tag can name the image
}

type imageID struct {
	repo   string
	digest digest.Digest
}

// loadCandidates reads the earlier images of tags and of their groups.
func (s *Service) loadCandidates(ctx context.Context, tags ...recall.Tag) (*candidates, error) {
	c, err := s.newCandidates(listRepositories(tags))
	if err != nil {
		return nil, err
	}
	return c, c.inspectInRounds(ctx, tags)
}

func listRepositories(tags []recall.Tag) (repos []string) {
	for _, tag := range tags {
		repos = append(repos, tag.Repo)
	}
	return slices.Compact(repos)
}

// newCandidates reads the moves of the tags of repos and of their groups, and inspects no image yet.
func (s *Service) newCandidates(repos []string) (c *candidates, err error) {
	c = &candidates{
		service: s, images: map[imageID]*image{}, obstacles: map[metadata.TagTarget]string{},
		lostBlocks: sync.OnceValue(s.ListLostBlocks), deleters: sync.OnceValues(s.loadDeleters),
		undeletions: map[imageID]metadata.Undeletion{},
	}
	if c.pins, err = s.ListSitePins(); err != nil {
		return nil, err
	}
	return c, s.Catalog.ViewTags(func(view *metadata.TagView) (err error) {
		c.planner, err = recall.Load(view, c.pins, repos...)
		return err
	})
}

// inspectInRounds inspects the images of all tags, newest first, until each has a complete one. The planner asks about one
// image at a time, which would cost a round trip to the members for each.
func (c *candidates) inspectInRounds(ctx context.Context, tags []recall.Tag) error {
	for {
		var round []*image
		for _, tag := range tags {
			limit := len(round) + candidatesPerRound
			moves := c.planner.ListMoves(tag)
			for _, move := range slices.Backward(moves[max(0, len(moves)-maxMovesInRounds):]) {
				known := c.images[imageID{tag.Repo, move.Digest}]
				if len(round) == limit || (known != nil && (known.isComplete() || known.awaitsBucket() || c.service.IsMirrored(tag.Repo))) {
					break
				}
				if known == nil && move.Digest != "" {
					round = append(round, &image{repo: tag.Repo, digest: move.Digest})
				}
			}
		}
		if len(round) == 0 {
			return nil
		}
		if err := c.service.inspect(ctx, round...); err != nil {
			return err
		}
		for _, i := range round {
			c.images[imageID{i.repo, i.digest}] = i
		}
	}
}

func (c *candidates) inspect(ctx context.Context, repo string, d digest.Digest) (*image, error) {
	if known := c.images[imageID{repo, d}]; known != nil {
		return known, nil
	}
	i := &image{repo: repo, digest: d}
	c.images[imageID{repo, d}] = i
	return i, c.service.inspect(ctx, i)
}

// namesImage reports whether a tag has earlier images, and d is its current one.
func (c *candidates) namesImage(tag recall.Tag, d digest.Digest) bool {
	moves := c.planner.ListMoves(tag)
	return len(moves) > 0 && moves[len(moves)-1].Digest == d
}

// newChecks returns the checks for the rollback of subject, whose own restriction is left to the caller. A recall is the
// rollback of a blocked image. It goes no further back for a tag that is broken, which may be so only for a moment.
func (c *candidates) newChecks(ctx context.Context, subject recall.Tag, isRecall bool) recall.Checks {
	return recall.Checks{
		MustLeave: func(tag recall.Tag, current digest.Digest) (bool, error) {
			i, err := c.inspect(ctx, tag.Repo, current)
			return i.isBlocked() || c.isBlockedAtSites(i) || (!isRecall && i.isBroken() && !i.awaitsBucket()), err
		},
		FindObstacle: func(tag recall.Tag, d digest.Digest) (obstacle string, err error) {
			if restriction := c.service.rollbackRestriction(tag.Repo, tag.Name, isRecall); restriction != "" && tag != subject {
				return "the tag is " + restriction, nil
			}
			if !isRecall && c.wasDeletedSince(tag, d) { // the name may be in use for something else
				return "the tag has been deleted since", nil
			}
			target := metadata.TagTarget{Repo: tag.Repo, Tag: tag.Name, Digest: d}
			obstacle, isKnown := c.obstacles[target]
			if !isKnown {
				obstacle, err = c.findObstacle(ctx, target, isRecall)
				c.obstacles[target] = obstacle
			}
			return obstacle, err
		},
		FindDrawback: func(tag recall.Tag, d digest.Digest) string {
			return cmp.Or(c.findUnlisted(tag, d), c.findLostPlatforms(ctx, tag, d))
		},
	}
}

// wasDeletedSince reports whether a tag was deleted and created again after it last named d.
func (c *candidates) wasDeletedSince(tag recall.Tag, d digest.Digest) bool {
	for _, move := range slices.Backward(c.planner.ListMoves(tag)) {
		if move.Digest == d || move.IsCreation {
			return move.Digest != d
		}
	}
	return false
}

// findUnlisted names sites whose list has the tag with its current digest, and has never had it with d.
func (c *candidates) findUnlisted(tag recall.Tag, d digest.Digest) string {
	for _, pin := range c.pins {
		if pin.OffersImage != nil && pin.MatchesTag(tag) && pin.OffersImage(tag, c.planner.GetCurrent(tag)) && !pin.OffersImage(tag, d) {
			return "it was never on the list of the sites " + pin.Sites
		}
	}
	return ""
}

// findLostPlatforms names sites for which the tag's current image has a platform, and d has none.
func (c *candidates) findLostPlatforms(ctx context.Context, tag recall.Tag, d digest.Digest) string {
	load := c.service.newLoader(tag.Repo)
	for _, pin := range c.pins {
		if len(pin.Platforms) == 0 || !pin.SelectsRepository(oci.Components(tag.Repo)) || !pin.MatchesTag(tag) {
			continue
		}
		lacksPlatforms := func(d digest.Digest) bool {
			for root := range oci.Walk(ctx, d, load, oci.WalkFilter{Platforms: pin.Platforms}) {
				return root.State == oci.VisitOtherPlatform
			}
			return false
		}
		if lacksPlatforms(d) && !lacksPlatforms(c.planner.GetCurrent(tag)) {
			return "it has no platform of the sites " + pin.Sites
		}
	}
	return ""
}

// findObstacle applies the checks of setting a tag, and returns why one refuses target, or "".
func (c *candidates) findObstacle(ctx context.Context, target metadata.TagTarget, isRecall bool) (string, error) {
	s := c.service
	var i *image
	var pending undeletion
	_, err := s.Catalog.ManifestHere(target.Repo, target.Digest)
	switch {
	case !oci.IsManifestUnknown(err):
		i, err = c.inspect(ctx, target.Repo, target.Digest)
	case isRecall:
		i, pending, err = c.inspectExpired(ctx, imageID{target.Repo, target.Digest})
	default:
		err = nil
	}
	switch {
	case err != nil:
		return "", err
	case i == nil:
		return "it was deleted", nil
	case i.isBlocked() && i.blocked != i.digest:
		return "it is blocked through a platform, which --only-index would spare", nil
	case i.isBlocked():
		return "it is blocked", nil
	case c.isBlockedAtSites(i):
		return "sites still block it", nil
	case pending.awaitsBucket: // its signatures cannot be checked, and ExpandRollback refuses it for as long as the fault lasts
		return "", nil
	case i.isComplete(), i.awaitsBucket(): // the commit refuses the latter for as long as the fault lasts
	case !isRecall || !s.IsMirrored(target.Repo):
		return "it is not complete", nil
	case s.CheckMirrored(ctx, target.Repo, target.Digest) != nil:
		return "neither the cache nor the upstream supplies it", context.Cause(ctx)
	}
	err = s.CheckRequirements(ctx, target, pending.tags, pending.manifests, pending.load)
	if errors.Is(err, oci.ErrUnavailable) && s.Bucket != nil && s.Bucket.HasFault(ctx) { // the commit reads the signatures again
		return "", context.Cause(ctx)
	}
	if refusal, ok := errors.AsType[*oci.Error](err); ok { // an unreadable signature must not fail the plans of other tags
		return refusal.Message, context.Cause(ctx)
	}
	return "", err
}

// isBlockedAtSites reports whether sites refuse an image because of a block that this mesh has lost.
func (c *candidates) isBlockedAtSites(i *image) bool {
	return slices.ContainsFunc(c.lostBlocks(), func(b admin.LostBlock) bool { return i.hasAnyManifest(b.Digests()) })
}
