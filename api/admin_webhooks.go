package api

import (
	"net/http"

	"github.com/flotilla-registry/flotilla/api/admin"
)

// listWebhooks handles GET /flotilla/v1/webhooks.
func (s *server) listWebhooks(w http.ResponseWriter, r *http.Request) error {
	list, err := s.Admin.Webhooks.List(r.Context())
	if err != nil {
		return err
	}
	return writeJSON(w, http.StatusOK, list)
}

// addWebhook handles POST /flotilla/v1/webhooks, whose body is an admin.Webhook.
func (s *server) addWebhook(w http.ResponseWriter, r *http.Request) error {
	hook, edit, err := decodeEntry[admin.Webhook, admin.WebhookEdit](r)
	if err != nil {
		return err
	}
	result, err := s.Admin.Webhooks.Add(r.Context(), requestStateFrom(r).accountName, hook, edit)
	if err != nil {
		return err
	}
	requestStateFrom(r).subject = hook.Name
	return writeJSON(w, http.StatusCreated, result)
}

// removeWebhook handles DELETE /flotilla/v1/webhooks?name=.
func (s *server) removeWebhook(w http.ResponseWriter, r *http.Request) error {
	name := r.URL.Query().Get("name")
	result, err := s.Admin.Webhooks.Remove(r.Context(), requestStateFrom(r).accountName, name)
	if err != nil {
		return err
	}
	requestStateFrom(r).subject = name
	return writeJSON(w, http.StatusOK, result)
}

// testWebhook handles POST /flotilla/v1/webhooks/test?name=.
func (s *server) testWebhook(w http.ResponseWriter, r *http.Request) error {
	name := r.URL.Query().Get("name")
	result, err := s.Admin.Webhooks.Test(r.Context(), requestStateFrom(r).accountName, name)
	if err != nil {
		return err
	}
	requestStateFrom(r).subject = name
	return writeJSON(w, http.StatusOK, result)
}

// getWebhookStatus handles GET /flotilla/v1/webhooks/status.
func (s *server) getWebhookStatus(w http.ResponseWriter, r *http.Request) error {
	status, err := s.Admin.Webhooks.Status(r.Context())
	if err != nil {
		return err
	}
	return writeJSON(w, http.StatusOK, status)
}
