package admin

import "slices"

// degradedCodes are the codes of the warnings that say that the mesh has less redundancy than it should.
var degradedCodes = []string{
	"blobs-in-one-domain",
	"blobs-in-one-zone",
	"blobs-short",
	"members-down",
	"survival-goal",
}

// JudgeWarnings completes the verdict of s, which is Health and IsDegraded. If Health is "ok", the first critical
// warning replaces it. A second call changes nothing.
func (s *Status) JudgeWarnings() {
	critical := slices.IndexFunc(s.Warnings, func(w Warning) bool { return w.Severity == SeverityCritical })
	if s.Health == "ok" && critical >= 0 {
		w := s.Warnings[critical]
		s.Health = w.Message
		if w.Node != "" && w.Node != s.Node.Name {
			s.Health = w.Node + ": " + w.Message
		}

		// The responding node still serves, so a restart by a container's health check would not help.
		s.IsMeshProblem = true
	}

	lacksRedundancy := slices.ContainsFunc(s.Warnings, func(w Warning) bool {
		return slices.Contains(degradedCodes, w.Code)
	})
	s.IsDegraded = s.Health == "ok" && lacksRedundancy
}

// DescribeHealth returns the verdict of s for people: "ok", "ok, but degraded", or the problem.
func (s Status) DescribeHealth() string {
	if s.IsDegraded {
		return "ok, but degraded"
	}
	return s.Health
}
