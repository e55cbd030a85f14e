package api

import (
	"net/http"

	"github.com/flotilla-registry/flotilla/api/admin"
)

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
