package node

import (
	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/mesh"
	"github.com/flotilla-registry/flotilla/node/internal/health"
)

func (n *Node) outcomesFeature() feature {
	return feature{
		name: "outcomes",
		warnings: []health.Source{
			health.FromLine(health.PullsFailing, func() string { return wordFailure("pulls", n.outcomes.ExplainFailingPulls()) }),
			health.FromLine(health.PushesFailing, func() string { return wordFailure("pushes", n.outcomes.ExplainFailingPushes()) }),
		},
	}
}

// wordFailure returns the warning that most requests fail for the given reason, or "" without one.
func wordFailure(requests, reason string) string {
	if reason == "" {
		return ""
	}
	return "most " + requests + " fail on this node: " + mesh.OneLine(reason)
}

// describeFailingRequests returns the value of Status.Health if most pulls or pushes of a member fail, and
// otherwise "". It prefers the responding node, whose name is self.
func describeFailingRequests(warnings []health.Warning, self string) (problem string) {
	for _, w := range warnings {
		switch {
		case !w.IsAboutFailingRequests():
		case w.Node == self:
			return w.Note
		case problem == "":
			problem = w.Note
		}
	}
	return problem
}

// isBlobArriving reports whether a pull that waits for the blob d waits for work that makes progress.
func (n *Node) isBlobArriving(d digest.Digest) bool {
	return n.blobs.IsReceiving(d) || n.mirror.IsVerifying(d)
}
