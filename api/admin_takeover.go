package api

import (
	"context"
	"net/http"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

// UpstreamSwitch changes who decides what the repositories of an upstream hold. Its methods return
// ErrNotFound if the upstream does not exist.
type UpstreamSwitch interface {
	// SetUpstreamOffline changes Offline, and keeps all other settings.
	SetUpstreamOffline(ctx context.Context, actor, host string, isOffline bool) (admin.UpstreamChange, error)
	// TakeOver makes the repositories of an upstream the mesh's own, and removes its syncs. Unless
	// isForced is set, it returns ErrConflict if these have not copied everything.
	TakeOver(ctx context.Context, actor, host string, isForced bool) (admin.UpstreamChange, error)
	// UndoTakeOver makes a registry that was taken over an offline upstream again.
	UndoTakeOver(ctx context.Context, actor, host string) (admin.UpstreamChange, error)
}

// setUpstreamOffline handles PUT and DELETE /flotilla/v1/upstreams/offline?host=.
func (s *server) setUpstreamOffline(w http.ResponseWriter, r *http.Request) error {
	return s.serveUpstreamChange(w, r, func(actor, host string) (admin.UpstreamChange, error) {
		return s.Admin.Switch.SetUpstreamOffline(r.Context(), actor, host, r.Method == http.MethodPut)
	})
}

// takeOverUpstream handles PUT /flotilla/v1/upstreams/takeover?host=&force=.
func (s *server) takeOverUpstream(w http.ResponseWriter, r *http.Request) error {
	return s.serveUpstreamChange(w, r, func(actor, host string) (admin.UpstreamChange, error) {
		return s.Admin.Switch.TakeOver(r.Context(), actor, host, isSwitchOn(r, "force"))
	})
}

// undoTakeOver handles DELETE /flotilla/v1/upstreams/takeover?host=.
func (s *server) undoTakeOver(w http.ResponseWriter, r *http.Request) error {
	return s.serveUpstreamChange(w, r, func(actor, host string) (admin.UpstreamChange, error) {
		return s.Admin.Switch.UndoTakeOver(r.Context(), actor, host)
	})
}

// serveUpstreamChange calls change for the upstream in the host parameter, and sends its result.
func (s *server) serveUpstreamChange(w http.ResponseWriter, r *http.Request, change func(actor, host string) (admin.UpstreamChange, error)) error {
	host := r.URL.Query().Get("host")
	state := requestStateFrom(r)
	if host == "" {
		return oci.ErrUnsupported.Because("the parameter host is required")
	}
	result, err := change(state.accountName, host)
	if err != nil {
		return err
	}
	state.subject = host
	return writeJSON(w, http.StatusOK, result)
}
