package retention

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/deletion"
	"github.com/flotilla-registry/flotilla/node/internal/health"
	"github.com/flotilla-registry/flotilla/node/internal/upstreams"
)

// RetentionStatus implements api.Retention.
func (s *Service) RetentionStatus(ctx context.Context) (admin.RetentionStatus, error) {
	status, current, err := s.loadStatus(ctx)
	if err == nil && !current.isIdle() {
		status.EarlierReleases, err = s.SumEarlierReleases(ctx, metadata.Scope{}, nil)
	}
	return status, err
}

func (s *Service) loadStatus(ctx context.Context) (status admin.RetentionStatus, current *snapshot, err error) {
	if err := s.cfg.Settings.Sync(ctx); err != nil {
		return status, nil, err
	}
	if current, err = s.currentSnapshot(); err != nil || current.isIdle() {
		return admin.RetentionStatus{State: admin.RetentionOff, Rules: []admin.RetentionRuleStatus{}}, current, err
	}
	overdueAt, _ := s.findOverdueTime(current.progress, s.cfg.Now())
	status, err = s.preview(ctx, current.policy, overdueAt)
	if current.progress.Starts.After(s.cfg.Now()) && !current.isLifted {
		status.Starts = current.progress.Starts
	}
	if status.Large != nil {
		status.Large.Confirmed = current.progress.allows(status.NumberToConfirm(), s.cfg.Now())
	}
	status.Unreachable = strings.Fields(current.progress.Unreachable)
	switch {
	case current.progress.Held > 0:
		status.State = admin.RetentionHeld
	case len(current.rules) == 0:
		status.State = admin.RetentionOff
	case !current.isPaused():
		status.State = admin.RetentionActive
	default:
		status.State = admin.RetentionWaiting
	}
	return status, current, err
}

// preview returns what a policy would remove now, by this node's replica and clock.
func (s *Service) preview(ctx context.Context, p policy, overdueAt time.Time) (status admin.RetentionStatus, err error) {
	select {
	case s.previewSlot <- struct{}{}:
		defer func() { <-s.previewSlot }()
	case <-ctx.Done():
		return status, context.Cause(ctx)
	}
	status.Rules = []admin.RetentionRuleStatus{}
	for _, r := range p.rules {
		status.Rules = append(status.Rules, admin.RetentionRuleStatus{Rule: r.RetentionRule})
	}
	listed := map[bool][]admin.DueTag{} // by whether they are pinned
	f := newForecast(s.cfg.Now(), p.day, overdueAt)
	err = s.surveyMesh(ctx, p, f.now, func(r repoSurvey) error {
		f.addRepository(r)
		status.Tags, status.KeptByPins = status.Tags+r.counted, status.KeptByPins+r.keptByPins
		for _, rule := range r.rules {
			status.Rules[rule.number-1].Tags += r.decided[rule]
			status.Rules[rule.number-1].Due += len(r.due[rule])
			for _, tag := range r.due[rule] {
				one := admin.DueTag{Repository: r.repo, Tag: tag.Name, Rule: rule.number}
				one.Pinned = r.keeper.FindTagReason(tag.Name, deletion.Criteria{}).Reason == deletion.Pinned
				status.Due++
				if one.Pinned {
					status.Pinned++
				}
				if len(listed[one.Pinned]) < admin.MaxListedNames {
					listed[one.Pinned] = append(listed[one.Pinned], one)
				}
			}
		}
		addExpiringImages(&status, r)
		return s.addDueBytes(ctx, &status, p, r)
	})
	if keep := p.basis.KeepUntagged; keep > 0 {
		status.KeepUntagged = settings.FormatDuration(keep)
	}
	status.DueImages, status.Large = f.dueImages, f.findLargeDeletion()
	for _, tags := range listed {
		slices.SortFunc(tags, func(a, b admin.DueTag) int {
			return cmp.Or(cmp.Compare(a.Repository, b.Repository), cmp.Compare(a.Tag, b.Tag))
		})
	}
	status.DueTags = append(listed[true], listed[false]...)
	status.DueTags = status.DueTags[:min(len(status.DueTags), admin.MaxListedNames)]
	return status, err
}

// maxExpiringImages limits admin.RetentionStatus.ExpiringImages.
const maxExpiringImages = 100

// addExpiringImages counts the untagged images of r that go with time, and lists those that are among the first to go.
func addExpiringImages(status *admin.RetentionStatus, r repoSurvey) {
	images := status.ExpiringImages
	for _, image := range r.untagged {
		if image.goes.IsZero() {
			continue
		}
		status.Expiring++
		images = append(images, admin.ExpiringImage{Repository: r.repo, Digest: image.digest, Goes: latest(r.now, image.goes).UTC()})
	}

	slices.SortStableFunc(images, func(a, b admin.ExpiringImage) int { return a.Goes.Compare(b.Goes) })
	status.ExpiringImages = images[:min(len(images), maxExpiringImages)]
}

func (s *Service) addDueBytes(ctx context.Context, status *admin.RetentionStatus, p policy, r repoSurvey) error {
	if len(r.due) == 0 {
		return nil
	}
	status.Repositories++
	return s.cfg.Catalog.ViewTags(func(view *metadata.TagView) error {
		j, err := p.newUntaggedJudge(view, r.repo)
		if err != nil {
			return err
		}
		bytes, kept, err := j.keeper.MeasureUntagging(ctx, r.listDue(), j.criteria())
		status.Bytes += bytes
		status.DueEarlierReleases.Add(kept)
		return err
	})
}

// confirms reports whether an operator's number matches that of the due tags. It may be off by a
// twentieth, because more tags become due in a busy mesh while the operator reads.
func confirms(given, due int) bool {
	return given > 0 && max(given-due, due-given) <= due/20
}

// ConfirmRetention implements api.Retention. It does not shorten the wait after a change.
func (s *Service) ConfirmRetention(ctx context.Context, actor string, given admin.RetentionConfirmation) (admin.RetentionConfirmation, error) {
	status, current, err := s.loadStatus(ctx)
	confirmsLarge := status.Large != nil && confirms(given.Tags, status.NumberToConfirm())
	switch {
	case err != nil:
		return given, err
	case confirmsLarge:
	case status.Large != nil && !confirms(given.Tags, status.Due):
		return given, oci.ErrDenied.Because("%s would be deleted within a week, so the number is %d, not %d; see flotilla retention status", status.Large, status.NumberToConfirm(), given.Tags)
	case status.Due == 0:
		return given, oci.ErrDenied.Because("the retention rules would remove no tags, so there is nothing to confirm")
	case !confirms(given.Tags, status.Due):
		return given, oci.ErrDenied.Because("%s, not %d; flotilla retention status lists them", s.summarize(status), given.Tags)
	}
	_, err = settings.Update(ctx, s.cfg.Settings, actor, func(p *settings.Plan) error {
		latest, err := s.loadSnapshot(p) // the leader may have updated the progress during the preview
		if err != nil {
			return err
		} else if latest.rulesRevision != current.rulesRevision {
			return errOvertaken
		}
		next := latest.progress
		next.Confirmed = status.Due
		next.Held = 0
		if confirmsLarge {
			next.Allowed, next.AllowedUntil = status.NumberToConfirm(), s.cfg.Now().Add((daysPerWeek+1)*s.cfg.LinkAge).UTC()
			next.Announced = admin.LargeDeletion{}
		}
		return progressTable().Put(p, rowID, next)
	})
	if confirmsLarge {
		return admin.RetentionConfirmation{Tags: status.NumberToConfirm()}, err
	}
	return admin.RetentionConfirmation{Tags: status.Due}, err
}

// Warnings returns the lines for the status. They name no repository, because every account may read them.
func (s *Service) Warnings() (lines []string) {
	current, err := s.currentSnapshot()
	if err != nil {
		return nil
	}
	if p := current.progress; p.Held > 0 {
		lines = append(lines, describeHold(p))
	} else if !p.Announced.Day.IsZero() {
		lines = append(lines, fmt.Sprintf("retention is about to remove %s, more than a tenth of all, most of them on %s; deleting so many in one day needs a confirmation: check it with flotilla retention status",
			p.Announced, p.Announced.Day.Format(time.DateOnly)))
	}
	if names := strings.Fields(current.progress.Unreachable); len(names) > 0 {
		lines = append(lines, fmt.Sprintf("retention waits for %s, where images may have been pulled: it resumes when they respond, or are removed with flotilla remove", health.AbbreviateNames(names)))
	}
	var patterns []string
	for _, r := range current.rules {
		patterns = append(patterns, r.Repositories...)
	}
	return append(lines, upstreams.DescribeUnresolved(s.cfg.Settings, patterns, "retention rules", "flotilla get --all")...)
}

func describeHold(p progressRecord) string {
	what := admin.Pluralize(p.Held, "tag", "tags")
	if !p.Announced.Day.IsZero() {
		what = p.Announced.String()
	}
	return fmt.Sprintf("retention deletes nothing until its removal of %s, more than a tenth of all, is confirmed: check it with flotilla retention status", what)
}
