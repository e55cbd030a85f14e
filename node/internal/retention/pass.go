package retention

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/deletion"
)

// errOvertaken ends a pass whose decisions a concurrent change has outdated. The next one follows soon.
var errOvertaken = oci.ErrConflict.Because("the retention rules or the tags have changed meanwhile; try again")

// RunIfDue runs a pass if the time has come or the rules have changed. Call it
// about once a minute, at the leader only.
func (s *Service) RunIfDue(ctx context.Context) {
	s.schedule.Lock()
	defer s.schedule.Unlock()
	current, err := s.currentSnapshot()
	if err == nil {
		isUnchanged := current.latestRevision == s.schedule.revision && current.basis == s.schedule.basis
		if (current.isIdle() && current.isAtRest()) || (isUnchanged && time.Now().Before(s.schedule.next)) {
			return
		}
		s.schedule.revision = current.latestRevision
		s.schedule.basis = current.basis
		s.schedule.next = time.Now().Add(s.cfg.passInterval())
		if wait := current.progress.Starts.Sub(s.cfg.Now()); wait > 0 && wait < s.cfg.passInterval() {
			s.schedule.next = time.Now().Add(wait)
		}
		err = s.runPass(ctx)
	}
	if errors.Is(err, oci.ErrConflict) {
		s.schedule.next = time.Time{}
	} else if err != nil && ctx.Err() == nil {
		s.failures.Add(1)
		s.cfg.Log.Warn("could not apply the retention rules, will retry", "error", err)
	}
}

// runPass updates the progress of the rules, and removes the due tags if the rules are active. It returns
// ErrConflict if concurrent changes keep it from finishing.
func (s *Service) runPass(ctx context.Context) error {
	ctx = metadata.WithSingleZone(metadata.WithActor(ctx, metadata.RetentionActor)) // no client waits for a confirmation
	ctx = metadata.WithAutomatic(ctx)
	now, err := s.cfg.Catalog.ConfirmedTime(ctx)
	if err != nil {
		return err
	}
	for range 3 { // each write of the progress outdates the mark
		mark, err := s.cfg.Catalog.MarkSettings(ctx)
		if err != nil {
			return err
		}
		current, err := s.currentSnapshot()
		if err != nil || !current.hasProgress() {
			return err
		}
		next, repos, err := s.computeNextProgress(ctx, current, now)
		if err != nil {
			return err
		}
		if next.equals(current.progress) && next.IsActive {
			return s.removeDueTags(ctx, current, mark, repos, now)
		}
		if err := s.storeProgress(ctx, current, next); err != nil || !next.IsActive {
			return err
		}
	}
	return errOvertaken
}

func (s *Service) storeProgress(ctx context.Context, current *snapshot, next progressRecord) error {
	if next.equals(current.progress) {
		return nil
	}
	_, err := settings.Update(ctx, s.cfg.Settings, metadata.RetentionActor, func(p *settings.Plan) error { return s.stageProgress(p, current, next) })
	if err == nil && next.Held > 0 && current.progress.Held == 0 {
		s.cfg.Log.Warn(describeHold(next))
	}
	return err
}

// removeDueTags reads each repository again, and removes its due tags. A conflict in one repository
// does not hold back the others.
func (s *Service) removeDueTags(ctx context.Context, current *snapshot, mark metadata.SettingsMark, repos []string, now time.Time) error {
	batch := removalBatch{service: s, mark: mark}
	for _, repo := range repos {
		r, err := s.surveyRepository(current.policy, repo, now)
		if err != nil {
			return errors.Join(err, batch.flush(ctx))
		}
		if err := batch.add(ctx, r.listRemovals(current.progress.Unreachable == "")); err != nil {
			return err
		}
	}
	if err := batch.flush(ctx); err != nil {
		return err
	}
	if batch.conflict != nil {
		return batch.conflict
	}

	if current.progress.Unreachable != "" {
		return nil
	}
	s.lastPass.Store(s.cfg.Now().Unix())
	next := current.progress
	next.IsSettled = true
	next.Confirmed = 0
	return s.storeProgress(ctx, current, next)
}

// listRemovals returns the removals of the due tags. Unless arePullsKnown, it leaves those that a pull could keep.
func (r repoSurvey) listRemovals(arePullsKnown bool) (removals []removal) {
	imageTimes := map[digest.Digest]time.Time{}
	for _, tag := range r.listDue() { // only these images, because a batch holds the times of many repositories
		imageTimes[tag.Digest] = tag.Set
	}
	for _, tag := range r.tags {
		if newest, hasDueTag := imageTimes[tag.Digest]; hasDueTag && tag.Set.After(newest) {
			imageTimes[tag.Digest] = tag.Set
		}
	}
	for _, rule := range r.rules {
		if !arePullsKnown && !rule.ignores(admin.IgnorePulls) {
			continue
		}
		d := metadata.Deletion{Repo: r.repo}
		if len(r.due[rule]) > 0 && rule.Newest > 0 { // the tags are due only while these images are newer than theirs
			d.Kept = r.rankings[rule].newest[:rule.Newest]
			d.ImageTimes = imageTimes
		} else if r.survivor.Name != "" { // or they may be the last
			d.Kept = []metadata.TagDetails{r.survivor}
		}
		for d.Tags = range slices.Chunk(r.due[rule], deletion.BatchSize) {
			removals = append(removals, removal{d, rule})
		}
	}
	return removals
}
