package api

import (
	"context"
	"log/slog"
	"net/http"

	"github.com/gorilla/mux"
	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/auth"
	"github.com/flotilla-registry/flotilla/api/oci"
)

// audit writes a line for each request that changes something or is refused because
// of its sender, and with AuditPulls for all others but probes. The line has no
// header, query or body, since these may hold secrets. For a refused request it has
// the account name that the client gave, and the reason from err. A client without
// credentials is asked to log in, which does not count as a refusal.
func (s *server) audit(r *http.Request, id string, v *visit, served Served, err error) {
	if s.Audit == nil || v.action == "" || served.Status == http.StatusUnauthorized && !auth.ShowsCredentials(r) {
		return
	}
	reads := r.Method == http.MethodGet || r.Method == http.MethodHead
	refused := served.Status == http.StatusUnauthorized || served.Status == http.StatusForbidden ||
		served.Status == http.StatusTooManyRequests
	if reads && !refused && !s.AuditPulls {
		return
	}
	attrs := []slog.Attr{
		slog.String("account", v.name), slog.String("remote", r.RemoteAddr),
		slog.String("action", v.action), slog.String("route", served.Route), slog.String("method", r.Method),
	}
	if v.proxy != "" {
		attrs = append(attrs, slog.String("proxy", v.proxy))
	}
	vars := mux.Vars(r)
	for _, what := range []struct{ variable, key string }{
		{"name", "repository"}, {"reference", "reference"}, {"digest", "reference"}, {"id", "upload"},
		{"member", "member"}, {"account", "subject"},
	} {
		if value := vars[what.variable]; value != "" {
			attrs = append(attrs, slog.String(what.key, shorten(value)))
		}
	}
	if v.subject != "" {
		attrs = append(attrs, slog.String("subject", v.subject))
	}
	if refused && err != nil {
		if name := auth.TriedName(r); name != "" && name != v.name {
			attrs = append(attrs, slog.String("tried", name))
		}
		attrs = append(attrs, slog.String("reason", told(err).Message))
	}
	attrs = append(attrs, v.done...)
	attrs = append(attrs, slog.Int("status", served.Status), slog.String("request", id))
	s.Audit.LogAttrs(context.WithoutCancel(r.Context()), slog.LevelInfo, "audit", attrs...)
}

// named is what a name meant before a request changed it: the manifest of a tag,
// or the tags on a manifest. It is for the audit log alone, and empty without one
// or where it cannot be told. Another push at the same time may come in between.
type named struct {
	digest digest.Digest
	tags   []string
}

func (s *server) namedBefore(r *http.Request, repo string, ref oci.Reference) (was named) {
	switch {
	case s.Audit == nil:
	case ref.Digest != "":
		was.digest = ref.Digest
		was.tags, _ = s.Catalog.TagsOn(r.Context(), repo, ref.Digest)
	default:
		if m, err := s.Catalog.Manifest(r.Context(), repo, ref); err == nil {
			was.digest = m.Digest
		}
	}
	return was
}
