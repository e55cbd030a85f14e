package node

// This file handles a leader whose data directory is an old copy, from before the mesh got members or voters that it
// has now. Those refuse it or are refused, so it would lead a second mesh. It refuses clients instead, and keeps its
// data. Only an operator can choose between the two histories.

import (
	"context"
	"slices"
	"time"

	"github.com/flotilla-registry/flotilla/api/oci"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/backoff"
)

// checkForUnknownMembers refuses clients if this leader meets a node of its mesh and epoch that it has never admitted.
// It sends nothing unless gossip shows such a node. attempts limits the requests to one that does not answer.
func (n *Node) checkForUnknownMembers(ctx context.Context, attempts *backoff.Schedule) {
	own := n.dataDir.CurrentState()
	if !own.IsMember() || n.catalog.Renewing() != "" {
		return
	}
	for _, p := range n.members.Peers() {
		if p.Cluster != own.Cluster || !n.isUnknownNode(p.ID) || !attempts.Allow(p.ID, time.Now()) {
			continue
		}
		limited, cancel := context.WithTimeout(ctx, joinTimeout)
		hello, err := n.fetchHello(limited, p.ID)
		isAdmitted := err == nil && hello.Cluster == own.Cluster && hello.Epoch == own.Epoch
		isProven := isAdmitted && n.catalog.Sync(limited) == nil && n.isUnknownNode(p.ID) // current metadata has every admission
		cancel()
		if isProven {
			n.refuseClientsAsOutdated(p.Name)
			return
		}
	}
}

// isUnknownNode reports whether id is certainly neither a member nor a removed one, according to the local metadata.
func (n *Node) isUnknownNode(id string) bool {
	if slices.ContainsFunc(n.catalog.Members(), func(m metadata.Member) bool { return m.ID == id }) {
		return false
	}
	isRemoved, err := n.catalog.WasRemoved(id)
	return err == nil && !isRemoved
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
		"to continue with that, run flotilla remove %[1]s there, delete everything but mesh.secret and blobs/ in this data folder, and start %[1]s with --join; "+
		"if %[2]s has no leader, or to keep this copy, see \"Virtual machine snapshots\" in docs/guides/operate/backup.md", n.cfg.Name, witness)
}

func (n *Node) outdatedProblem() string {
	if err := n.outdatedError(); err != nil {
		return err.Error()
	}
	return ""
}
