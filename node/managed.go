package node

// With Config.Managed, an orchestrator runs the node, and no operator is there to prepare its data
// directory. The node takes those steps itself, at startup and before any component is open. A running
// node that needs one records that on disk and stops, and Run starts it again.

import (
	"errors"

	"github.com/flotilla-registry/flotilla/node/internal/datadir"
)

// errRecoveryDue stops the node that has been chosen to recover the mesh.
var errRecoveryDue = errors.New("this node was chosen to recover the mesh, and restarts for that")

// isRepairedAtStart reports whether the next start removes the cause of err, with which the node has
// stopped.
func (n *Node) isRepairedAtStart(err error) bool {
	return n.cfg.Managed && (errors.Is(err, errRecoveryDue) || errors.Is(err, datadir.ErrFenced) ||
		(errors.Is(err, ErrRemoved) && n.dataDir.CurrentState().IsRetired))
}
