package webhook

import (
	"context"
	"fmt"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/node/internal/cached"
	"github.com/flotilla-registry/flotilla/node/internal/upstreams"
)

const (
	statusSyncTimeout = 3 * time.Second
	statusTTL         = time.Second     // of RecentStatus, because counting pending events reads the history
	warningDelay      = time.Minute     // how long a webhook may fail before the mesh's status warns
	lateAfter         = 5 * time.Minute // age at which a pending event is a problem without any failure
	lossTTL           = time.Hour       // how long a skipped or missed event stays a problem
)

// Status implements api.Webhooks. It reads only replicated data, so every node gives the same answer,
// also while the sender is unreachable.
func (s *Service) Status(ctx context.Context) (admin.WebhooksStatus, error) {
	limited, cancel := context.WithTimeout(ctx, statusSyncTimeout)
	defer cancel()
	isDegraded := s.cfg.Catalog.Sync(limited) != nil
	statuses, err := s.localStatus(ctx)
	return admin.WebhooksStatus{Webhooks: statuses, Degraded: isDegraded}, err
}

func (s *Service) localStatus(ctx context.Context) ([]admin.WebhookStatus, error) {
	statuses := []admin.WebhookStatus{}
	hooks, err := s.store.load()
	if err != nil || len(hooks) == 0 {
		return statuses, err
	}
	view := s.viewMesh()
	for _, h := range hooks {
		c, _, err := s.store.loadCursor(h)
		if err != nil {
			return nil, err
		}
		pending, first, err := s.store.countPending(ctx, h, c, admin.MaxPendingEvents)
		if err != nil {
			return nil, err
		}
		status := admin.WebhookStatus{
			Webhook: h.Webhook, Signed: h.SealedSecret != nil, Node: view.nameOf(view.chooseSender(h, c)),
			Pending: pending, OldestPending: first.change.Time.UTC(), LastDelivered: c.LastDelivered, FailingSince: c.FailingSince,
			Delivered: c.Delivered, Failures: c.Failures, Skipped: c.Skipped, Missed: c.Missed,
		}
		status.State, status.Problem = s.assess(h, c, status)
		statuses = append(statuses, status)
	}
	return statuses, nil
}

// assess returns the State and the Problem of a status whose other fields are set.
func (s *Service) assess(h *hook, c cursor, status admin.WebhookStatus) (state, problem string) {
	_, _, err := s.store.unseal(h)
	switch {
	case err != nil:
		return admin.WebhookStalled, err.Error()
	case c.IsDisabled:
		return admin.WebhookDisabled, "the receiver answered 410 Gone: remove the webhook, or resume it with flotilla webhook test " + h.Name
	case status.Node == "":
		return admin.WebhookStalled, describeNoSender(h)
	case c.Error != "" && status.Pending == 0:
		return admin.WebhookFailing, "the last event was not delivered: " + c.Error
	case c.Error != "":
		return admin.WebhookFailing, c.Error
	}
	state = admin.WebhookCurrent
	if status.Pending > 0 {
		state = admin.WebhookSending
	}
	switch age := time.Since(status.OldestPending); {
	case status.Pending > 0 && age >= lateAfter:
		if time.Since(c.LastDelivered) >= lateAfter {
			state = admin.WebhookStalled
		}
		problem = fmt.Sprintf("the oldest pending event is %s old", age.Round(time.Minute))
	case time.Since(c.LastLoss) < lossTTL:
		problem = fmt.Sprintf("events were lost in the last hour; in all, %d skipped and up to %d missed; flotilla webhook replay sends skipped ones again", c.Skipped, c.Missed)
	}
	return state, problem
}

func describeNoSender(h *hook) string {
	if h.Zone == "" {
		return "events wait until the mesh has a leader"
	}
	return fmt.Sprintf("events wait until a node of zone %s is reachable", h.Zone)
}

// RecentStatus returns the status from this node's replica, at most a second old, or nil if that cannot be
// read. Callers must not modify the result.
func (s *Service) RecentStatus(ctx context.Context) []admin.WebhookStatus {
	ctx = context.WithoutCancel(ctx) // other callers share the result; so Get cannot fail either
	statuses, _ := s.recent.Get(ctx, 0, func() (e cached.Entry[[]admin.WebhookStatus], _ error) {
		e.Value, _ = s.localStatus(ctx)
		e.Expiry = time.Now().Add(statusTTL)
		return e, nil
	})
	return statuses
}

// Warnings returns a line for each webhook with a problem. A receiver may fail for a minute without one,
// as during its restart.
func (s *Service) Warnings(ctx context.Context) (lines []string) {
	for _, status := range s.RecentStatus(ctx) {
		isBrief := status.State == admin.WebhookFailing && status.Pending > 0 && time.Since(status.FailingSince) < warningDelay
		if status.Problem != "" && !isBrief {
			lines = append(lines, fmt.Sprintf("webhook %s: %s", status.Name, status.Problem))
		}
	}
	hooks, _ := s.store.load() // without them, there is no pattern to warn of
	var patterns []string
	for _, h := range hooks {
		patterns = append(patterns, h.Repositories...)
	}
	return append(lines, upstreams.DescribeUnresolved(s.cfg.Settings, patterns, "webhooks", "flotilla get --all")...)
}
