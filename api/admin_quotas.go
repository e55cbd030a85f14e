package api

import (
	"context"
	"net/http"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

// Quotas limits the bytes that sets of repositories may hold. Its checks return ErrDenied with a
// message for the user.
type Quotas interface {
	// AllQuotas returns the quotas in this node's replica, sorted by name.
	AllQuotas(ctx context.Context) ([]admin.QuotaUsage, error)
	// QuotasOf is AllQuotas for the quotas that cover one of repos.
	QuotasOf(ctx context.Context, repos []string) ([]admin.QuotaUsage, error)
	// SetQuota adds a quota, or replaces the one with the same patterns.
	SetQuota(ctx context.Context, actor string, q admin.Quota) (admin.QuotaChange, error)
	// RemoveQuota returns ErrNotFound if no quota has exactly these patterns.
	RemoveQuota(ctx context.Context, actor string, patterns []string) (admin.QuotaChange, error)

	// CheckUpload returns nil if a blob may be uploaded to repo.
	CheckUpload(ctx context.Context, repo string) error
	// CheckManifests returns nil if the manifests and their blobs fit into the quotas of repo.
	// Attachments may exceed a quota slightly.
	CheckManifests(ctx context.Context, repo string, manifests []oci.Manifest, areAttachments bool) error
	// Reserve keeps other requests from taking the room for the manifests while commit runs. If they may have
	// taken it already, it calls check first.
	Reserve(ctx context.Context, repo string, manifests []oci.Manifest, check, commit func() error) error
}

// listQuotas handles GET /flotilla/v1/quotas.
func (s *server) listQuotas(w http.ResponseWriter, r *http.Request) error {
	if err := s.Catalog.Sync(r.Context()); err != nil {
		return err
	}
	all, err := s.Admin.Quotas.AllQuotas(r.Context())
	if err != nil {
		return err
	}
	return writeJSON(w, http.StatusOK, admin.QuotaList{Quotas: emptyIfNil(all)})
}

// setQuota handles PUT /flotilla/v1/quotas, whose body is an admin.Quota.
func (s *server) setQuota(w http.ResponseWriter, r *http.Request) error {
	var q admin.Quota
	if err := decodeJSONBody(r, &q); err != nil {
		return err
	}
	state := requestStateFrom(r)
	result, err := s.Admin.Quotas.SetQuota(r.Context(), state.accountName, q)
	if err != nil {
		return err
	}
	state.subject = truncateForLog(q.Name()) + " " + admin.FormatSize(q.Bytes)
	return writeJSON(w, http.StatusOK, result)
}

// removeQuota handles DELETE /flotilla/v1/quotas?repo=, with one parameter for each pattern.
func (s *server) removeQuota(w http.ResponseWriter, r *http.Request) error {
	q := admin.Quota{Repositories: r.URL.Query()["repo"]}
	state := requestStateFrom(r)
	result, err := s.Admin.Quotas.RemoveQuota(r.Context(), state.accountName, q.Repositories)
	if err != nil {
		return err
	}
	state.subject = truncateForLog(q.Name())
	return writeJSON(w, http.StatusOK, result)
}
