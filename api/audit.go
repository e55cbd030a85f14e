package api

import (
	"context"
	"log/slog"
	"net/http"
	"strings"

	"github.com/gorilla/mux"
	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/auth"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

// writeAuditLog logs each write request, each export, and each request that was refused because of its sender.
// With AuditPulls it also logs all reads except probes. A 401 for a request without credentials only
// asks the client to log in, and is not logged.
//
// The entry omits headers, the body and undeclared parameters, which may contain secrets. For a refusal it
// includes the claimed account name and the reason from err.
func (s *server) writeAuditLog(r *http.Request, id string, state *requestState, served Served, err error) {
	if s.Audit == nil || state.action == "" || (served.Status == http.StatusUnauthorized && !auth.ShowsCredentials(r)) {
		return
	}
	isRead := (r.Method == http.MethodGet || r.Method == http.MethodHead) && !state.isWrite
	isRefused := served.Status == http.StatusUnauthorized || served.Status == http.StatusForbidden ||
		served.Status == http.StatusTooManyRequests
	isRoutineRead := isRead && !isRefused && !s.AuditPulls
	if isRoutineRead && strings.HasPrefix(r.URL.Path, "/v2") { // pulls must not pay for finding the operation
		return
	}
	op := s.findOperation(r, served.Route)
	isPeriodic := formatRoute(r) == machineReportRoute || isSaverPoll(r)
	if (isRoutineRead && !isExport(op)) || (!isRefused && isPeriodic) {
		return
	}
	attrs := []slog.Attr{
		slog.String("account", state.accountName), slog.String("remote", r.RemoteAddr),
		slog.String("action", state.action), slog.String("route", served.Route), slog.String("method", r.Method),
		slog.String("operation", op.ID),
	}
	if params := listParameters(r, op); len(params) > 0 {
		attrs = append(attrs, slog.Any("parameters", params))
	}
	if state.proxy != "" {
		attrs = append(attrs, slog.String("proxy", state.proxy))
	}
	if issuer, subject, ok := state.principal.Workload(); ok {
		attrs = append(attrs, slog.String("issuer", issuer), slog.String("workload", subject))
	}
	vars := mux.Vars(r)
	for _, field := range []struct{ variable, key string }{
		{"name", "repository"}, {"reference", "reference"}, {"digest", "reference"}, {"id", "upload"},
		{"member", "member"}, {"account", "subject"},
	} {
		if value := vars[field.variable]; value != "" {
			attrs = append(attrs, slog.String(field.key, truncateForLog(value)))
		}
	}
	if state.subject != "" {
		attrs = append(attrs, slog.String("subject", state.subject))
	}
	if isRefused && err != nil {
		if name := auth.TriedName(r); name != "" && name != state.accountName {
			attrs = append(attrs, slog.String("tried", name))
		}
		attrs = append(attrs, slog.String("reason", toClientError(err).Message))
	}
	attrs = append(attrs, state.auditAttrs...)
	attrs = append(attrs, state.diff.logAttrs()...)
	attrs = append(attrs, slog.Int("status", served.Status), slog.String("request", id))
	s.Audit.LogAttrs(context.WithoutCancel(r.Context()), slog.LevelInfo, "audit", attrs...)
}

// maxLoggedGroups limits the groups in the line of a login. It is above what an account can have.
const maxLoggedGroups = 1000

// ssoLoginAttrs returns the audit log fields that say what a provider sent, and what the login made of it.
func (s *server) ssoLoginAttrs(login auth.SSOLogin) []slog.Attr {
	sent := login.Groups()
	groups := []string{}
	for _, group := range sent[:min(len(sent), maxLoggedGroups)] {
		groups = append(groups, truncateForLog(group))
	}
	isAdmin := !login.Principal.Anonymous() && s.Auth.Allow(login.Principal, "", auth.Admin) == nil
	return []slog.Attr{slog.Any("providerGroups", groups), slog.Int("providerGroupCount", len(sent)), slog.Bool("admin", isAdmin)}
}

// previousTarget records what a reference pointed to before a request changed it: the manifest of a
// tag, or the tags of a manifest. It is used only in the audit log, and a concurrent push can make
// it inaccurate.
type previousTarget struct {
	digest digest.Digest
	tags   []string
}

// lookupPreviousTarget returns the current target of ref. The result is empty if there is no audit
// log or the lookup fails.
func (s *server) lookupPreviousTarget(r *http.Request, repo string, ref oci.Reference) (previous previousTarget) {
	switch {
	case s.Audit == nil:
	case ref.Digest != "":
		previous.digest = ref.Digest
		previous.tags, _ = s.Catalog.TagsOn(r.Context(), repo, ref.Digest)
	default:
		if m, err := s.Catalog.Manifest(r.Context(), repo, ref); err == nil {
			previous.digest = m.Digest
		}
	}
	return previous
}

func isSaverPoll(r *http.Request) bool {
	return r.URL.Path == "/flotilla/v1/bucket" && r.URL.Query().Has("saver")
}
