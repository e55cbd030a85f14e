package api

import (
	"cmp"
	"context"
	"encoding/json"
	"log/slog"
	"net/http"
	"strings"
	"sync"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/auth"
	"github.com/flotilla-registry/flotilla/api/internal/audit"
	"github.com/flotilla-registry/flotilla/api/openapi"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
)

// The catalog describes every write of settings to the Auditor of its context, and commits the resulting entry in the
// same log entry. So no handler records what it changes, and no change can be committed without its entry.

// auditAppendTimeout limits the wait for an entry that has no change to be committed with. A backup must also
// work without a quorum.
const auditAppendTimeout = 10 * time.Second

// committedDiff collects what one request or one applied file has changed, for its line in the audit log.
type committedDiff struct {
	mu      sync.Mutex
	changes []admin.AuditChange
	omitted int
}

// describe returns the result of a metadata.Auditor. It calls newEntry only if edits are more than bookkeeping.
func (d *committedDiff) describe(edits []metadata.Edit, newEntry func() trailEntry) (entry metadata.AuditEntry, onCommit func()) {
	changes, omitted := audit.Diff(edits)
	if len(changes)+omitted == 0 {
		return entry, nil
	}
	e := newEntry()
	e.details.Diff = changes
	e.details.DiffOmitted = omitted
	return e.encode(), func() {
		d.mu.Lock()
		defer d.mu.Unlock()
		d.changes, d.omitted = append(d.changes, changes...), d.omitted+omitted
	}
}

// logAttrs returns the fields of the audit log that hold the diff. d may be nil.
func (d *committedDiff) logAttrs() (attrs []slog.Attr) {
	if d == nil {
		return nil
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	if len(d.changes) > 0 {
		attrs = append(attrs, slog.Any("diff", d.changes))
	}
	if d.omitted > 0 {
		attrs = append(attrs, slog.Int("diffOmitted", d.omitted))
	}
	return attrs
}

// trailEntry is an entry of the audit trail before it is stored.
type trailEntry struct {
	account, operation string
	byAdmin            bool
	details            admin.AuditDetails
}

func (e trailEntry) encode() metadata.AuditEntry {
	details, _ := json.Marshal(e.details) // texts and numbers always encode
	return metadata.AuditEntry{Account: e.account, Operation: e.operation, ByAdmin: e.byAdmin, Details: details}
}

func (s *server) newTrailEntry(r *http.Request, op openapi.Operation) trailEntry {
	state := requestStateFrom(r)
	_, workload, _ := state.principal.Workload()
	return trailEntry{
		account: state.accountName, operation: op.ID, byAdmin: state.isOperator || s.Auth.Allow(state.principal, "", auth.Admin) == nil,
		details: admin.AuditDetails{
			Node: s.Node, Remote: r.RemoteAddr, Request: oci.RequestID(r.Context()), Workload: truncateForLog(workload),
			Subject: truncateForLog(state.subject), Parameters: listParameters(r, op),
		},
	}
}

// withAuditor returns r with a context whose changes of settings enter the audit trail. Pulls, pushes, and the requests of
// sites and machines get none: what they store is bookkeeping, and would displace everything else.
func (s *server) withAuditor(r *http.Request, routeName string) *http.Request {
	isSSOLogin := r.URL.Path == auth.SSOCallbackPath
	if !isSSOLogin && (methodOrGet(r) == http.MethodGet || strings.HasPrefix(r.URL.Path, "/v2")) {
		return r
	}
	diff := new(committedDiff)
	requestStateFrom(r).diff = diff
	return r.WithContext(metadata.WithAuditor(r.Context(), func(actor string, edits []metadata.Edit) (metadata.AuditEntry, func()) {
		op := s.findOperation(r, routeName) // only now, because a form is named in the body
		if isSSOLogin {
			edits = s.reduceToSSORights(edits)
		} else if !op.IsManagement {
			edits = nil
		}
		return diff.describe(edits, func() trailEntry {
			e := s.newTrailEntry(r, op)
			if isSSOLogin { // the request has no account until this commit
				e.account = actor
			}
			return e
		})
	}))
}

// reduceToSSORights keeps of the edits of a login only the identities and rights of accounts, because every login also
// renews its account. It adds the field admin, which is not stored but follows from the groups.
func (s *server) reduceToSSORights(edits []metadata.Edit) (reduced []metadata.Edit) {
	reduce := func(stored []byte) []byte {
		var account struct {
			Kind   string          `json:"kind"`
			Admin  bool            `json:"admin"`
			Groups []string        `json:"groups,omitempty"`
			SSO    json.RawMessage `json:"sso,omitempty"`
		}
		if json.Unmarshal(stored, &account) != nil {
			return stored
		}
		account.Admin = s.Auth.HasAdminGroup(account.Groups)
		encoded, _ := json.Marshal(account) // cannot fail for what was just decoded
		return encoded
	}
	for _, e := range edits {
		if strings.HasPrefix(e.Key, audit.AccountPrefix) {
			reduced = append(reduced, metadata.Edit{Key: e.Key, Before: reduce(e.Before), After: reduce(e.After)})
		}
	}
	return reduced
}

// appendToAuditTrail records an operation of isKeptWithoutDiff that was answered with status. It runs before the response
// ends, and also if the client has left, because that client may have most of a backup.
func (s *server) appendToAuditTrail(r *http.Request, routeName string, status int, failure error) {
	state := requestStateFrom(r)
	hasSucceeded := status/100 == 2
	switch {
	case state.startedSubject != "" && !hasSucceeded:
		s.appendOperation(r, routeName, "it did not finish")
	case state.startedSubject != "", state.diff == nil, !hasSucceeded:
	case failure != nil:
		s.appendOperation(r, routeName, "the response was interrupted")
	default:
		s.appendOperation(r, routeName, "")
	}
}

// withStartRecorder returns a context for an operation that calls oci.RecordStart. The operation gets a second entry only
// if it then fails.
func (s *server) withStartRecorder(ctx context.Context, r *http.Request, routeName string) context.Context {
	return oci.WithStartRecorder(ctx, func(subject string) {
		requestStateFrom(r).startedSubject = truncateForLog(subject)
		s.appendOperation(r, routeName, "")
	})
}

// appendOperation commits an entry without a diff, if the trail keeps the operation of r. failure is "" for a success.
func (s *server) appendOperation(r *http.Request, routeName, failure string) {
	op := s.findOperation(r, routeName)
	if !isKeptWithoutDiff(op) || oci.IsDryRun(r.Context()) {
		return
	}

	e := s.newTrailEntry(r, op)
	e.byAdmin = true // only they get here, and a restore may have replaced the account
	e.details.Subject = cmp.Or(requestStateFrom(r).startedSubject, e.details.Subject)
	e.details.Error = failure
	ctx, cancel := context.WithTimeout(context.WithoutCancel(r.Context()), auditAppendTimeout)
	defer cancel()
	if err := s.Catalog.AppendAuditEntry(ctx, e.encode()); err != nil {
		s.Log.Warn("could not add an operation to the audit trail", "operation", op.ID, "account", e.account, "remote", r.RemoteAddr, "request", e.details.Request, "error", err)
	}
}

// AuditAppliedFile returns the context in which a node applies the file of --apply, so that the changes enter the audit trail.
// Call writeLog after the commit, with the changes as text. log may be nil.
func AuditAppliedFile(ctx context.Context, log *slog.Logger, node, path string) (_ context.Context, writeLog func(changes string)) {
	diff := new(committedDiff)
	audited := metadata.WithAuditor(ctx, func(_ string, edits []metadata.Edit) (metadata.AuditEntry, func()) {
		return diff.describe(edits, func() trailEntry {
			details := admin.AuditDetails{Node: node, Parameters: map[string]string{"file": path}}
			return trailEntry{account: auth.OperatorName, operation: applyFileOperation, byAdmin: true, details: details}
		})
	})
	return audited, func(changes string) {
		if diffAttrs := diff.logAttrs(); log != nil && (changes != "" || diffAttrs != nil) {
			log.LogAttrs(ctx, slog.LevelInfo, "audit", append([]slog.Attr{
				slog.String("account", auth.OperatorName), slog.String("action", auth.Admin.String()), slog.String("file", path),
				slog.String("changes", truncateForLog(changes)), slog.String("operation", applyFileOperation),
			}, diffAttrs...)...)
		}
	}
}
