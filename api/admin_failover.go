package api

import (
	"net/http"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/auth"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

var errFailoverNeedsSecret = oci.ErrDenied.Because("a failover needs the mesh's secret, because without a quorum the accounts may be out of date: " +
	"run the command with sudo on a surviving node, or add --secret-file")

// requireFailoverOperator allows only holders of the mesh's secret, also in a mesh without accounts.
func (s *server) requireFailoverOperator(h handler) handler {
	checked := s.requireAdmin(h)

	return func(w http.ResponseWriter, r *http.Request) error {
		if _, hasToken := extractOperatorToken(r); !hasToken {
			requestStateFrom(r).action = auth.Admin.String()
			return errFailoverNeedsSecret
		}
		return checked(w, r)
	}
}

// getFailover handles GET /flotilla/v1/failover?zone=&without=.
func (s *server) getFailover(w http.ResponseWriter, r *http.Request) error {
	query := r.URL.Query()
	failover, err := s.Admin.Failover.Describe(r.Context(), query.Get("zone"), query["without"])
	if err != nil {
		return err
	}
	return writeJSON(w, http.StatusOK, failover)
}

// startFailover handles POST /flotilla/v1/failover.
func (s *server) startFailover(w http.ResponseWriter, r *http.Request) error {
	var request admin.FailoverRequest
	if err := decodeJSONBody(r, &request); err != nil {
		return err
	}

	requestStateFrom(r).subject = request.Zone
	failover, err := s.Admin.Failover.Start(r.Context(), request)
	if err != nil {
		return err
	}
	return writeJSON(w, http.StatusAccepted, failover)
}
