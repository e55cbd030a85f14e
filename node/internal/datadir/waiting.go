package datadir

// A managed node with changes that the recovered mesh lacks keeps running while it waits, and its
// orchestrator offers no way to run a command on the stopped node. Only the holder of the lock may change
// node.json, so flotilla recover --rejoin leaves its decision in a file, and the node carries it out.

import (
	"encoding/json"
	"fmt"
	"log/slog"
	"os"

	"github.com/flotilla-registry/flotilla/metadata"
)

// acceptedLossFile holds the LogPosition up to which the operator has given up the node's changes.
const acceptedLossFile = "accepted-loss.json"

// WaitingNode is the directory of a running node that has set its metadata aside, and joins only a mesh
// that has all its changes.
type WaitingNode struct{ dir *Dir }

// FindWaitingNode reports whether the node that runs in dir is such a node. It takes no lock.
func FindWaitingNode(dir string) (_ WaitingNode, isWaiting bool) {
	f := &Dir{Root: dir}
	if !IsUsed(dir) || f.loadIdentity() != nil {
		return WaitingNode{}, false
	}
	return WaitingNode{f}, f.state.MustKeepChanges
}

// PlanRejoin returns what the node would give up.
func (w WaitingNode) PlanRejoin() RejoinPlan { return w.dir.planPendingRejoin() }

// AcceptLoss lets the node give up its changes, and returns the directory that has the old metadata.
func (w WaitingNode) AcceptLoss(log *slog.Logger) (aside string, err error) {
	if err := w.dir.saveLost(w.PlanRejoin(), log); err != nil {
		return "", err
	}

	aside = metadata.Aside(w.dir.Path(CatalogDir))
	return aside, w.dir.writeJSON(acceptedLossFile, w.dir.state.LastChange)
}

// ApplyAcceptedLoss ends the wait of this node if WaitingNode.AcceptLoss was called for its changes.
func (f *Dir) ApplyAcceptedLoss() error {
	b, _ := os.ReadFile(f.Path(acceptedLossFile))
	var accepted LogPosition
	if json.Unmarshal(b, &accepted) != nil {
		return nil
	}

	// The file is deleted first, so that it cannot outlast a crash and apply to another recovery.
	if err := os.Remove(f.Path(acceptedLossFile)); err != nil {
		return fmt.Errorf("data folder: %w", err)
	}
	if state := f.CurrentState(); !state.MustKeepChanges || accepted != state.LastChange {
		return nil
	}

	plan := f.planPendingRejoin()
	return f.savePendingRejoin(plan.Cluster, plan.nextState())
}
