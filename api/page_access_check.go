package api

import (
	"net/http"
	"strings"

	"github.com/flotilla-registry/flotilla/api/web"
)

// readCheckQuery returns the account and the repository from the form of an access check.
func readCheckQuery(r *http.Request) (who, what string) {
	query := r.URL.Query()
	return truncateForLog(strings.TrimSpace(query.Get("who"))), truncateForLog(strings.TrimSpace(query.Get("what")))
}

// answerAccessCheck returns the actions that account may perform on repo, or the reason why the check was
// refused. An empty account means an anonymous client. The result is nil if repo is empty.
func (s *server) answerAccessCheck(r *http.Request, account, repo string) *web.Answer {
	if repo == "" {
		return nil
	}
	if account == "" {
		account = "anonymous"
	}
	check, err := s.explainAccess(r, account, repo)
	if err != nil {
		return &web.Answer{Why: toClientError(err).Message}
	}
	answer := &web.Answer{Actions: check.Actions}
	for _, decision := range check.Actions {
		if decision.Allowed {
			answer.Allow = append(answer.Allow, decision.Action)
		}
	}
	return answer
}
