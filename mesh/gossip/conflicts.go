package gossip

import (
	"slices"
	"strings"
	"time"
)

// Rival is a node that has been announced at two addresses for longer than a restart at a new
// address would explain.
type Rival struct {
	Name  string
	Addrs [2]string // the two gossip addresses
}

// addressConflict records that one node ID is announced at two addresses.
type addressConflict struct {
	addrs       [2]string // the two gossip addresses
	since, last time.Time // first and latest announcement of the current series
}

// conflictTTL is how long one conflicting announcement stays valid. It spans several state syncs,
// because the announcing node syncs with one member at a time, so each member hears from it only
// occasionally.
func (m *Members) conflictTTL() time.Duration { return 10 * m.timing.PushPull }

// recordConflict records that e was also announced at addr. The caller holds m.mu.
func (m *Members) recordConflict(e *peerState, addr string) {
	now := time.Now()
	r := &e.conflict
	if addr != e.Gossip {
		r.addrs = [2]string{e.Gossip, addr}
	}
	if now.Sub(r.last) > m.conflictTTL() {
		r.since = now
	}
	r.last = now
}

// recordClone records that the process at addr uses this node's ID, probably because the machine was
// cloned with its data directory. In a single-node mesh, no other member could report that conflict.
func (m *Members) recordClone(addr string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.cloneConflict.addrs = [2]string{m.selfAddr, addr}
	m.cloneConflict.last = time.Now()
	if m.logLimit.Allow("copied") {
		m.log.Error("another node runs on a copy of this node's data folder: each of them is a registry of its own; stop the copy, delete everything but mesh.secret in its data folder, and start it with --join and another --name", "address", addr)
	}
}

// Rivals returns the nodes that are announced at two addresses, sorted by name. Most likely one
// process runs on a copy of the other's data directory. A node that only moved is not listed,
// because its old address is declared down within Timing.PushPull.
func (m *Members) Rivals() (list []Rival) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, e := range m.entries {
		if r := e.conflict; time.Since(r.last) < m.conflictTTL() && r.last.Sub(r.since) > m.timing.PushPull {
			list = append(list, Rival{e.Name, r.addrs})
		}
	}
	if time.Since(m.cloneConflict.last) < m.conflictTTL() {
		list = append(list, Rival{m.meta.Name, m.cloneConflict.addrs})
	}
	slices.SortFunc(list, func(a, b Rival) int { return strings.Compare(a.Name, b.Name) })
	return list
}
