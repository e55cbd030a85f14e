package census

import (
	"context"
	"encoding/json"
	"net/http"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/backoff"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

// Path is the peer route that returns a member's Report.
const Path = "/node/census"

const (
	// reportTimeout is how long a member may take to bring its counts up to date. It then reports
	// what it has.
	reportTimeout = 2 * time.Second
	// callTimeout limits a request to Path.
	callTimeout = reportTimeout + time.Second
	// maxRequestSize is enough for maxDamaged SHA-512 digests.
	maxRequestSize = 1000 + maxDamaged*140
)

// reportRequest is the body of a request to Path.
type reportRequest struct {
	Index   uint64          `json:"index,omitempty"`   // the log entry up to which the report must cover pushes
	Damaged []digest.Digest `json:"damaged,omitempty"` // blobs whose copies the sender has discarded; it wants no report
}

// Report holds the counts of the blobs whose reporter is one node.
type Report struct {
	Counts
	// View identifies the view of the members under which Counts is complete. It is "" if Counts
	// may be incomplete.
	View    string `json:"view,omitempty"`
	Applied uint64 `json:"applied"` // the node's applied index when the request arrived
}

// Current returns this node's counts without waiting. They include a push about a second after it.
func (c *Census) Current() Report {
	c.mu.Lock()
	defer c.mu.Unlock()
	return Report{Counts: c.ledger.counts(), View: c.view}
}

// awaitReport returns this node's counts once they cover the log up to index, or after reportTimeout.
func (c *Census) awaitReport(ctx context.Context, index uint64) Report {
	ctx, cancel := context.WithTimeout(ctx, reportTimeout)
	defer cancel()
	applied := c.cfg.Catalog.Applied()
	self, _ := c.cfg.Members.Ring().Node(c.cfg.ID)
	isCurrent := self.Weight > 0 && c.cfg.IsReady() && c.cfg.Catalog.WaitApplied(ctx, index) == nil && c.awaitChecks(ctx)
	r := c.Current()
	r.Applied = applied
	if !isCurrent {
		r.View = ""
	}
	return r
}

// awaitChecks waits until the worker has checked everything that was queued before the call, and the
// ledger is complete. It reports false if ctx ends first.
func (c *Census) awaitChecks(ctx context.Context) bool {
	c.mu.Lock()
	c.requested++
	request := c.requested
	c.mu.Unlock()
	backoff.Wake(c.wake)
	for {
		c.mu.Lock()
		isDone := c.served >= request && c.view != ""
		stepped := c.stepped
		c.mu.Unlock()
		if isDone {
			return true
		}
		select {
		case <-stepped:
		case <-ctx.Done():
			return false
		}
	}
}

// Handler serves Path to other members. writeError sends an error in the peer protocol.
func (c *Census) Handler(writeError func(http.ResponseWriter, error)) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		var req reportRequest
		if err := json.NewDecoder(http.MaxBytesReader(w, r.Body, maxRequestSize)).Decode(&req); err != nil {
			writeError(w, oci.ErrUnsupported.Because("the request for a census is unreadable").Wrap(err))
			return
		}
		if len(req.Damaged) > 0 {
			c.OnBlobs(req.Damaged)
			return
		}
		_ = json.NewEncoder(w).Encode(c.awaitReport(r.Context(), req.Index)) // a write error means that the peer has gone
	}
}
