package api

import (
	"net/http"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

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
