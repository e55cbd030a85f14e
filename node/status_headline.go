package node

import (
	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/node/internal/health"
)

// setMeshProblem makes problem the health of s, unless it is "" or s has a problem already. Restarting the responding
// node would not end such a problem, so a container's health check ignores it.
func setMeshProblem(s *admin.Status, problem string) {
	if problem != "" && s.Health == "ok" {
		s.Health = problem
		s.IsMeshProblem = true
	}
}

// splitCausesOfLag separates the warnings that explain why a member is behind, or why its requests fail, from the
// others, which include those effects.
func splitCausesOfLag(warnings []health.Warning, members []admin.MemberStatus) (causes, others []health.Warning) {
	isAffected := map[string]bool{}
	for _, m := range members {
		isAffected[m.Name] = m.Behind
	}
	for _, w := range warnings {
		if w.IsAboutFailingRequests() {
			isAffected[w.Node] = true
		}
	}
	for _, w := range warnings {
		if isAffected[w.Node] && health.CanExplainLag(w.Warning) {
			causes = append(causes, w)
		} else {
			others = append(others, w)
		}
	}
	return causes, others
}
