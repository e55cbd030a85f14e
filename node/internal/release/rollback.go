package release

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api"
	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/fleet"
	"github.com/flotilla-registry/flotilla/node/internal/health"
	"github.com/flotilla-registry/flotilla/node/internal/recall"
)

const (
	// maxTriedReleases limits the search for a good release. One that is further back can be named by its ID.
	maxTriedReleases = 200
	maxNamedSkips    = 3
)

// PlanRollback implements api.Releases.
func (s *Service) PlanRollback(ctx context.Context, viewer api.ReleaseViewer, request admin.RollbackRequest) (admin.RollbackPlan, error) {
	if err := s.Catalog.Sync(ctx); err != nil {
		return admin.RollbackPlan{}, err
	}
	if request.Change > 0 {
		return s.planUndo(ctx, viewer, request.Change)
	}
	var g group
	err := s.read(viewer, func(r *reader) (err error) {
		g, err = r.readMovingTags(request)
		return err
	})
	if err != nil {
		return admin.RollbackPlan{}, err
	}
	series := g.Series
	if request.To != "" {
		return s.planNamedRelease(ctx, viewer, g, request.To)
	}
	target, skipped, err := s.findPreviousRelease(ctx, series)
	if err != nil {
		return admin.RollbackPlan{}, err
	}
	plan, err := s.buildPlan(ctx, viewer, series, target, series.CountPushesSince(target) > 0, groupPattern{g.Repository, g.Tag})
	if err != nil {
		return plan, err
	}
	for i := range plan.Changes { // the rank of a target beside the current release's line may be any
		plan.Changes[i].ReleasesBack = max(plan.Changes[i].ReleasesBack, 1)
	}
	err = s.read(viewer, func(r *reader) error {
		passed, err := r.describePassed(series, series.ListPassed(target))
		plan.Warnings = slices.Concat(skipped, passed, plan.Warnings)
		return err
	})
	return plan, err
}

// readMovingTags returns the one group of moving tags that a request names, or says what to do instead.
func (r *reader) readMovingTags(request admin.RollbackRequest) (group, error) {
	if request.Repository == "" {
		return group{}, oci.ErrNameInvalid.Because("name the tags, such as 'pos/**:stable'")
	}
	groups, err := r.readGroups(admin.ReleaseQuery{Repository: request.Repository, Tag: request.Tag})
	if err != nil {
		return group{}, err
	}
	moving := slices.DeleteFunc(slices.Clone(groups), func(g group) bool { return g.Kind != admin.ReleasesOfTags })
	if i := slices.IndexFunc(moving, func(g group) bool { return g.Name() == request.Repository+":"+request.Tag }); i >= 0 {
		moving = moving[i : i+1] // the tag * selects all pins of the repositories, but is also the name of one
	}
	if len(moving) == 0 || len(moving[0].Series.Releases) == 1 {
		if err := r.refuseVersionedPins(request); err != nil {
			return group{}, err
		}
	}
	switch {
	case len(moving) == 0:
		return group{}, oci.ErrNameUnknown.Because("no tag that has moved between images, and that you may list, matches %.255s:%.128s", request.Repository, cmp.Or(request.Tag, "*"))
	case len(moving) > 1:
		return group{}, oci.ErrUnsupported.Because("name one group of tags, such as '%s' or '%s'", moving[0].Name(), moving[1].Name())
	}
	return moving[0], nil
}

// refuseVersionedPins returns an error with the way back if a pin with a list or --newest has a repository of the request.
func (r *reader) refuseVersionedPins(request admin.RollbackRequest) error {
	pattern, err := oci.ParsePattern(request.Repository)
	if err != nil {
		return oci.ErrNameInvalid.Because("%v", err)
	}
	return r.view.EachRepositoryIn(metadata.NewScope(request.Repository), func(repo string) error {
		name := oci.Components(repo)
		if !pattern.Match(name) || !r.viewer.MayList(repo) {
			return nil
		}
		for _, p := range r.pins {
			g := describeGroup(p)
			if g.Kind == admin.ReleasesOfTags || !p.SelectsRepository(name) {
				continue
			}
			how := "from the " + g.Name()
			if g.Kind == admin.ReleasesOfNewest {
				how = "by a pin with --newest"
			}
			return oci.ErrUnsupported.Because("sites get %s %s, so no tag can be rolled back; %s", repo, how, g.DescribeWayBack())
		}
		return nil
	})
}

// findPreviousRelease returns the newest earlier release whose images can be pulled, and a warning for those that it skips.
// It passes the releases that were taken back, so that a second rollback goes further instead of undoing the first.
func (s *Service) findPreviousRelease(ctx context.Context, series *recall.Series) (_ recall.Release, skipped []string, _ error) {
	previous := series.ListPrevious(series.GetCurrent())
	for _, release := range previous[:min(len(previous), maxTriedReleases)] {
		moves, newer := series.ListMovesTo(release)
		if len(moves) == 0 {
			if len(newer) > 0 {
				const text = "skipped the release %s, because it differs only by not having %s, and a rollback removes no tag; flotilla rm does"
				skipped = append(skipped, fmt.Sprintf(text, release.ID, health.AbbreviateNames(listNames(newer))))
			}
			continue
		}
		changes := buildChanges(moves, recall.Release{}, release)
		if err := s.addChangeFacts(ctx, changes); err != nil {
			return release, nil, err
		}
		obstacle := describeObstacle(changes, admin.ImageUnavailable) // an outage must not lead to an older release
		if obstacle == "" {
			return release, abbreviateSkipped(skipped), nil
		}
		skipped = append(skipped, fmt.Sprintf("skipped the release %s, because %s", release.ID, obstacle))
	}
	if len(skipped) > 0 {
		return recall.Release{}, nil, oci.ErrConflict.Because("no earlier release can be restored: %s", strings.Join(abbreviateSkipped(skipped), "; "))
	}
	const text = "these tags have no earlier release; flotilla releases also lists those that were rolled back, which --to can name"
	return recall.Release{}, nil, oci.ErrConflict.Because(text)
}

func abbreviateSkipped(lines []string) []string {
	if more := len(lines) - maxNamedSkips; more > 0 {
		return append(lines[:maxNamedSkips], "skipped "+admin.Pluralize(more, "more release", "more releases"))
	}
	return lines
}

// describeObstacle says why a target of changes cannot be pulled, or returns "". It passes the states in tolerated.
func describeObstacle(changes []admin.ReleaseChange, tolerated ...string) string {
	for _, c := range changes {
		image := c.Repository + "@" + admin.ShortDigest(c.To)
		switch {
		case c.To == "":
			return "the image of " + c.Name() + " is not recorded"
		case c.ToState == "" || slices.Contains(tolerated, c.ToState):
		case c.ToState == admin.ImageDeleted:
			return image + " is deleted, which flotilla undelete undoes"
		default:
			return image + " is " + c.ToState
		}
	}
	return ""
}

// planNamedRelease leaves an incomplete image to the checks of the commit, which accept it in a mesh with sparse images.
func (s *Service) planNamedRelease(ctx context.Context, viewer api.ReleaseViewer, g group, id string) (admin.RollbackPlan, error) {
	target, isFound := g.FindID(id)
	if !isFound {
		return admin.RollbackPlan{}, newUnknownIDError(id)
	}
	plan, err := s.buildPlan(ctx, viewer, g.Series, target, false, groupPattern{g.Repository, g.Tag})
	if err != nil {
		return plan, err
	}
	if obstacle := describeObstacle(plan.Changes, admin.ImageIncomplete); obstacle != "" {
		return plan, oci.ErrConflict.Because("the tags cannot be rolled back to the release %s, because %s", id, obstacle)
	}
	if obstacle := describeObstacle(plan.Changes); obstacle != "" {
		plan.Warnings = append(plan.Warnings, obstacle)
	}
	return plan, nil
}

// buildPlan returns the plan that gives the tags of series the images of target. passesPushes says that the choice of target
// has passed states between pushes. patterns are those that have selected the tags.
func (s *Service) buildPlan(
	ctx context.Context, viewer api.ReleaseViewer, series *recall.Series, target recall.Release, passesPushes bool, patterns ...groupPattern,
) (admin.RollbackPlan, error) {
	current := series.GetCurrent()
	moves, newer := series.ListMovesTo(target)
	plan := admin.RollbackPlan{
		From: current.ID, To: target.ID, Guessed: len(moves) > 0 && (target.IsGuessed || passesPushes),
		Changes: append([]admin.ReleaseChange{}, buildChanges(moves, current, target)...),
		Plan:    digest.FromString(fmt.Sprint(current.ID, moves)).Encoded()[:16],
	}
	if len(moves) > metadata.MaxTagsAtOnce {
		return plan, oci.ErrTooManyTags.Because("%d tags would move, but one transaction has at most %d", len(moves), metadata.MaxTagsAtOnce)
	}
	if previous := series.ListPrevious(target); len(previous) > 0 && len(moves) > 0 && !target.IsTakenBack {
		plan.Next = previous[0].ID
	}
	if plan.Guessed {
		plan.Warnings = append(plan.Warnings, recall.GuessWarning)
	}
	plan.Warnings = append(plan.Warnings, warnOfNewerTags(newer)...)
	var moved []recall.Tag
	for _, move := range moves {
		moved = append(moved, move.Tag)
	}
	err := s.read(viewer, func(r *reader) error {
		split, splitErr := r.warnOfSplit(moved, series.Slots)
		deleted, err := r.warnOfDeletedTags(series, target, patterns...)
		plan.Warnings = slices.Concat(plan.Warnings, deleted, split)
		return cmp.Or(splitErr, err)
	})
	if err != nil {
		return plan, err
	}
	if err := s.addChangeFacts(ctx, plan.Changes); err != nil {
		return plan, err
	}
	for _, c := range plan.Changes {
		if c.ToState == admin.ImageUnavailable {
			return plan, admin.NewBucketError(c.Repository + "@" + admin.ShortDigest(c.To))
		}
	}
	classes, warnings := s.surveySites(ctx, viewer)
	countFollowers(plan.Changes, classes, viewer, awaitsResume)
	plan.Following = predictFollowing(classes, viewer, func(class *fleet.SiteClass) fleet.Switch {
		return fleet.Switch{Targets: listTargets(class, plan.Changes)}
	})
	plan.Warnings = slices.Concat(plan.Warnings, warnOfWaits(plan.Following, adviseRecall), warnings)
	return plan, nil
}

func listNames(tags []recall.Tag) (names []string) {
	for _, tag := range tags {
		names = append(names, tag.String())
	}
	return names
}
