package api

import (
	"context"
	"net/http"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

// editUpstream handles PATCH /flotilla/v1/upstreams?host=, whose body is an admin.UpstreamEdit.
func (s *server) editUpstream(w http.ResponseWriter, r *http.Request) error {
	return serveEdit(w, r, "host", s.Admin.MirrorEditor.EditUpstream)
}

// editSync handles PATCH /flotilla/v1/syncs?repo=, whose body is an admin.SyncEdit.
func (s *server) editSync(w http.ResponseWriter, r *http.Request) error {
	return serveEdit(w, r, "repo", s.Admin.MirrorEditor.EditSync)
}

// editWebhook handles PATCH /flotilla/v1/webhooks?name=, whose body is an admin.WebhookEdit.
func (s *server) editWebhook(w http.ResponseWriter, r *http.Request) error {
	return serveEdit(w, r, "name", s.Admin.WebhookEditor.Edit)
}

// serveEdit applies the request's body to the setting that the parameter param names, and sends the changes.
func serveEdit[E admin.UpstreamEdit | admin.SyncEdit | admin.WebhookEdit](w http.ResponseWriter, r *http.Request, param string,
	apply func(ctx context.Context, actor, name string, edit E) (admin.Applied, error),
) error {
	name := r.URL.Query().Get(param)
	state := requestStateFrom(r)
	if name == "" {
		return oci.ErrUnsupported.Because("the parameter %s is required", param)
	}
	var edit E
	if err := decodeJSONBody(r, &edit); err != nil {
		return err
	}
	applied, err := apply(r.Context(), state.accountName, name, edit)
	if err != nil {
		return err
	}
	state.subject = name
	return writeJSON(w, http.StatusOK, applied)
}

// replayWebhook handles POST /flotilla/v1/webhooks/replay?name=, whose body is an admin.WebhookReplay.
func (s *server) replayWebhook(w http.ResponseWriter, r *http.Request) error {
	var replay admin.WebhookReplay
	if err := decodeJSONBody(r, &replay); err != nil {
		return err
	}
	name := r.URL.Query().Get("name")
	state := requestStateFrom(r)
	result, err := s.Admin.WebhookEditor.Replay(r.Context(), state.accountName, name, replay)
	if err != nil {
		return err
	}
	state.subject = name
	return writeJSON(w, http.StatusOK, result)
}
