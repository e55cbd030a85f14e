package release

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/node/internal/fleet"
	"github.com/flotilla-registry/flotilla/node/internal/health"
	"github.com/flotilla-registry/flotilla/node/internal/recall"
)

// recallSurveyTimeout limits how long a block waits for the counts of sites.
const recallSurveyTimeout = 3 * time.Second

// PrepareRecall implements api.Releases. It surveys the sites first, because they follow a block at once. No failure holds
// up the recall.
func (s *Service) PrepareRecall(ctx context.Context) func(*admin.BlockChange) {
	surveyCtx, cancel := context.WithTimeout(ctx, recallSurveyTimeout)
	defer cancel()
	found, surveyErr := s.ClassifySites(surveyCtx, admin.SiteSelector{Site: "*"})
	return func(change *admin.BlockChange) {
		if surveyErr != nil {
			const text = "the sites could not be counted; paused ones that serve the image switch to the tag's current image at the centre, even to a newer release"
			change.Warnings = append(change.Warnings, text)
		}
		if err := s.describeRecall(ctx, change, found.Classes); err != nil {
			change.Warnings = append(change.Warnings, fmt.Sprint("cannot tell how many releases would be rolled back: ", err))
		}
	}
}

func (s *Service) describeRecall(ctx context.Context, change *admin.BlockChange, classes []*fleet.SiteClass) error {
	moves := listRecallMoves(change)
	isBlocked := map[digest.Digest]bool{}
	for _, d := range change.Block.Digests() {
		isBlocked[d] = true
	}
	for _, tag := range change.Tags {
		isBlocked[tag.Digest] = true
	}
	change.Warnings = append(change.Warnings, describePausedSites(classes, isBlocked)...)

	var companions []admin.ReleaseImage
	err := s.read(newAuditor(), func(r *reader) (err error) {
		if change.Changes, err = r.locateMoves(moves); err != nil {
			return err
		}
		omissions, err := r.warnOfRecallOmissions(moves)
		change.Warnings = append(change.Warnings, omissions...)
		if err != nil {
			return err
		}

		companions, err = r.listCompanions(change, isBlocked)
		return cmp.Or(err, r.addFallbackChanges(change))
	})
	if err != nil {
		return err
	}
	change.Warnings = append(change.Warnings, describeOutdatedSites(classes, isBlocked)...)
	sortChanges(change.Changes)
	waits := func(class *fleet.SiteClass) bool { return awaitsResume(class) && !servesAny(class, isBlocked) }
	countFollowers(change.Changes, classes, newAuditor(), waits)
	change.Following = predictFollowing(classes, newAuditor(), func(class *fleet.SiteClass) fleet.Switch {
		isUrgent := servesAny(class, isBlocked)
		return fleet.Switch{Targets: listTargets(class, change.Changes), IgnoresPause: isUrgent, IgnoresLimits: isUrgent}
	})
	var passing []siteMoves
	for _, class := range classes {
		if class.IsPaused {
			passing = append(passing, siteMoves{class, listMovesPastPause(class, isBlocked, moves)})
		}
	}
	change.PausedChanges, _, err = s.describeSiteMoves(ctx, passing)
	return cmp.Or(err, s.addChangeFacts(ctx, change.Changes), s.warnOfTagsInRanges(ctx, change, companions))
}

// listRecallMoves returns the moves that --rollback makes.
func listRecallMoves(change *admin.BlockChange) (moves []recall.Move) {
	for _, t := range change.Tags {
		if t.CanRollBack() {
			moves = append(moves, recall.Move{Tag: recall.Tag{Repo: t.Repository, Name: t.Tag}, From: t.Digest, To: t.LastComplete})
		}
	}
	for _, t := range change.Together {
		moves = append(moves, recall.Move{Tag: recall.Tag{Repo: t.Repository, Name: t.Tag}, From: t.From, To: t.To})
	}
	return moves
}

func servesAny(class *fleet.SiteClass, images map[digest.Digest]bool) bool {
	return slices.ContainsFunc(class.ListImages(), func(image sitelist.Image) bool { return images[class.FindServed(image.Name())] }) ||
		slices.ContainsFunc(class.ListLeaving(), func(tag sitelist.LeavingTag) bool { return images[tag.Digest] })
}

// describePausedSites says which paused sites a block switches, if there are any paused ones.
func describePausedSites(classes []*fleet.SiteClass, isBlocked map[digest.Digest]bool) []string {
	var paused int
	var serving, unknown []string
	for _, class := range classes {
		if !class.IsPaused {
			continue
		}
		paused += len(class.Names)
		if servesAny(class, isBlocked) {
			serving = append(serving, class.Names...)
		} else if !class.IsKnown() {
			unknown = append(unknown, class.Names...)
		}
	}
	if paused == 0 {
		return nil
	}
	slices.Sort(serving)
	slices.Sort(unknown)

	var lines []string
	if names := health.AbbreviateNames(serving); len(serving) == 1 {
		lines = append(lines, names+" is paused, but switches to a replacement anyway, because it serves the blocked image")
	} else if len(serving) > 1 {
		lines = append(lines, names+" are paused, but switch to a replacement anyway, because they serve the blocked image")
	}
	if len(unknown) > 0 {
		lines = append(lines, "paused sites with incomplete reports, which may serve the blocked image: "+health.AbbreviateNames(unknown))
	}
	if len(lines) == 0 {
		lines = append(lines, fmt.Sprintf("paused sites: %d; none of them serves the image", paused))
	}
	return lines
}

// listMovesPastPause returns the moves that paused sites make once the centre has made planned: those of the tags that name a
// blocked image there, and of their groups.
func listMovesPastPause(class *fleet.SiteClass, isBlocked map[digest.Digest]bool, planned []recall.Move) (moves []recall.Move) {
	var pending []recall.Move
	var groups []string // of each of pending
	isExempt := map[string]bool{}
	for _, image := range class.ListImages() {
		move := recall.Move{Tag: recall.Tag{Repo: image.Repo, Name: image.Tag}, From: class.FindServed(image.Name()), To: image.Digest}
		if i := slices.IndexFunc(planned, func(m recall.Move) bool { return m.Tag == move.Tag }); i >= 0 {
			move.To = planned[i].To
		} else if image.IsBlocked() {
			continue
		}
		if move.From == "" || move.From == move.To || isBlocked[move.To] {
			continue
		}
		group := cmp.Or(image.Group, move.Tag.String())
		isExempt[group] = isExempt[group] || isBlocked[move.From]
		pending = append(pending, move)
		groups = append(groups, group)
	}
	for i, move := range pending {
		if isExempt[groups[i]] {
			moves = append(moves, move)
		}
	}
	return moves
}

// addFallbackChanges adds the rows for the pins with a list or --newest, whose sites get an earlier version under other tags.
func (r *reader) addFallbackChanges(change *admin.BlockChange) error {
	for _, p := range r.pins {
		g := group{ReleaseGroup: describeGroup(p)}
		i := slices.IndexFunc(change.Fallbacks, func(f admin.Fallback) bool {
			movesBack := func(t admin.BrokenImage) bool {
				return t.Repository == f.Repository && t.Tag == f.Tag && t.CanRollBack()
			}
			applies := len(f.Instead) > 0 && (f.Digest != "" || !slices.ContainsFunc(change.Tags, movesBack))
			return applies && f.Sites == p.Selector().String() && p.SelectsRepository(oci.Components(f.Repository))
		})
		if i < 0 || g.Kind == admin.ReleasesOfTags {
			continue
		}
		if err := r.readReleases(&g, p); err != nil {
			return err
		}
		changes, isGuessed := g.describeFallback(change.Fallbacks[i], p.Together)
		for _, c := range changes {
			isRepeated := func(other admin.ReleaseChange) bool {
				return other.Repository == c.Repository && other.From == c.From && other.To == c.To
			}
			if !slices.ContainsFunc(change.Changes, isRepeated) {
				change.Changes = append(change.Changes, c)
			}
		}
		if isGuessed && !change.Guessed {
			change.Guessed = true
			change.Warnings = append(change.Warnings, "the release that the sites "+p.Selector().String()+
				" get instead is a guess from the names and times of tags; check it with flotilla releases")
		}
	}
	return nil
}

// describeFallback returns the rows from the last release with the blocked image of f to the newest earlier one that f brings
// back. Package offer has decided what that is, so there are no rows if it matches no release.
func (g group) describeFallback(f admin.Fallback, isTogether bool) (changes []admin.ReleaseChange, isGuessed bool) {
	if g.Series == nil {
		return nil, false
	}
	isGuessed = isTogether && g.Kind == admin.ReleasesOfNewest // unless a recorded release matches
	isBlocked := func(image admin.ReleaseImage) bool {
		return image.Repository == f.Repository && image.Tag == f.Tag && (f.Digest == "" || image.Digest == f.Digest)
	}
	offered := slices.Concat(f.Instead, f.Together)
	var from recall.Release
	var before []admin.ReleaseImage
	for _, release := range slices.Backward(g.Series.Releases) {
		images := slices.Collect(g.ListImages(release))
		if slices.ContainsFunc(images, isBlocked) && from.ID == "" {
			from = release
			before = images
		}
		if from.ID == "" || slices.ContainsFunc(images, isBlocked) {
			continue
		}
		added := slices.DeleteFunc(slices.Clone(images), func(image admin.ReleaseImage) bool {
			return slices.Contains(before, image) || (!isTogether && image.Repository != f.Repository)
		})
		if len(added) == 0 || slices.ContainsFunc(added, func(image admin.ReleaseImage) bool { return !isOffered(offered, image) }) {
			continue
		}
		for _, image := range added {
			var replaced admin.ReleaseImage
			isReplaced := func(old admin.ReleaseImage) bool {
				return old.Repository == image.Repository && !slices.Contains(images, old)
			}
			if i := slices.IndexFunc(before, isReplaced); i >= 0 {
				replaced = before[i]
			}
			move := recall.Move{Tag: recall.Tag{Repo: image.Repository}, From: replaced.Digest, To: image.Digest}
			change := buildChanges([]recall.Move{move}, from, release)[0]
			change.FromVersion = replaced.Version
			change.ToVersion = image.Version
			changes = append(changes, change)
		}
		return changes, isTogether && (release.IsGuessed || g.CountPushesSince(release) > 0)
	}
	return nil, isGuessed
}

// isOffered reports whether one of lines, which are those of a list, names the image.
func isOffered(lines []string, image admin.ReleaseImage) bool {
	byTag := admin.ImageName{Repo: image.Repository, Tag: image.Tag}
	byDigest := admin.ImageName{Repo: image.Repository, Tag: image.Tag, Digest: image.Digest}
	return slices.Contains(lines, byTag.String()) || slices.Contains(lines, byDigest.String())
}

// describeOutdatedSites names the outdated sites that serve a blocked image, or may do so.
func describeOutdatedSites(classes []*fleet.SiteClass, isBlocked map[digest.Digest]bool) []string {
	var names []string
	for _, class := range classes {
		if servesAny(class, isBlocked) || !class.IsKnown() {
			names = append(names, class.ListOutdatedSites()...)
		}
	}
	if len(names) == 0 {
		return nil
	}

	slices.Sort(names)
	const text = "sites with an outdated version may keep serving or listing the blocked image; upgrade %s"
	return []string{fmt.Sprintf(text, health.AbbreviateNames(names))}
}
