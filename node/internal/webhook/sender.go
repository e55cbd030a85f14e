package webhook

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"log/slog"
	"net/http"
	"time"

	"github.com/flotilla-registry/flotilla/internal/backoff"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
)

const (
	maxRetryDelay = 5 * time.Minute
	maxRetryAfter = time.Hour // a receiver cannot ask for a longer pause
	maxRefusals   = 3         // of one event, before it is skipped

	// maxUncommittedChanges is how many changes without events a sender passes before it commits. It is
	// well below the 5,000 that the history always keeps, so that the next sender finds no gap.
	maxUncommittedChanges = 1000

	// readDelay follows each read that reaches the end of the history, so that a busy mesh wakes a sender
	// a few times a second instead of for every log entry, and batches fill.
	readDelay = 50 * time.Millisecond

	finalCommitTimeout = 2 * time.Second
)

var (
	errCursorLost = errors.New("another node or a restore has changed the cursor")
	errHookEdited = errors.New("the webhook was changed or removed")
	errDisabled   = errors.New("the webhook is disabled")
)

// sender delivers the events of one revision of a webhook. After an error it is discarded, and the next
// one starts at the committed cursor.
type sender struct {
	*Service
	hook     *hook
	endpoint *endpoint
	log      *slog.Logger

	cursor      cursor
	committed   cursor // the replicated cursor, which has revision
	revision    uint64
	committedAt time.Time // zero until this sender has claimed the cursor
	confirmedAt time.Time // start of the last exchange that showed this sender to own the cursor

	retryDelay time.Duration // the last back-off; 0 after a delivery
	refusals   int           // of the event with refusedID
	refusedID  string
	skipStatus int    // the answer for which the previous request's event was skipped; 0 if it was not
	splitUntil uint64 // events of the changes up to this number are sent alone, because their batch was refused
}

// runSender delivers the events of h until ctx ends or an error occurs. It then commits its progress, unless
// lifetime has also ended, so that the next sender repeats fewer events.
func (s *Service) runSender(ctx, lifetime context.Context, h *hook) (err error) {
	d := &sender{Service: s, hook: h, log: s.cfg.Log.With("webhook", h.Name)}
	if d.committed, d.revision, err = s.store.loadCursor(h); err != nil {
		return err
	}
	d.cursor = d.committed
	if d.cursor.IsDisabled {
		return errDisabled
	}
	if d.endpoint, err = s.openEndpoint(h); err != nil {
		return cmp.Or(d.markUnreadable(ctx), err)
	}
	defer d.endpoint.close()
	d.cursor.UnreadableSince = startMark{}
	for err == nil {
		err = d.readAndDeliver(ctx)
	}
	if !errors.Is(err, errCursorLost) && lifetime.Err() == nil && d.needsFinalCommit() {
		ctx, cancel := context.WithTimeout(lifetime, finalCommitTimeout)
		defer cancel()
		_ = d.commit(ctx) // a failure only causes duplicates
	}
	return err
}

// markUnreadable commits the cursor's UnreadableSince, unless that is set.
func (d *sender) markUnreadable(ctx context.Context) (err error) {
	if d.cursor.UnreadableSince != (startMark{}) {
		return nil
	}
	if d.cursor.UnreadableSince, err = d.store.currentHistoryEnd(); err != nil {
		return err
	}
	return d.commit(ctx)
}

// readAndDeliver handles one page of the history, up to the first failure. At the end of the history it
// waits for the next log entry.
func (d *sender) readAndDeliver(ctx context.Context) error {
	applied := d.cfg.Catalog.Applied()
	changes, newest, err := d.cfg.Catalog.HistoryAfter(d.cursor.Done, pageSize)
	if err != nil {
		return err
	}
	if newest < d.cursor.Done { // a restore has replaced the history
		return errCursorLost
	}
	// The settings are checked after the read, so that no change that follows an edit meets the former filter.
	if err := cmp.Or(d.checkCursorUnchanged(), d.checkHookUnchanged()); err != nil {
		return err
	}
	if len(changes) > 0 {
		d.countMissed(d.hook.skipTrimmed(&d.cursor, changes[0]))
	}
	if pause, err := d.deliverChanges(ctx, changes); err != nil {
		return err
	} else if pause > 0 { // the history is read again afterwards, because it may have been trimmed
		return d.waitToRetry(ctx, pause)
	}
	if err := d.commitIfDue(ctx); err != nil {
		return err
	}
	if d.cursor.Done == newest && backoff.Sleep(ctx, readDelay) {
		return d.waitForEntry(ctx, applied+1)
	}
	return ctx.Err()
}

// deliverChanges sends the events of the changes that follow the cursor. pause is the time to wait before
// a request is retried, or 0 if all changes are done.
func (d *sender) deliverChanges(ctx context.Context, changes []metadata.NameChange) (pause time.Duration, err error) {
	var batch []event
	offset := d.cursor.Offset
	for i, change := range changes {
		events, unlisted := d.hook.eventsOf(change, offset)
		offset = 0
		for _, e := range events {
			batch = append(batch, e)
			if len(batch) < d.hook.Batch && change.Number > d.splitUntil {
				continue
			}
			if pause, err := d.deliverBatch(ctx, batch); pause > 0 || err != nil {
				return pause, err
			}
			batch = batch[:0]
		}
		if len(batch) > 0 {
			if unlisted == 0 && i < len(changes)-1 { // unlisted tags end a batch, so that the next event reports them
				continue
			}
			if pause, err := d.deliverBatch(ctx, batch); pause > 0 || err != nil {
				return pause, err
			}
			batch = batch[:0]
		}
		d.countMissed(int64(unlisted))
		d.cursor.Done = change.Number
		d.cursor.Offset = 0
	}
	return 0, nil
}

// deliverBatch makes one request. If the events were delivered or skipped, it moves the cursor past them,
// and pause is 0.
func (d *sender) deliverBatch(ctx context.Context, batch []event) (pause time.Duration, err error) {
	if err := d.acquireOrRenewLease(ctx); err != nil {
		return 0, err
	}
	body, mediaType, err := d.encodeEvents(d.hook, batch, d.cursor.Unreported)
	if err != nil {
		return 0, err
	}
	switch o := d.endpoint.post(ctx, body, mediaType); {
	case o.failure == "":
		d.recordDelivery(len(batch))
	case ctx.Err() != nil:
		return 0, ctx.Err()
	default:
		if pause, err := d.recordFailure(batch, o); pause > 0 || err != nil {
			return pause, err
		}
	}
	last := batch[len(batch)-1]
	d.cursor.Done = last.change.Number - 1
	d.cursor.Offset = last.index + 1
	return 0, nil
}

func (d *sender) recordDelivery(events int) {
	c := &d.cursor
	if c.Error != "" {
		d.log.Info("a webhook delivers again")
	}
	if d.skipStatus != 0 && time.Since(c.LastLoss) < d.cfg.Timing.RequestTimeout { // so the receiver was up when it refused
		c.EventRefusal = d.skipStatus
	}
	c.Delivered += int64(events)
	c.LastDelivered = time.Now().UTC()
	c.FailingSince = time.Time{}
	c.Error = ""
	c.Unreported = 0
	c.RefusedSince = time.Time{}
	d.retryDelay = 0
	d.skipStatus = 0
}

// recordFailure records a failed request, and decides whether to retry batch after pause, skip the event, or
// disable the webhook. An event is skipped only if it was refused when sent alone, because a batch may be too
// large or contain one bad event.
func (d *sender) recordFailure(batch []event, o outcome) (pause time.Duration, err error) {
	c, e := &d.cursor, batch[0]
	if c.Error == "" {
		c.FailingSince = time.Now().UTC()
		d.log.Warn("a webhook is failing", "url", d.hook.URL, "error", o.failure)
	}
	c.Failures++
	c.Error = o.failure
	d.skipStatus = 0
	if o.status == http.StatusGone {
		d.log.Warn("a webhook is disabled, because its receiver answered 410", "url", d.hook.URL)
		c.IsDisabled = true
		return 0, errDisabled
	}
	if id := e.id(); id != d.refusedID {
		d.refusedID = id
		d.refusals = 0
	}
	if isRefused := !d.waitsForRollout(o) && o.isRefusal(); isRefused && len(batch) > 1 {
		d.splitUntil = batch[len(batch)-1].change.Number
	} else if isRefused {
		d.refusals++
	}
	if d.refusals == maxRefusals {
		d.log.Warn("a webhook skips an event", "id", d.refusedID, "repository", e.change.Repository, "tag", e.tag, "error", o.failure)
		c.Skipped, c.Unreported, c.LastLoss = c.Skipped+1, c.Unreported+1, time.Now().UTC()
		d.retryDelay = 0
		if o.mayBeRollout() {
			d.skipStatus = o.status
		}
		return 0, nil
	}
	d.retryDelay = backoff.Exponential{First: d.cfg.Timing.FirstRetryDelay, Max: maxRetryDelay}.Next(d.retryDelay)
	return max(d.retryDelay, min(o.retryAfter, maxRetryAfter)), nil
}

// waitsForRollout updates the cursor's RefusedSince with a failed request, and reports whether to retry it like
// an outage. The time is limited for the receiver and not for each event, so that a webhook whose receiver is
// gone does not fall ever further behind.
func (d *sender) waitsForRollout(o outcome) bool {
	c := &d.cursor
	if !o.mayBeRollout() || o.status == c.EventRefusal {
		c.RefusedSince = time.Time{}
		return false
	}
	if c.RefusedSince.IsZero() {
		c.RefusedSince = time.Now().UTC()
	}
	return time.Since(c.RefusedSince) < d.cfg.Timing.RolloutTimeout
}

func (d *sender) countMissed(n int64) {
	if c := &d.cursor; n > 0 {
		d.log.Warn("a webhook has missed changes that are not in the history", "changes", n)
		c.Missed, c.Unreported, c.LastLoss = c.Missed+n, c.Unreported+n, time.Now().UTC()
	}
}

// waitToRetry waits for pause, and commits the cursor with the failure meanwhile. For a webhook with a zone
// it commits repeatedly, so that the zone's other nodes know that the sender is alive.
func (d *sender) waitToRetry(ctx context.Context, pause time.Duration) error {
	for end := time.Now().Add(pause); time.Now().Before(end); {
		commit := d.commitIfDue
		if d.hook.Zone != "" && time.Since(d.committedAt) >= d.cfg.Timing.StallTimeout/3 {
			commit = d.commit
		}
		if err := commit(ctx); err != nil {
			return err
		}
		if !backoff.Sleep(ctx, min(time.Until(end), d.cfg.Timing.CommitInterval/10)) {
			return ctx.Err()
		}
	}
	return nil
}

// waitForEntry waits until the log entry at index is applied, or a commit is due.
func (d *sender) waitForEntry(ctx context.Context, index uint64) error {
	timeout := time.Minute // a replica that is fetched anew starts again at a lower index
	if d.hasNews() {
		timeout = d.cfg.Timing.CommitInterval - time.Since(d.committedAt)
	}
	limited, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	if err := d.cfg.Catalog.WaitApplied(limited, index); limited.Err() == nil {
		return err
	}
	return ctx.Err()
}

// acquireOrRenewLease returns nil if this sender may start a request now. The first call claims the cursor, so a
// node that cannot commit sends nothing.
func (d *sender) acquireOrRenewLease(ctx context.Context) (err error) {
	if d.committedAt.IsZero() {
		err = d.commit(ctx)
	} else {
		err = d.commitIfDue(ctx)
	}
	if err != nil {
		return err
	}
	if began := time.Now(); began.Sub(d.confirmedAt) >= d.cfg.Timing.LeaseTTL {
		if err := d.cfg.Catalog.Sync(ctx); err != nil {
			return err
		}
		if err := d.checkCursorUnchanged(); err != nil {
			return err
		}
		d.confirmedAt = began
	}
	return d.checkHookUnchanged()
}

// checkHookUnchanged returns errHookEdited if this node's replica has another revision of the webhook, or none.
func (d *sender) checkHookUnchanged() error {
	hooks, err := d.store.load()
	if h := findHook(hooks, d.hook.Name); err == nil && (h == nil || h.revision != d.hook.revision) {
		return errHookEdited
	}
	return err
}

// checkCursorUnchanged returns errCursorLost if the cursor's revision in this node's replica differs from the
// revision that the sender knows.
func (d *sender) checkCursorUnchanged() error {
	stored, err := d.cfg.Catalog.Cursor(cursorPrefix + d.hook.ID)
	if err == nil && stored.Revision != d.revision {
		return errCursorLost
	}
	return err
}

// hasNews reports whether the cursor differs enough from the committed one to be worth a log entry.
func (d *sender) hasNews() bool {
	c, old := d.cursor, d.committed
	return c.Delivered != old.Delivered || c.Failures != old.Failures || c.Missed != old.Missed || c.UnreadableSince != old.UnreadableSince ||
		c.Done >= old.Done+maxUncommittedChanges
}

// needsFinalCommit reports whether a stopping sender should commit its cursor. After an edit of the webhook,
// it should also commit progress over changes that produced no events, because a wider filter would otherwise
// send them, however old they are.
func (d *sender) needsFinalCommit() bool {
	hooks, _ := d.store.load() // an error counts as no edit
	h := findHook(hooks, d.hook.Name)
	isEdited := h != nil && h.ID == d.hook.ID && h.revision != d.hook.revision
	return d.hasNews() || (isEdited && d.cursor.Done > d.committed.Done)
}

func (d *sender) commitIfDue(ctx context.Context) error {
	if !d.hasNews() || time.Since(d.committedAt) < d.cfg.Timing.CommitInterval {
		return nil
	}
	return d.commit(ctx)
}

// commit replicates the cursor with this node as its owner. If another node owned it, commit returns only
// when that node's lease has expired.
func (d *sender) commit(ctx context.Context) error {
	formerOwner := d.committed.Owner
	began := time.Now()
	d.cursor.Owner = d.cfg.ID
	value, err := json.Marshal(d.cursor)
	if err != nil {
		return err
	}
	key := cursorPrefix + d.hook.ID
	if err := d.cfg.Catalog.SetCursor(ctx, key, value, d.revision); errors.Is(err, oci.ErrConflict) {
		return errCursorLost
	} else if err != nil {
		return err
	}
	stored, err := d.cfg.Catalog.Cursor(key)
	if err != nil {
		return err
	}
	if !bytes.Equal(stored.Value, value) {
		return errCursorLost
	}
	d.committed = d.cursor
	d.revision = stored.Revision
	d.committedAt = time.Now()
	d.confirmedAt = began
	if formerOwner != "" && formerOwner != d.cfg.ID && !backoff.Sleep(ctx, d.cfg.Timing.LeaseTTL) {
		return ctx.Err()
	}
	return nil
}
