package api

import (
	"context"
	"net/http"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/oci"
)

// Syncer keeps what is copied from upstreams, the same for the whole mesh.
type Syncer interface {
	// Syncs returns the syncs, by repositories.
	Syncs(ctx context.Context) ([]admin.Sync, error)
	// AddSync adds a sync, or changes the one of these repositories, and begins it.
	AddSync(ctx context.Context, actor string, s admin.Sync) (admin.SyncChange, error)
	// RemoveSync ends a sync; ErrNotFound where there is none. What it copied stays.
	RemoveSync(ctx context.Context, actor, repo string) (admin.SyncChange, error)
	// RunSync begins a sync now, unless it runs.
	RunSync(ctx context.Context, repo string) error
	// SyncStatus returns how far each sync is.
	SyncStatus(ctx context.Context) (admin.SyncsStatus, error)
}

// noSyncs is the Syncer of a registry that mirrors no other.
type noSyncs struct{}

func (noSyncs) Syncs(context.Context) ([]admin.Sync, error) { return nil, nil }

func (noSyncs) AddSync(context.Context, string, admin.Sync) (admin.SyncChange, error) {
	return admin.SyncChange{}, oci.ErrUnsupported.Because("this registry mirrors no other")
}

func (noSyncs) RemoveSync(context.Context, string, string) (admin.SyncChange, error) {
	return admin.SyncChange{}, oci.ErrNotFound
}

func (noSyncs) RunSync(context.Context, string) error { return oci.ErrNotFound }

func (noSyncs) SyncStatus(context.Context) (admin.SyncsStatus, error) {
	return admin.SyncsStatus{}, nil
}

// listSyncs answers GET /flotilla/v1/syncs with {"syncs": [...]}.
func (s *server) listSyncs(w http.ResponseWriter, r *http.Request) error {
	all, err := s.Admin.Syncs(r.Context())
	if err != nil {
		return err
	}
	return writeJSON(w, http.StatusOK, admin.SyncList{Syncs: some(all)})
}

// addSync answers POST /flotilla/v1/syncs of a Sync.
func (s *server) addSync(w http.ResponseWriter, r *http.Request) error {
	var sync admin.Sync
	if err := readJSON(r, &sync); err != nil {
		return err
	}
	done, err := s.Admin.AddSync(r.Context(), visitOf(r).name, sync)
	if err != nil {
		return err
	}
	visitOf(r).subject = sync.Repo
	return writeJSON(w, http.StatusCreated, done)
}

// removeSync answers DELETE /flotilla/v1/syncs?repo=.
func (s *server) removeSync(w http.ResponseWriter, r *http.Request) error {
	repo, err := syncNamed(r)
	if err != nil {
		return err
	}
	done, err := s.Admin.RemoveSync(r.Context(), visitOf(r).name, repo)
	if err != nil {
		return err
	}
	visitOf(r).subject = repo
	return writeJSON(w, http.StatusOK, done)
}

// runSync answers POST /flotilla/v1/syncs/run?repo=.
func (s *server) runSync(w http.ResponseWriter, r *http.Request) error {
	repo, err := syncNamed(r)
	if err != nil {
		return err
	}
	visitOf(r).subject = repo
	return accepted(w, s.Admin.RunSync(r.Context(), repo))
}

func syncNamed(r *http.Request) (string, error) {
	repo := r.URL.Query().Get("repo")
	if repo == "" {
		return "", oci.ErrUnsupported.Because("say repo=")
	}
	return repo, nil
}

// syncStatus answers GET /flotilla/v1/syncs/status.
func (s *server) syncStatus(w http.ResponseWriter, r *http.Request) error {
	status, err := s.Admin.SyncStatus(r.Context())
	if err != nil {
		return err
	}
	status.Syncs = some(status.Syncs)
	return writeJSON(w, http.StatusOK, status)
}
