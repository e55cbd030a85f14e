package api

import (
	"log/slog"
	"net/http"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/auth"
	"github.com/flotilla-registry/flotilla/metadata"
)

// getRetentionStatus handles GET /flotilla/v1/retention.
func (s *server) getRetentionStatus(w http.ResponseWriter, r *http.Request) error {
	status, err := s.Admin.Retention.RetentionStatus(r.Context())
	if err != nil {
		return err
	}
	return writeJSON(w, http.StatusOK, status)
}

// confirmRetention handles POST /flotilla/v1/retention/confirm.
func (s *server) confirmRetention(w http.ResponseWriter, r *http.Request) error {
	var given admin.RetentionConfirmation
	if err := decodeJSONBody(r, &given); err != nil {
		return err
	}
	state := requestStateFrom(r)
	confirmed, err := s.Admin.Retention.ConfirmRetention(r.Context(), state.accountName, given)
	if err != nil {
		return err
	}
	state.auditAttrs = append(state.auditAttrs, slog.Int("tagCount", confirmed.Tags))
	return writeJSON(w, http.StatusOK, confirmed)
}

// explainTagRetention returns, by tag name, why the retention rules keep or remove each tag. It only logs an
// error, so that the tag list can still be served without the reasons.
func (s *server) explainTagRetention(r *http.Request, repo string, tags ...metadata.TagDetails) map[string]*admin.TagRetention {
	reasons, err := s.Admin.Retention.ExplainTags(repo, tags)
	if err != nil {
		s.Log.Warn("could not apply the retention rules to a list of tags", "repository", repo, "error", err)
	}
	for _, retention := range reasons {
		retention.Reason = s.redactReason(r, retention.Reason)
	}
	return reasons
}

// explainImageRetention returns why an image stays, or nil if that is not known. The reasons name other tags, so
// the sender needs the right to list them.
func (s *server) explainImageRetention(r *http.Request, repo string, d digest.Digest) *admin.ImageRetention {
	if !s.isAllowedOrOperator(r, repo, auth.List) {
		return nil
	}
	e, err := s.Admin.Explainer.ExplainImage(r.Context(), repo, d)
	if err != nil {
		s.Log.Debug("could not find out why an image stays", "repository", repo, "error", err)
		return nil
	}
	s.redactReasons(r, e.Reasons)
	return &e
}

// readLastPulls returns the last pull of each tag's image. It is empty if they cannot be read.
func (s *server) readLastPulls(repo string, tags []metadata.TagDetails) map[digest.Digest]time.Time {
	pulled := map[digest.Digest]time.Time{}
	_ = s.Catalog.ViewTags(func(view *metadata.TagView) error { // the list is of use without them
		for _, tag := range tags {
			use, err := view.Use(repo, tag.Digest)
			pulled[tag.Digest] = use.Pulled
			if err != nil {
				return err
			}
		}
		return nil
	})
	return pulled
}
