package node

// With Config.Managed, an orchestrator runs the node, and no operator is there to prepare its data
// directory. The node takes those steps itself, at startup and before any component is open. A running
// node that needs one records that on disk and stops, and Run starts it again. Other nodes take these
// steps only for flotilla failover, and after flotilla recover --rejoin.

import (
	"errors"
	"slices"

	"github.com/flotilla-registry/flotilla/node/internal/datadir"
)

// errRecoveryDue stops the node that has been chosen to recover the mesh.
var errRecoveryDue = errors.New("this node was chosen to recover the mesh, and restarts for that")

// isRepairedAtStart reports whether the next start may remove the cause of err, with which the node has
// stopped. That of a fenced node compares the logs, and fails unless the node may rejoin.
func (n *Node) isRepairedAtStart(err error) bool {
	isRetired := errors.Is(err, ErrRemoved) && n.dataDir.CurrentState().IsRetired
	return errors.Is(err, errRecoveryDue) || errors.Is(err, datadir.ErrFenced) || (isRetired && n.mayRenewIdentity())
}

// NeedsOperator reports whether every start would end like the Run that has returned err, so that a supervisor should not
// restart the node. A fenced node that could not reach the recovered mesh needs none: its next start may rejoin.
func NeedsOperator(err error) bool {
	causes := []error{ErrConfig, ErrRemoved, datadir.ErrRejoinNeeded, errNewerChanges}
	return slices.ContainsFunc(causes, func(cause error) bool { return errors.Is(err, cause) })
}

// mayRenewIdentity reports whether this node joins again as a new member once it finds that it was removed.
func (n *Node) mayRenewIdentity() bool {
	return n.cfg.Managed || n.dataDir.CurrentState().MayRenewIdentity
}
