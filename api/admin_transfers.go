package api

import (
	"cmp"
	"io"
	"net/http"
	"strconv"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/internal/outcome"
	"github.com/flotilla-registry/flotilla/api/internal/transfer"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

// These are the values of transfer.Kind.Max. Those for bundles equal what a node runs at once, so that a client which has
// vanished keeps no other out.
const (
	maxResumableImports  = 1
	maxResumableArchives = 4 // each of backups, restores and exports
	maxResumableBlobs    = 224
)

// The kinds of requests that can be resumed.
var (
	backupTransfers  = transfer.Kind{Name: "backup", Max: maxResumableArchives}
	exportTransfers  = transfer.Kind{Name: "export", Max: maxResumableArchives}
	restoreTransfers = transfer.Kind{Name: "restore", Max: maxResumableArchives, IsUpload: true}
	importTransfers  = transfer.Kind{Name: "import", Max: maxResumableImports, IsUpload: true}

	pushedBlobTransfers   = transfer.Kind{Name: "pushed blob", Max: maxResumableBlobs, IsUpload: true, IsPerAccount: true}
	restoredBlobTransfers = transfer.Kind{Name: "restored blob", Max: maxResumableBlobs, IsUpload: true, IsPerAccount: true}
)

var errTransferUnknown = oci.ErrNotFound.Because("this node has no such transfer: it has ended, or runs at another node")

// allowResume lets the requests of h outlast a stalled client and a broken connection, if they ask for that. It must
// run after the access check.
func (s *server) allowResume(kind transfer.Kind, h handler) handler {
	return func(w http.ResponseWriter, r *http.Request) error {
		if oci.IsDryRun(r.Context()) {
			return h(w, r)
		}
		state := requestStateFrom(r)
		t := s.transfers.Begin(r, kind, state.accountName)
		if t == nil {
			return h(w, r)
		}
		return t.Serve(newTransferConnection(w, r), func(w http.ResponseWriter, r *http.Request) error {
			r.Body = awaitedBody{r.Body, &state.attempt}
			return h(w, r)
		})
	}
}

// newTransferConnection gives r the idle timeout of a transfer.
func newTransferConnection(w http.ResponseWriter, r *http.Request) *transfer.Connection {
	c := &transfer.Connection{Writer: w, Request: r, Abort: func() {}}
	if deadlines, ok := w.(*deadlineWriter); ok {
		deadlines.idleTimeout = transfer.Timeout
		deadlines.body.idleTimeout = transfer.Timeout
		c.Abort = func() {
			deadlines.abort()
			deadlines.body.abort()
		}
	}
	return c
}

// awaitedBody keeps the wait for a client's next connection from counting as a push that hangs.
type awaitedBody struct {
	io.ReadCloser
	attempt *outcome.Attempt
}

func (b awaitedBody) Read(p []byte) (int, error) {
	b.attempt.BeginClientWait()
	defer b.attempt.EndClientWait()
	return b.ReadCloser.Read(p)
}

// requireOwnTransfer passes h the transfer that the request names, if the same account has begun it.
func (s *server) requireOwnTransfer(h func(http.ResponseWriter, *http.Request, *transfer.Transfer) error) handler {
	return s.requireAccount(func(w http.ResponseWriter, r *http.Request) error {
		t := s.transfers.Find(r)
		if t == nil || (!s.Auth.IsOpenTo(r) && t.Account != requestStateFrom(r).accountName) {
			return errTransferUnknown
		}
		return h(w, r, t)
	})
}

// getTransfer handles GET /flotilla/v1/transfer.
func getTransfer(w http.ResponseWriter, _ *http.Request, t *transfer.Transfer) error {
	return writeJSON(w, http.StatusOK, admin.ResumePoint{Sent: t.Received()})
}

// resumeTransfer handles POST /flotilla/v1/transfer?sent=&received=.
func resumeTransfer(w http.ResponseWriter, r *http.Request, t *transfer.Transfer) error {
	sent, sentErr := strconv.ParseInt(r.URL.Query().Get("sent"), 10, 64)
	received, receivedErr := strconv.ParseInt(r.URL.Query().Get("received"), 10, 64)
	if err := cmp.Or(sentErr, receivedErr); err != nil {
		return oci.ErrUnsupported.Because("sent and received must be numbers of bytes").Wrap(err)
	}

	c := newTransferConnection(w, r)
	c.BodyOffset = sent
	c.ResponseOffset = received
	return t.Resume(c)
}

// cancelTransfer handles DELETE /flotilla/v1/transfer.
func cancelTransfer(w http.ResponseWriter, _ *http.Request, t *transfer.Transfer) error {
	t.Cancel()
	return writeJSON(w, http.StatusOK, struct{}{})
}
