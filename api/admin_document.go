package api

import (
	"fmt"
	"log/slog"
	"net/http"
	"strconv"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/auth"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

// defaultSections is the number of sections that GET returns unless the request asks for all: the
// access policy and the upstreams. A client that does not ask may reject any other field.
const defaultSections = 2

func (s *server) document() settings.Document { return Document(s.Catalog, s.Auth, s.Admin.Sections) }

// getPolicy handles GET /flotilla/v1/policy. The response is the configuration document in YAML,
// below a comment with its revision. With ?all= it has every section.
func (s *server) getPolicy(w http.ResponseWriter, r *http.Request) error {
	document := s.document()
	if !isSwitchOn(r, "all") {
		document.Sections = document.Sections[:defaultSections]
	}
	text, etag, err := document.Export()
	if err != nil {
		return err
	}
	w.Header().Set("Content-Type", "application/yaml")
	w.Header().Set("ETag", etag)
	_, err = fmt.Fprintf(w, "%s%s\n%s", auth.RevisionComment, etag, text)
	return err
}

// putPolicy handles PUT /flotilla/v1/policy with a configuration document in YAML or JSON, and responds with
// the changes. ?dry-run= changes nothing. If-Match keeps the request from undoing a change that the sender
// has not seen. ?confirm-deletions=N allows new retention rules to remove N tags, and ?accept-missing=N a change of
// the bucket to give up N saved blobs.
func (s *server) putPolicy(w http.ResponseWriter, r *http.Request) error {
	text, err := readBodyUpTo(r, settings.MaxSourceSize)
	if err != nil {
		return err
	}
	state := requestStateFrom(r)
	opts := settings.ApplyOptions{Actor: state.accountName, IfMatch: r.Header.Get("If-Match"), DryRun: oci.IsDryRun(r.Context())}
	if text := r.URL.Query().Get("accept-missing"); text != "" {
		if opts.AcceptedMissing, err = strconv.Atoi(text); err != nil {
			return oci.ErrUnsupported.Because("accept-missing must be a number of blobs")
		}
	}
	if text := r.URL.Query().Get("confirm-deletions"); text != "" {
		if opts.ConfirmedDeletions, err = strconv.Atoi(text); err != nil {
			return oci.ErrUnsupported.Because("confirm-deletions must be a number of tags")
		}
	}
	changes, result, err := s.document().Apply(r.Context(), text, opts)
	if err != nil {
		return err
	}
	if !opts.DryRun && changes != "" {
		state.auditAttrs = append(state.auditAttrs, slog.String("changes", truncateForLog(changes)))
		if _, revision, err := s.Auth.Document(); err == nil {
			state.auditAttrs = append(state.auditAttrs, slog.Uint64("revision", revision))
		}
	}
	return writeJSON(w, http.StatusOK, admin.Applied{Changes: changes, Everywhere: result.Everywhere, Warnings: result.Warnings})
}
