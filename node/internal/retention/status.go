package retention

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/oci"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/deletion"
	"github.com/flotilla-registry/flotilla/node/internal/upstreams"
)

// RetentionStatus implements api.Retention.
func (s *Service) RetentionStatus(ctx context.Context) (admin.RetentionStatus, error) {
	status, _, err := s.loadStatus(ctx)
	return status, err
}

func (s *Service) loadStatus(ctx context.Context) (status admin.RetentionStatus, current *snapshot, err error) {
	if err := s.cfg.Settings.Sync(ctx); err != nil {
		return status, nil, err
	}
	if current, err = s.currentSnapshot(); err != nil || len(current.rules) == 0 {
		return admin.RetentionStatus{State: admin.RetentionOff, Rules: []admin.RetentionRuleStatus{}}, current, err
	}
	status, err = s.preview(ctx, current.policy)
	isWaiting := current.progress.Starts.After(s.cfg.Now())
	if isWaiting {
		status.Starts = current.progress.Starts
	}
	switch {
	case current.progress.Held > 0:
		status.State = admin.RetentionHeld
	case current.progress.IsActive:
		status.State = admin.RetentionActive
	default:
		status.State = admin.RetentionWaiting
	}
	return status, current, err
}

// preview returns what a policy would remove now, by this node's replica and clock.
func (s *Service) preview(ctx context.Context, p policy) (status admin.RetentionStatus, err error) {
	select {
	case s.previewSlot <- struct{}{}:
		defer func() { <-s.previewSlot }()
	case <-ctx.Done():
		return status, context.Cause(ctx)
	}
	isPinned, err := s.cfg.PinnedTags(ctx)
	if err != nil {
		return status, err
	}
	for _, r := range p.rules {
		status.Rules = append(status.Rules, admin.RetentionRuleStatus{Rule: r.RetentionRule})
	}
	listed := map[bool][]admin.DueTag{} // by whether they are pinned
	err = s.surveyMesh(ctx, p, s.cfg.Now(), func(r repoSurvey) error {
		status.Tags += r.counted
		for _, rule := range r.rules {
			status.Rules[rule.number-1].Tags += r.decided[rule]
			status.Rules[rule.number-1].Due += len(r.due[rule])
			for _, tag := range r.due[rule] {
				one := admin.DueTag{Repository: r.repo, Tag: tag.Name, Rule: rule.number, Pinned: isPinned(r.repo, tag.Name)}
				if status.Due++; one.Pinned {
					status.Pinned++
				}
				if len(listed[one.Pinned]) < admin.MaxListedNames {
					listed[one.Pinned] = append(listed[one.Pinned], one)
				}
			}
		}
		return s.addDueBytes(ctx, &status, r)
	})
	for _, tags := range listed {
		slices.SortFunc(tags, func(a, b admin.DueTag) int {
			return cmp.Or(cmp.Compare(a.Repository, b.Repository), cmp.Compare(a.Tag, b.Tag))
		})
	}
	status.DueTags = append(listed[true], listed[false]...)
	status.DueTags = status.DueTags[:min(len(status.DueTags), admin.MaxListedNames)]
	return status, err
}

func (s *Service) addDueBytes(ctx context.Context, status *admin.RetentionStatus, r repoSurvey) error {
	if len(r.due) == 0 {
		return nil
	}
	status.Repositories++
	return s.cfg.Catalog.ViewTags(func(view *metadata.TagView) error {
		bytes, err := deletion.MeasureUntagging(ctx, view, r.repo, r.protection, r.listDue())
		status.Bytes += bytes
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
	switch {
	case err != nil:
		return given, err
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
		next.Confirmed, next.Held = status.Due, 0
		return progressTable().Put(p, rowID, next)
	})
	return admin.RetentionConfirmation{Tags: status.Due}, err
}

// Warnings returns the lines for the status. They name no repository, because every account may read them.
func (s *Service) Warnings() (lines []string) {
	current, err := s.currentSnapshot()
	if err != nil {
		return nil
	}
	if current.progress.Held > 0 {
		lines = append(lines, describeHold(current.progress.Held))
	}
	var patterns []string
	for _, r := range current.rules {
		patterns = append(patterns, r.Repositories...)
	}
	return append(lines, upstreams.DescribeUnresolved(s.cfg.Settings, patterns, "retention rules", "flotilla get --all")...)
}

func describeHold(tags int) string {
	return fmt.Sprintf("retention deletes nothing until its removal of %s, more than a tenth of all, is confirmed: check it with flotilla retention status", admin.Pluralize(tags, "tag", "tags"))
}
