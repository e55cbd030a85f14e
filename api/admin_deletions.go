package api

import (
	"log/slog"
	"net/http"
	"slices"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/auth"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

const (
	maxDeletionRequestSize = 1 << 20 // fits the names of the longest command line that xargs builds
	maxAuditedNames        = 100
)

// deleteMany handles POST /flotilla/v1/deletions.
func (s *server) deleteMany(w http.ResponseWriter, r *http.Request) error {
	var request admin.DeletionRequest
	if err := decodeJSONBodyUpTo(r, maxDeletionRequestSize, &request); err != nil {
		return err
	}
	if len(request.Targets) == 0 {
		return oci.ErrUnsupported.Because("the request body must be JSON with at least one target")
	}
	sender := requestStateFrom(r)
	sender.auditAttrs = append(sender.auditAttrs, targetsAuditAttr(request.Targets))
	var targetRepos []string
	for i := range request.Targets {
		if err := s.resolveAndAuthorizeDeletion(w, r, &request.Targets[i]); err != nil {
			return err
		}
		targetRepos = append(targetRepos, request.Targets[i].Repository)
	}
	deletion, err := s.deleteAsSender(r, request)
	if err != nil {
		if request.Plan != "" && mayHaveDeleted(err) {
			s.markSyncsBehind(r.Context(), targetRepos...)
		}
		return err
	}
	if request.Plan == "" {
		s.addSiteLosses(r, &deletion)
	}
	var changedRepos []string
	for i, result := range deletion.Results {
		if request.Plan != "" && result.TagCount+result.Images > 0 {
			changedRepos = append(changedRepos, result.Repository)
		}
		deletion.Results[i].Final = result.TagCount > 0 && s.isMirrored(result.Repository) &&
			(result.Digest == "" || !s.acceptsTagOn(r.Context(), result.Repository, result.Digest))
	}
	s.markSyncsBehind(r.Context(), changedRepos...)
	if keep, err := s.Catalog.KeepDeleted(); err == nil {
		deletion.UndoFor = settings.FormatDuration(keep)
	}
	if request.Plan != "" && !deletion.Everywhere {
		addWarningHeader(w, notEverywhereWarning)
	}
	sender.auditAttrs = append(sender.auditAttrs, deletionAuditAttrs(deletion, request.Plan == "")...)
	return writeJSON(w, http.StatusOK, deletion)
}

// mayHaveDeleted reports whether a deletion that failed with err may have committed something. ErrConflict ends one
// after some of its batches. ErrUnavailable ends one after all of them, or while the outcome of one is unknown.
func mayHaveDeleted(err error) bool {
	kind := toClientError(err).Kind
	return kind == oci.ErrConflict.Kind || kind == oci.ErrUnavailable.Kind
}

// resolveAndAuthorizeDeletion resolves the repository of t, and checks that the client may delete from it.
// The client also needs the list permission, because the response names tags.
func (s *server) resolveAndAuthorizeDeletion(w http.ResponseWriter, r *http.Request, t *admin.DeletionTarget) (err error) {
	if t.Repository, err = s.resolveRepository(w, r, t.Repository); err != nil || requestStateFrom(r).isOperator {
		return err
	}
	for _, act := range []auth.Action{auth.Delete, auth.List} {
		if err := s.Auth.Allow(requestStateFrom(r).principal, t.Repository, act); err != nil {
			return s.addAuthChallenge(w, r, err, requiredTokenScope(t.Repository, act))
		}
	}
	return nil
}

// targetsAuditAttr returns the audit log field that lists the repositories of targets. The field is logged
// even if the deletion is refused or stops partway.
func targetsAuditAttr(targets []admin.DeletionTarget) slog.Attr {
	var repos []string
	for _, t := range targets {
		if repo := truncateForLog(t.Repository); len(repos) < maxAuditedNames && !slices.Contains(repos, repo) {
			repos = append(repos, repo)
		}
	}
	return slog.Any("repositories", repos)
}

// deletionAuditAttrs returns the audit log fields for d. They list at most maxAuditedNames deleted tags and
// manifests; the history has the full list.
func deletionAuditAttrs(d admin.Deletion, isPreview bool) []slog.Attr {
	if isPreview {
		return []slog.Attr{slog.Bool("preview", true)}
	}
	var names []string
	tags, manifests := 0, 0
	for _, result := range d.Results {
		tags += result.TagCount
		manifests = manifests + result.Images + result.Platforms + result.Attachments
		if result.Digest != "" && result.Images > 0 {
			names = append(names, result.Repository+"@"+result.Digest.String())
		}
		for _, tag := range result.Tags {
			names = append(names, result.Repository+":"+tag)
		}
		for _, m := range result.Manifests {
			names = append(names, result.Repository+"@"+m.String())
		}
	}
	return []slog.Attr{slog.Any("deleted", names[:min(len(names), maxAuditedNames)]), slog.Int("tagCount", tags), slog.Int("manifestCount", manifests)}
}
