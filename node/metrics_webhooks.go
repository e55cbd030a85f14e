package node

import (
	"context"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/flotilla-registry/flotilla/api/admin"
)

// collectWebhookMetrics exports the progress of the webhooks. It is replicated, so every node reports all of them.
func (n *Node) collectWebhookMetrics(out scrape) {
	statuses := n.webhooks.RecentStatus(context.Background())
	if out.isRedacted && len(statuses) > 0 {
		statuses = []admin.WebhookStatus{summarizeWebhooks(statuses)}
	}
	for _, s := range statuses {
		emit := func(name string, kind prometheus.ValueType, v float64, help string) {
			desc := prometheus.NewDesc("flotilla_webhook_"+name, help+" Every node reports all webhooks.", []string{"webhook"}, nil)
			out.ch <- prometheus.MustNewConstMetric(desc, kind, v, s.Name)
		}
		var age, isDisabled float64
		if !s.OldestPending.IsZero() {
			age = max(time.Since(s.OldestPending), 0).Seconds()
		}
		if s.State == admin.WebhookDisabled {
			isDisabled = 1
		}
		emit("delivered_events_total", prometheus.CounterValue, float64(s.Delivered), "Events that a webhook's receiver has accepted.")
		emit("failed_requests_total", prometheus.CounterValue, float64(s.Failures), "Requests of a webhook that got no 2xx answer.")
		emit("skipped_events_total", prometheus.CounterValue, float64(s.Skipped), "Events that were given up because a webhook's receiver refused them three times.")
		emit("missed_events_total", prometheus.CounterValue, float64(s.Missed), "Changes that left the history before a webhook had read them.")
		emit("pending_events", prometheus.GaugeValue, float64(s.Pending), "Events that a webhook has yet to deliver, counted up to 1,000.")
		emit("oldest_pending_seconds", prometheus.GaugeValue, age, "Age of the oldest event that a webhook has yet to deliver, or 0.")
		emit("disabled", prometheus.GaugeValue, isDisabled, "1 if a webhook is disabled because its receiver answered 410.")
	}
}

// summarizeWebhooks returns totals and the oldest pending event, so that an alert on the summary fires
// whenever it would fire for one of the webhooks.
func summarizeWebhooks(statuses []admin.WebhookStatus) admin.WebhookStatus {
	sum := admin.WebhookStatus{Webhook: admin.Webhook{Name: redactedSyncName}}
	for _, s := range statuses {
		sum.Delivered += s.Delivered
		sum.Failures += s.Failures
		sum.Skipped += s.Skipped
		sum.Missed += s.Missed
		sum.Pending += s.Pending
		if s.State == admin.WebhookDisabled {
			sum.State = s.State
		}
		if !s.OldestPending.IsZero() && (sum.OldestPending.IsZero() || s.OldestPending.Before(sum.OldestPending)) {
			sum.OldestPending = s.OldestPending
		}
	}
	return sum
}
