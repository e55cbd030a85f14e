package metadata

import "github.com/flotilla-registry/flotilla/internal/oci"

// Raft's main loop waits for each write to the log, while other goroutines keep sending and answering heartbeats. A leader
// whose disk stalls would therefore keep the lead and commit nothing (hashicorp/raft#503). So a stalled replica is
// suspended: the transport sends no entries or heartbeats, and refuses all RPCs. To Raft that is a partition, which is safe
// at any moment, and from which the replica returns once the write has ended. Meanwhile it serves reads like any node
// that is cut off.

var errStalled = oci.ErrUnavailable.Because("this node's disk does not complete writes: check the disk")

// isSuspended reports whether this replica takes no part in Raft because its disk is stalled. The only voter is never
// suspended, because no other could lead.
func (c *Catalog) isSuspended() bool {
	return c.startedRaft.Load() != nil && c.logs.IsStalled() && !c.isSoleVoter()
}

// logStall logs the beginning and the end of a stall.
func (c *Catalog) logStall(isStalled bool) {
	if isStalled {
		c.log.Error("the disk does not complete a write to the Raft log: this node serves what it holds, and refuses pushes")
		return
	}
	c.log.Info("the disk completes writes to the Raft log again")
}
