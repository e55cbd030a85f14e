package admin

import "time"

// The kinds of events that a Webhook can ask for.
const (
	EventTagged   = "tagged"   // a tag was created or moved
	EventUntagged = "untagged" // a tag was deleted, and its image kept
	EventDeleted  = "deleted"  // an image was deleted with its tags
)

// The formats of a Webhook's requests.
const (
	FormatCloudEvents  = "cloudevents"  // CloudEvents 1.0 in structured or batched mode
	FormatDistribution = "distribution" // the notification envelope of CNCF distribution
)

// ContentTypeJSON is the Webhook.ContentType for receivers that parse only plain JSON.
const ContentTypeJSON = "application/json"

// Webhook is a receiver that gets an HTTP request for each matching change of a tag. It is the request
// of POST /flotilla/v1/webhooks.
type Webhook struct {
	Name string `json:"name" yaml:"name"`
	// URL may contain a token, so responses have "/***" in place of its credentials, path and query. A
	// request with that form of the URL, or without one, keeps the stored URL.
	URL string `json:"url,omitempty" yaml:"url,omitempty"`
	// Secret is the key of the HMAC-SHA256 in X-Signature. Responses never contain it. A request
	// without it keeps the stored secret, and is refused if the URL names another server.
	Secret string `json:"secret,omitempty" yaml:"secret,omitempty"`
	// SecretHeader names a header that carries the secret itself, for receivers that check no signature.
	SecretHeader string `json:"secretHeader,omitempty" yaml:"secretHeader,omitempty"`
	// CA holds certificates in PEM to trust in addition to the system's.
	CA string `json:"ca,omitempty" yaml:"ca,omitempty"`

	Repositories []string `json:"repositories,omitempty" yaml:"repositories,omitempty,flow"` // patterns; the default is all
	Tags         []string `json:"tags,omitempty" yaml:"tags,omitempty,flow"`                 // patterns; the default is all but attachments
	Events       []string `json:"events,omitempty" yaml:"events,omitempty,flow"`             // the default is EventTagged

	Format   string `json:"format,omitempty" yaml:"format,omitempty"`     // the default is FormatCloudEvents
	Registry string `json:"registry,omitempty" yaml:"registry,omitempty"` // host by which events name this registry
	Zone     string `json:"zone,omitempty" yaml:"zone,omitempty"`         // the sending zone; the default is the leader's

	// Batch is the most events in one request; the default is 1. Above that, CloudEvents are sent in
	// batched mode, which the receiver must support.
	Batch int `json:"batch,omitempty" yaml:"batch,omitempty"`
	// ContentType is ContentTypeJSON, or empty for the media type of Format. The body is the same.
	ContentType string `json:"contentType,omitempty" yaml:"contentType,omitempty"`
	// SkipCopies leaves out the events of old tags that are restored, put back, or copied by the first run of a sync.
	SkipCopies bool `json:"skipCopies,omitempty" yaml:"skipCopies,omitempty"`
}

// WebhookList is the response of GET /flotilla/v1/webhooks.
type WebhookList struct {
	Webhooks []Webhook `json:"webhooks"`
}

// WebhookChange is the response to adding or removing a webhook.
type WebhookChange struct {
	Everywhere bool     `json:"everywhere"` // every live node has applied the change
	Warnings   []string `json:"warnings,omitempty"`
}

// WebhookTest is the response of POST /flotilla/v1/webhooks/test.
type WebhookTest struct {
	Node      string `json:"node"`              // name of the node that sent the test event
	Delivered bool   `json:"delivered"`         // the receiver answered 2xx
	Status    int    `json:"status,omitempty"`  // HTTP status of the answer, if there was one
	Error     string `json:"error,omitempty"`   // why the event was not delivered
	Resumed   bool   `json:"resumed,omitempty"` // the webhook was disabled or failing, and continues now
}

// WebhookReplay is the request of POST /flotilla/v1/webhooks/replay. It has either Since or From.
type WebhookReplay struct {
	Since  time.Time `json:"since,omitzero"`   // time of the first change to send again
	From   uint64    `json:"from,omitempty"`   // its number in the history, which is "sequence" in an event
	DryRun bool      `json:"dryRun,omitempty"` // only count the events
}

// WebhookReplayed is the response of POST /flotilla/v1/webhooks/replay.
type WebhookReplayed struct {
	Events     int       `json:"events"`          // from the first one to the end of the history
	From       uint64    `json:"from,omitempty"`  // sequence number of the first event
	Oldest     time.Time `json:"oldest,omitzero"` // time of the first event
	Everywhere bool      `json:"everywhere"`      // every live node has applied the change
	Warnings   []string  `json:"warnings,omitempty"`
}

// The values of WebhookStatus.State.
const (
	WebhookCurrent  = "current"  // no event is pending
	WebhookSending  = "sending"  // events are pending, and the last request succeeded
	WebhookFailing  = "failing"  // the last request failed
	WebhookStalled  = "stalled"  // no node sends the events
	WebhookDisabled = "disabled" // the receiver answered 410
)

// MaxPendingEvents is the number at which WebhookStatus.Pending stops counting.
const MaxPendingEvents = 1000

// WebhooksStatus is the response of GET /flotilla/v1/webhooks/status.
type WebhooksStatus struct {
	Webhooks []WebhookStatus `json:"webhooks"`
	// Degraded reports that the leader was unreachable, so the status may be stale.
	Degraded bool `json:"degraded,omitempty"`
}

// WebhookStatus is the progress of a webhook, as its sender last stored it. That is at most ten seconds
// behind the requests.
type WebhookStatus struct {
	Webhook
	Signed  bool   `json:"signed"` // the webhook has a secret
	State   string `json:"state"`
	Problem string `json:"problem,omitempty"` // what an operator must look into
	Node    string `json:"node,omitempty"`    // name of the node that sends; empty if there is none

	Pending       int       `json:"pending"` // at most MaxPendingEvents
	OldestPending time.Time `json:"oldestPending,omitzero"`
	LastDelivered time.Time `json:"lastDelivered,omitzero"`
	FailingSince  time.Time `json:"failingSince,omitzero"`

	// The totals since the webhook was added.
	Delivered int64 `json:"delivered"`
	Failures  int64 `json:"failures"` // requests without a 2xx answer
	Skipped   int64 `json:"skipped"`  // events that the receiver kept refusing
	Missed    int64 `json:"missed"`   // changes that left the history before they were read
}
