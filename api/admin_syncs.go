package api

import (
	"net/http"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

// listSyncs handles GET /flotilla/v1/syncs.
func (s *server) listSyncs(w http.ResponseWriter, r *http.Request) error {
	all, err := s.Admin.Syncs(r.Context())
	if err != nil {
		return err
	}
	return writeJSON(w, http.StatusOK, admin.SyncList{Syncs: emptyIfNil(all)})
}

// addSync handles POST /flotilla/v1/syncs, whose body is an admin.Sync.
func (s *server) addSync(w http.ResponseWriter, r *http.Request) error {
	sync, edit, err := decodeEntry[admin.Sync, admin.SyncEdit](r)
	if err != nil {
		return err
	}
	result, err := s.Admin.AddSync(r.Context(), requestStateFrom(r).accountName, sync, edit)
	if err != nil {
		return err
	}
	requestStateFrom(r).subject = sync.Repo
	return writeJSON(w, http.StatusCreated, result)
}

// removeSync handles DELETE /flotilla/v1/syncs?repo=.
func (s *server) removeSync(w http.ResponseWriter, r *http.Request) error {
	repo, err := parseSyncRepoParam(r)
	if err != nil {
		return err
	}
	result, err := s.Admin.RemoveSync(r.Context(), requestStateFrom(r).accountName, repo)
	if err != nil {
		return err
	}
	requestStateFrom(r).subject = repo
	return writeJSON(w, http.StatusOK, result)
}

// runSync handles POST /flotilla/v1/syncs/run?repo=.
func (s *server) runSync(w http.ResponseWriter, r *http.Request) error {
	repo, err := parseSyncRepoParam(r)
	if err != nil {
		return err
	}
	requestStateFrom(r).subject = repo
	return writeAccepted(w, s.Admin.RunSync(r.Context(), repo))
}

func parseSyncRepoParam(r *http.Request) (string, error) {
	repo := r.URL.Query().Get("repo")
	if repo == "" {
		return "", oci.ErrUnsupported.Because("the parameter repo is required")
	}
	return repo, nil
}

// getSyncStatus handles GET /flotilla/v1/syncs/status.
func (s *server) getSyncStatus(w http.ResponseWriter, r *http.Request) error {
	status, err := s.Admin.SyncStatus(r.Context())
	if err != nil {
		return err
	}
	status.Syncs = emptyIfNil(status.Syncs)
	return writeJSON(w, http.StatusOK, status)
}
