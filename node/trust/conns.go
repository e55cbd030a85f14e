package trust

import (
	"net"
	"time"
)

// removalGracePeriod is how long a removed member's connections stay open, so that the request that
// removed it still gets its response.
const removalGracePeriod = time.Second

// peerConn is the TCP connection underneath TLS between two nodes.
type peerConn struct {
	net.Conn
	trust   *Trust
	inbound bool   // accepted by this node, not dialled
	peerID  string // ID of the remote node, set after the handshake
}

// trackConn registers an HTTP connection, so that it is closed when the remote node stops being a
// member. It fails if the node was removed since the handshake.
//
// Raft streams are not tracked. Package metadata closes them, and the leader closes its own last, so
// that the removed member still receives the entry that removes it.
func (t *Trust) trackConn(c *peerConn, peer Identity) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	if _, known := t.pinnedKey(peer.ID); peer.Member && !known {
		return ErrNotMember
	}
	c.peerID = peer.ID
	t.conns[c] = struct{}{}
	return nil
}

// closeConnsOf closes the tracked connections to and from the node id. Inbound ones get
// removalGracePeriod to finish their responses; new requests on them are already refused. The caller
// holds t.mu.
func (t *Trust) closeConnsOf(id string) {
	for c := range t.conns {
		if c.peerID != id {
			continue
		}
		delete(t.conns, c)
		if c.inbound {
			time.AfterFunc(removalGracePeriod, func() { _ = c.Conn.Close() })
		} else {
			_ = c.Conn.Close()
		}
	}
}

// Close implements net.Conn.
func (c *peerConn) Close() error {
	c.trust.mu.Lock()
	delete(c.trust.conns, c)
	c.trust.mu.Unlock()
	if c.inbound && c.peerID != "" && c.trust.Left != nil {
		c.trust.Left(c.peerID)
	}
	return c.Conn.Close()
}
