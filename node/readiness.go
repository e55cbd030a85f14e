package node

import (
	"cmp"
	"context"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

// Ready implements api.Health. It returns nil if the node can serve reads, otherwise the reason.
func (n *Node) Ready() error {
	if n.shutdownDelay.isActive.Load() || n.shutdownDelay.isLeaving.Load() {
		return oci.ErrUnavailable.Because("this node is stopping")
	}
	if why := n.displacedErr.Load(); why != nil {
		return *why
	}
	if why := n.joinErr.Load(); why != nil && !n.catalog.ServesAlone() {
		return oci.ErrUnavailable.Because("this node has not joined the mesh yet: %v", *why)
	}
	if err := n.rejoin.Ready(); err != nil && n.catalog.CheckDisk() == nil { // a read-only or stalled node cannot catch up
		return err
	}
	if err := n.catalog.Ready(); err != nil {
		return err
	}
	if err := n.applier.CheckOpen(); err != nil {
		return err
	}
	if len(n.members.Ring().Nodes()) == 0 { // onMembersChanged fills the ring shortly after the entry is applied
		return oci.ErrUnavailable.Because("the members of the mesh are not known yet")
	}
	if n.dataDir.CurrentState().Founding { // a directory in this state can be neither joined nor recovered
		return oci.ErrUnavailable.Because("this node is still creating its mesh")
	}
	return nil
}

// Writable implements api.Health. It returns nil if the node can accept pushes, otherwise the
// reason.
func (n *Node) Writable(ctx context.Context) error {
	if why := n.displacedErr.Load(); why != nil {
		return *why
	}
	if err := n.checkDisk(); err != nil {
		return err
	}
	if err := n.catalog.Writable(ctx); err != nil {
		return cmp.Or(n.catalog.CheckUpgraded(), err) // without a quorum too, it names whom to start
	}
	if err := n.failover.CheckSurvivorsAreBack(ctx); err != nil {
		return err
	}
	if n.isResealDue() { // an operator takes a 200 from /readyz?write as the sign to go on with the next round
		return oci.ErrUnavailable.Because("this node is encrypting the stored passwords and keys with its first secret")
	}
	return n.catalog.CheckSecondZone()
}
