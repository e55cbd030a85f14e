package api

import (
	"log/slog"
	"net/http"

	"github.com/gorilla/mux"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/auth"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

func (s *server) listTeams(w http.ResponseWriter, r *http.Request) error {
	list, err := s.managerFor(r).Teams()
	if err != nil {
		return err
	}
	return writeJSON(w, http.StatusOK, list)
}

func (s *server) putTeam(w http.ResponseWriter, r *http.Request) error {
	in, edit, err := decodeEntry[admin.TeamEntry, admin.TeamEdit](r)
	if err != nil {
		return err
	}
	applied, err := s.Auth.PutTeam(r.Context(), requestStateFrom(r).accountName, in, edit)
	return writeTeamChanges(w, r, in.Name, applied, err)
}

func (s *server) removeTeam(w http.ResponseWriter, r *http.Request) error {
	name := mux.Vars(r)["team"]
	applied, err := s.Auth.RemoveTeam(r.Context(), requestStateFrom(r).accountName, name)
	return writeTeamChanges(w, r, name, applied, err)
}

// setTeamRules handles PUT /flotilla/v1/teams/NAME/rules. ?dry-run= changes nothing.
func (s *server) setTeamRules(w http.ResponseWriter, r *http.Request) error {
	var in admin.TeamRules
	if err := decodeJSONBody(r, &in); err != nil {
		return err
	}
	name := mux.Vars(r)["team"]
	isDryRun := oci.IsDryRun(r.Context())
	applied, err := s.managerFor(r).SetTeamRules(r.Context(), name, in, isDryRun)
	if isDryRun && err == nil {
		return writeJSON(w, http.StatusOK, applied)
	}
	return writeTeamChanges(w, r, name, applied, err)
}

// writeTeamChanges responds with the changes and adds them to the audit log, or returns err.
func writeTeamChanges(w http.ResponseWriter, r *http.Request, team string, applied admin.Applied, err error) error {
	state := requestStateFrom(r)
	state.auditAttrs = append(state.auditAttrs, slog.String("team", truncateForLog(team)))
	if err != nil {
		return err
	}
	state.auditAttrs = append(state.auditAttrs, slog.String("changes", truncateForLog(applied.Changes)))
	return writeJSON(w, http.StatusOK, applied)
}

// getAccessCheck handles GET /flotilla/v1/access?repo=&account=.
func (s *server) getAccessCheck(w http.ResponseWriter, r *http.Request) error {
	check, err := s.explainAccess(r, r.URL.Query().Get("account"), mux.Vars(r)["name"])
	if err != nil {
		return s.addAuthChallenge(w, r, err)
	}
	return writeJSON(w, http.StatusOK, check)
}

// explainAccess reports, on behalf of r's sender, which actions account may perform on repo, and why. If repo
// is a mirror that refuses pushes, it reports push as denied regardless of the rules.
func (s *server) explainAccess(r *http.Request, account, repo string) (admin.AccessCheck, error) {
	check, err := s.managerFor(r).CheckAccess(account, repo)
	if err != nil {
		return check, err
	}
	refusal := s.checkMirrorAllowsPush(repo, auth.Push)
	for i, d := range check.Actions {
		if refusal != nil && d.Action == auth.Push.String() {
			check.Actions[i] = admin.ActionDecision{Action: d.Action, Reason: toClientError(refusal).Message}
		}
	}
	return check, nil
}
