package api

import (
	"net/http"

	"github.com/flotilla-registry/flotilla/api/admin"
)

// getSecretStatus handles GET /flotilla/v1/secrets.
func (s *server) getSecretStatus(w http.ResponseWriter, r *http.Request) error {
	status, err := s.Admin.Secrets.Status(r.Context())
	if err != nil {
		return err
	}
	status.Open = emptyIfNil(status.Open)
	return writeJSON(w, http.StatusOK, status)
}

// declareTheft handles POST /flotilla/v1/secrets/theft.
func (s *server) declareTheft(w http.ResponseWriter, r *http.Request) error {
	done, err := s.Admin.Secrets.DeclareTheft(r.Context(), requestStateFrom(r).accountName)
	if err != nil {
		return err
	}
	return writeJSON(w, http.StatusOK, done)
}

// acceptSecrets handles POST /flotilla/v1/secrets/accepted.
func (s *server) acceptSecrets(w http.ResponseWriter, r *http.Request) error {
	var request admin.SecretAcceptance
	if err := decodeJSONBody(r, &request); err != nil {
		return err
	}
	state := requestStateFrom(r)
	done, err := s.Admin.Secrets.Accept(r.Context(), state.accountName, request.IDs)
	if err != nil {
		return err
	}
	return writeJSON(w, http.StatusOK, done)
}
