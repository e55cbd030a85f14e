package api

import (
	"cmp"
	"context"
	"errors"
	"net/http"
	"strings"
	"time"

	"github.com/gorilla/mux"
	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/internal/outcome"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/progress"
)

// defaultOutcomeWindow lets a failure outlast the earlier successes well within a minute.
const defaultOutcomeWindow = 30 * time.Second

// Outcomes knows how the recent pushes and pulls of a node's clients have ended.
type Outcomes struct{ recorder *outcome.Recorder }

// NewOutcomes returns an empty record, in which outcomes are recent during window; zero means 30 seconds.
// isArriving reports whether the transfer of a blob to this node makes progress, so that a wait for it is no hang.
func NewOutcomes(window time.Duration, isArriving func(digest.Digest) bool) *Outcomes {
	return &Outcomes{outcome.NewRecorder(cmp.Or(window, defaultOutcomeWindow), func(d string) bool { return isArriving(digest.Digest(d)) })}
}

// ExplainFailingPushes returns the last error if most recent pushes fail or hang on the server's side, and
// otherwise "". The text names no repository, account or digest.
func (o *Outcomes) ExplainFailingPushes() string { return o.recorder.ExplainFailingPushes() }

// ExplainFailingPulls is ExplainFailingPushes for pulls.
func (o *Outcomes) ExplainFailingPulls() string { return o.recorder.ExplainFailingPulls() }

// nameFailingRequests returns "pulls", "pushes" or both if most of them fail, and otherwise "".
func (o *Outcomes) nameFailingRequests() string {
	var names []string
	if o.ExplainFailingPulls() != "" {
		names = append(names, "pulls")
	}
	if o.ExplainFailingPushes() != "" {
		names = append(names, "pushes")
	}
	return strings.Join(names, " and ")
}

// beginAttempt tracks r in a if it belongs to a push or pull. It returns the context for the handler.
func (s *server) beginAttempt(ctx context.Context, a *outcome.Attempt, r *http.Request, route string, start time.Time) context.Context {
	request, isTracked := s.classifyRequest(r, route)
	if !isTracked {
		return ctx
	}
	s.Outcomes.recorder.Begin(a, request, start)
	if r.Method == http.MethodHead || request.Step == outcome.PullManifest { // these wait for no transfer
		return ctx
	}
	return progress.WithObserver(ctx, a)
}

// classifyRequest returns the step of a push or pull to which r belongs, if any.
func (s *server) classifyRequest(r *http.Request, route string) (request outcome.Request, isTracked bool) {
	vars := mux.Vars(r)
	request.Repository = vars["name"]
	switch route {
	case "manifest":
		request.Reference = vars["reference"]
		request.Step = outcome.PullManifest
		if r.Method == http.MethodPut {
			request.Step = outcome.PushManifest
		}
	case "blob":
		request.Reference = vars["digest"]
		request.Step = outcome.PullBlob
		request.IsAuxiliary = r.Method == http.MethodHead
		if request.IsAuxiliary && !strings.Contains(r.URL.RawQuery, "ns=") && !s.isMirrored(request.Repository) {
			request.Step = outcome.PushBlob // the client asks whether it must upload the blob
		}
	case "upload", "uploads":
		query := r.URL.Query()
		request.Reference = query.Get("digest")
		request.Step = outcome.PushBlob
		request.IsAuxiliary = request.Reference == "" || query.Has("mount") || (r.Method != http.MethodPut && r.Method != http.MethodPost)
	case "base", "token":
		request.Step = outcome.PullManifest
		request.IsAuxiliary = true
		if strings.Contains(r.URL.RawQuery, "push") { // in the scope of the token
			request.Step = outcome.PushBlob
		}
	default:
		return request, false
	}
	return request, r.Method != http.MethodDelete && r.Method != http.MethodOptions
}

// recordOutcome tells the attempt of r how the request has ended at the time end. err is the error of the handler or of
// the response's body, and silence that of the attempt when the handler returned.
func recordOutcome(w *deadlineWriter, r *http.Request, err error, silence time.Duration, end time.Time) {
	switch {
	case err == nil && w.status < http.StatusBadRequest:
		w.attempt.Succeed(end)
	case r.Context().Err() != nil || w.hasWriteFailed || w.body.hasFailed.Load():
		w.attempt.Abandon(silence)
	case w.status >= http.StatusInternalServerError && !isClientThrottled(err):
		w.attempt.Fail(describeFailure(r, toClientError(err).Message, err), silence)
	case w.status < http.StatusBadRequest:
		message := "a response was interrupted"
		if known, ok := errors.AsType[*oci.Error](err); ok {
			message += ": " + known.Message
		}
		w.attempt.Fail(describeFailure(r, message, err), silence)
	}
}

// isClientThrottled reports whether err is a 503 that stands for a limit on what clients send.
func isClientThrottled(err error) bool {
	return toClientError(err).Unwrap() == error(oci.ErrTooManyRequests)
}

func describeFailure(r *http.Request, message string, err error) string {
	vars := mux.Vars(r)
	if host, _, isNested := strings.Cut(vars["name"], "/"); isNested && strings.Contains(host, ".") {
		message = strings.ReplaceAll(message, host, "the upstream")
	}
	return outcome.DescribeError(message, err, vars["name"], vars["reference"], requestStateFrom(r).accountName)
}
