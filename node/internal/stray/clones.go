package stray

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/flotilla-registry/flotilla/internal/backoff"
	"github.com/flotilla-registry/flotilla/mesh/gossip"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/address"
)

// cloneWarningTTL is how long a recovered clone is reported after its last connection.
const cloneWarningTTL = 5 * time.Minute

// Clones finds clones that could not reach their originals when they started. Set its exported fields before its first use.
type Clones struct {
	Prober  Prober
	Catalog Catalog
	Gossip  Gossip

	mu        sync.Mutex
	recovered map[string]recoveredClone // by the UUID of the original
}

// recoveredClone is a clone on which flotilla recover has begun an epoch.
type recoveredClone struct {
	epoch    metadata.Epoch
	lastSeen time.Time
}

// WatchOldAddress returns an error if another process with this node's identity answers at the address in its member
// record. It returns nil once the mesh has recorded peerAddr, so that an old machine cannot end a node that has moved.
//
// It calls announce while the current record has another address at which nobody answers. The announcement at the start
// misses a record that a clone has changed, because it compares with the metadata from before.
func (c *Clones) WatchOldAddress(ctx context.Context, peerAddr, gossipAddr string, interval time.Duration, announce func()) error {
	var attempts backoff.Schedule
	for backoff.Sleep(ctx, interval) {
		isCurrent := c.Catalog.Proven()
		own, isMember := findMember(c.Catalog, c.Prober.Trust.ID())
		if !isMember || (isCurrent && own.Address == peerAddr) || len(c.Catalog.Members()) == 1 {
			return nil
		}
		if own.Address == peerAddr || !attempts.Allow(own.Address, time.Now()) {
			continue
		}
		if other, isRunning := c.Prober.greet(ctx, own.ID, own.Address); isRunning && other.Gossip != gossipAddr {
			return explainClone(own.Name, own.Address)
		}
		if isCurrent {
			announce()
		}
	}
	return nil
}

// IsRecoveredClone reports whether the process that has shown the key of member id, and a later epoch than own, is a clone.
// The verdict is remembered, so that the original can be restarted.
func (c *Clones) IsRecoveredClone(ctx context.Context, id string, own, later metadata.Epoch) bool {
	c.mu.Lock()
	isKnown := c.recovered[id].epoch == later
	c.mu.Unlock()
	member, _ := findMember(c.Catalog, id)
	if !isKnown && id != c.Prober.Trust.ID() && !c.runsInEpoch(ctx, member, own) {
		// Members often first connect to a clone when its original stops. Gossip has then seen both for a while.
		return slices.ContainsFunc(c.Gossip.Rivals(), func(r gossip.Rival) bool { return r.Name == member.Name })
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.recovered == nil {
		c.recovered = map[string]recoveredClone{}
	}
	c.recovered[id] = recoveredClone{epoch: later, lastSeen: time.Now()}
	return true
}

// runsInEpoch reports whether m answers at its recorded address, in epoch. For a host name it tries DNS too, because gossip
// may lead to the clone.
func (c *Clones) runsInEpoch(ctx context.Context, m metadata.Member, epoch metadata.Epoch) bool {
	addrs := slices.Compact([]string{address.ResolvePeerAddr(c.Gossip.Peers(), m.Address), m.Address})
	return slices.ContainsFunc(addrs, func(addr string) bool {
		theirs, isRunning := c.Prober.greet(ctx, m.ID, addr)
		return isRunning && theirs.Epoch == epoch
	})
}

// DescribeRecoveredClones returns a warning for each member whose recovered clone has lately been refused.
func (c *Clones) DescribeRecoveredClones() (lines []string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, m := range c.Catalog.Members() {
		if time.Since(c.recovered[m.ID].lastSeen) < cloneWarningTTL {
			lines = append(lines, fmt.Sprintf("a copy of the data folder of %s was recovered, and runs as a second registry: stop the copy; "+
				"if it is meant to replace this mesh, stop these nodes instead", m.Name))
		}
	}
	return lines
}

// FindOriginals returns, by UUID, the recorded addresses of the members that answer there although gossip shows them
// elsewhere. Gossip switches to a running clone when the original restarts, and does not switch back.
func (c *Clones) FindOriginals(ctx context.Context) map[string]string {
	originals := map[string]string{}
	for _, m := range c.Catalog.Members() {
		announced, isKnown := c.Gossip.Addr(m.ID)
		if isKnown && announced != m.Address && m.ID != c.Prober.Trust.ID() && c.runsInEpoch(ctx, m, c.Catalog.Cluster().Epoch) {
			originals[m.ID] = m.Address
		}
	}
	return originals
}
