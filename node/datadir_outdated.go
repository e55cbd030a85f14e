package node

// This file handles a leader whose data directory is an old copy, from before the mesh got members or voters that it
// has now. Those refuse it or are refused, so it would lead a second mesh. It refuses clients instead, and keeps its
// data. Only an operator can choose between the two histories.

import (
	"context"
	"slices"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

// checkForUnknownMembers refuses clients if a node that this leader has never admitted has a later history of the mesh.
func (n *Node) checkForUnknownMembers(ctx context.Context) {
	if !n.dataDir.CurrentState().IsMember() || n.catalog.Renewing() != "" {
		return
	}
	if witness := n.strays.FindWitness(ctx); witness != "" {
		n.refuseClientsAsOutdated(witness)
	}
}

// clearMarkOfIgnoredStray returns a node to service that took itself for outdated because of a node in --ignore-stray.
func (n *Node) clearMarkOfIgnoredStray() error {
	witness := n.dataDir.CurrentState().OutdatedBy
	if witness == "" || !slices.Contains(n.cfg.IgnoreStrays, witness) {
		return nil
	}
	n.log.Warn("this node no longer counts as outdated, because of --ignore-stray", "stray", witness)
	return n.dataDir.SaveOutdatedBy("")
}

// refuseClientsAsOutdated takes this node out of service, also after restarts, because witness has a later history.
func (n *Node) refuseClientsAsOutdated(witness string) {
	n.markOutdated(witness)
	if catalog := n.openedCatalog.Load(); catalog != nil { // otherwise the witness proves it again
		catalog.Withdraw(*n.displacedErr.Load())
	}
	if err := n.dataDir.SaveOutdatedBy(witness); err != nil {
		n.log.Warn("after a restart, this node will serve clients for a moment", "error", err)
	}
}

func (n *Node) markOutdated(witness string) {
	err := n.explainOutdated(witness)
	n.displacedErr.Store(&err)
	n.log.Error("this node serves no clients", "reason", err)
}

// outdatedError returns why this node must not take part in Raft, or nil.
func (n *Node) outdatedError() error {
	if witness := n.dataDir.CurrentState().OutdatedBy; witness != "" {
		return n.explainOutdated(witness)
	}
	return nil
}

func (n *Node) explainOutdated(witness string) error {
	return oci.ErrUnavailable.Because("%s runs on an old copy of its data folder, and %s has a later history of this mesh: "+
		"if %[1]s was never reset, and %[2]s comes from a copy of the mesh, restart %[1]s with --ignore-stray %[2]s, which keeps all data; "+
		"to continue with the history of %[2]s, run flotilla remove %[1]s there, delete everything but mesh.secret and blobs/ in this data folder, and start %[1]s with --join; "+
		"if %[2]s has no leader, or to keep this copy, see \"Virtual machine snapshots\" in docs/guides/operate/failover.md", n.cfg.Name, witness)
}

func (n *Node) outdatedProblem() string {
	if err := n.outdatedError(); err != nil {
		return err.Error()
	}
	return ""
}
