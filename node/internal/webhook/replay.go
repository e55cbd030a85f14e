package webhook

import (
	"context"
	"math"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
)

// rewind moves the cursor of a webhook back. It is a part of the settings and not of the cursor, so that one
// commit also moves the start mark, and no sender can overwrite it. loadCursor applies it to each cursor
// that was written before the rewind.
type rewind struct {
	Edits int    `json:"edits"` // of the webhook, including the rewind
	Done  uint64 `json:"done"`  // the cursor continues after this change
}

// markBefore returns the start mark that admits change and all later ones.
func markBefore(change metadata.NameChange) startMark {
	return startMark{LogTime: change.Time.UnixNano(), Number: change.Number - 1}
}

// Replay implements api.WebhookEditor. A replay always runs to the end of the history, so that the last
// event that a receiver gets for a tag is the newest.
func (s *Service) Replay(ctx context.Context, actor, name string, replay admin.WebhookReplay) (replayed admin.WebhookReplayed, err error) {
	if replay.Since.IsZero() == (replay.From == 0) {
		return replayed, oci.ErrUnsupported.Because("a replay needs either a time or a sequence number at which it starts")
	}
	result, err := settings.Update(ctx, s.cfg.Settings, actor, func(p *settings.Plan) (err error) {
		replayed, err = s.store.stageReplay(ctx, p, name, replay)
		return err
	})
	replayed.Everywhere = result.Everywhere
	replayed.Warnings = result.Warnings
	return replayed, err
}

func (s *store) stageReplay(ctx context.Context, p *settings.Plan, name string, replay admin.WebhookReplay) (replayed admin.WebhookReplayed, err error) {
	h, err := s.find(p, name)
	if err != nil {
		return replayed, err
	}
	if _, _, err := s.unseal(h); err != nil { // the repair would skip the replayed changes
		return replayed, oci.ErrConflict.Because("the webhook %s is stalled: %v", name, err)
	}
	if err := s.warnOfTrimmedHistory(p, replay); err != nil {
		return replayed, err
	}
	wanted := &hook{filter: h.filter}
	wanted.Start.LogTime = int64(replay.Since.Sub(time.Unix(0, 0))) // unlike UnixNano, Sub cannot overflow
	count, first, err := s.countPending(ctx, wanted, cursor{Done: max(replay.From, 1) - 1}, math.MaxInt)
	if err != nil {
		return replayed, err
	}

	c, _, err := s.loadCursor(h)
	if err != nil {
		return replayed, err
	}
	if err := s.warnOfEarlierPending(ctx, p, h, c, count); err != nil {
		return replayed, err
	}
	if count == 0 {
		return replayed, nil
	}

	replayed = admin.WebhookReplayed{Events: count, From: first.change.Number, Oldest: first.change.Time.UTC()}
	if replay.DryRun {
		return replayed, nil
	}

	next := h.record
	next.Edits++
	next.Rewind = rewind{Edits: next.Edits, Done: first.change.Number - 1}
	if h.Rewind.Edits > 0 && c.Done == h.Rewind.Done { // an earlier replay has not begun
		next.Rewind.Done = min(next.Rewind.Done, c.Done)
	}
	if !h.Start.precedes(first.change) {
		next.Start = markBefore(first.change)
	}
	return replayed, s.table.Put(p, name, next)
}

// warnOfEarlierPending warns if events are pending that are older than the replayed ones. Both series run to the end of
// the history, so the longer one begins earlier.
func (s *store) warnOfEarlierPending(ctx context.Context, p *settings.Plan, h *hook, c cursor, replayed int) error {
	pending, first, err := s.countPending(ctx, h, c, math.MaxInt)
	if err != nil {
		return err
	}

	if pending > replayed {
		p.Warnf("a replay skips no event: the webhook %s first sends %s from sequence %d; to drop them, remove the webhook, add it again, and repeat the replay",
			h.Name, admin.Pluralize(pending-replayed, "earlier pending event", "earlier pending events"), first.change.Number)
	}
	return nil
}

// warnOfTrimmedHistory warns if a replay would start before the oldest change that the history still has.
func (s *store) warnOfTrimmedHistory(p *settings.Plan, replay admin.WebhookReplay) error {
	changes, _, err := s.cfg.Catalog.HistoryAfter(0, 1)
	if err != nil || len(changes) == 0 {
		return err
	}
	if oldest := changes[0]; oldest.Number > 1 && replay.From < oldest.Number && replay.Since.Before(oldest.Time) {
		p.Warnf("the history begins with change %d, at %s; earlier events cannot be sent again", oldest.Number, oldest.Time.UTC().Format(time.RFC3339))
	}
	return nil
}

// skipOldChanges moves the start mark of next, which repairs the unreadable webhook old, past the changes
// from before old became unreadable. After a restore, the former mesh has probably sent those and later
// ones, so they would take the receiver back. The changes that follow them stay pending.
func (s *store) skipOldChanges(ctx context.Context, p *settings.Plan, old *hook, next *record) error {
	c, _, err := s.loadCursor(old)
	if err != nil {
		return err
	}
	start := c.UnreadableSince
	if start == (startMark{}) { // no sender has tried yet
		if start, err = s.currentHistoryEnd(); err != nil {
			return err
		}
	}
	if start.LogTime < old.Start.LogTime { // the mark must not move back
		return nil
	}
	next.Start = start
	before, first, err := s.countPending(ctx, old, c, math.MaxInt)
	if err != nil {
		return err
	}
	after, _, err := s.countPending(ctx, &hook{record: *next, filter: old.filter}, c, math.MaxInt)
	if before > after {
		p.Warnf("the webhook %s leaves out %s from before it stalled, which the receiver may have got already; to send them, run flotilla webhook replay %[1]s --from %[3]d",
			old.Name, admin.Pluralize(before-after, "event", "events"), first.change.Number)
	}
	return err
}
