package line

import (
	"time"

	"github.com/opencontainers/go-digest"
)

// Refer suggests an idle node of this zone to s.Node, which is in another zone, if its source s.From
// also serves a local node. The remote node joins no chain, and local nodes are not moved for it,
// because links between zones are slow. If it is too early to name a node, the reply has Wait set.
func (l *Ledger) Refer(d digest.Digest, s Step, now time.Time) Turn {
	l.mu.Lock()
	defer l.mu.Unlock()
	n, _ := l.chains.Peek(d)
	if n == nil {
		return Turn{}
	}
	// Require a lead of slowGap: a node that is barely ahead may be no faster.
	f := &follower{node: s.Node, parent: s.From, offset: s.At + slowGap}
	children := n.countChildren(f, 0, now)
	if children[f.parent] == 0 {
		return Turn{}
	}

	if parent := n.chooseIdleParent(f, children, l.self, now); parent != nil {
		return Turn{From: assignAsParent(parent)}
	}
	return Turn{Wait: n.hasUnmeasuredNode(now)}
}

// hasUnmeasuredNode reports whether a node has begun its download so recently that its rate is unknown.
func (n *chain) hasUnmeasuredNode(now time.Time) bool {
	for _, f := range n.nodes {
		if !f.done && f.isActive(now) && f.sampleStart.IsZero() {
			return true
		}
	}
	return false
}
