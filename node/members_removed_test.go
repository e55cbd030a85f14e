package node

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"slices"
	"strings"
	"testing"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/mesh/gossip"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/trust"
)

// TestRemovedNodeIsShutOut: a node that was removed and goes on all the same,
// with its key, its certificate and the secret, is a member nowhere: what it had
// open ends, what it opens is refused, and gossip alone lets nobody in.
func TestRemovedNodeIsShutOut(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 4)
		lead := c.leader(c.others()...)
		stolen := c.others(lead)[0]
		rest := c.others(stolen)
		as, id := c.nodes[stolen].trust, c.nodes[stolen].id()
		d := &trust.Dialer{Network: networkOf(t), Trust: as, Resolve: func(id string) (string, bool) {
			for _, i := range rest {
				if c.nodes[i].id() == id {
					return c.nodes[i].peerPort.Addr().String(), true
				}
			}
			return "", false
		}}
		const blob = "/blobs/sha256:0"
		open := map[string]net.Conn{}
		for _, i := range rest {
			for _, proto := range []string{trust.ProtoHTTP, trust.ProtoRaft} {
				conn, err := d.Dial(t.Context(), c.nodes[i].id(), proto, true)
				if err != nil {
					t.Fatal(err)
				}
				defer conn.Close()
				open[fmt.Sprintf("%s with %s", proto, c.cfgs[i].Name)] = conn
				if proto == trust.ProtoHTTP {
					if got := getOver(t, conn, blob); got == http.StatusForbidden {
						t.Fatal("a member is refused")
					}
				}
			}
		}

		end := c.ending(stolen)
		c.operate(lead, http.StatusAccepted, http.MethodDelete, "members/"+c.cfgs[stolen].Name)
		if err := c.ended("the end of the removed node", end); !errors.Is(err, ErrRemoved) {
			t.Errorf("the removed node ends with %v", err)
		}
		for what, conn := range open {
			ends(t, what, conn)
		}
		gossiper := outsider(t, id, as.GossipKeys())
		if _, err := gossiper.Join(t.Context(), []string{c.nodes[lead].GossipAddr()}); err != nil {
			t.Fatalf("gossip, which knows no members: %v", err)
		}
		for _, i := range rest {
			n := c.nodes[i]
			c.await("gossip of the removed node at "+n.cfg.Name, func() error {
				if !slices.ContainsFunc(n.members.Peers(), func(p gossip.Peer) bool { return p.ID == id && p.Gossip == gossiper.Address() }) {
					return errors.New("it is not heard of")
				}
				return nil
			})
			if slices.Contains(n.members.Alive(), id) || slices.Contains(ringIDs(n), id) || len(n.catalog.Members()) != len(rest) {
				t.Errorf("gossip made it a member at %s again", n.cfg.Name)
			}
			c.refusesRemoved(d, n)
		}
	})
}

// refusesRemoved holds that n grants the node behind d, which is none of its
// members any more, nothing but to hear so.
func (c *cluster) refusesRemoved(d *trust.Dialer, n *Node) {
	t := c.t
	t.Helper()
	if raftStream(t, d, n.id()) {
		t.Errorf("%s takes a raft stream", n.cfg.Name)
	}
	conn, err := d.Dial(t.Context(), n.id(), trust.ProtoHTTP, true)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	for _, path := range []string{"/blobs/sha256:0", "/uploads/0", "/metadata/readindex", collectPath} {
		if got := getOver(t, conn, path); got != http.StatusForbidden {
			t.Errorf("%s at %s: %d, want 403", path, n.cfg.Name, got)
		}
	}
	as := &Node{trust: d.Trust, joinClient: d.Client(false)}
	defer as.joinClient.CloseIdleConnections()
	c.await(n.cfg.Name+" to say that it is gone", func() error { // which it says only while it can prove it
		if g, err := as.fetchHello(t.Context(), n.id()); err != nil || !g.Gone {
			return fmt.Errorf("%+v: %w", g, err)
		}
		return nil
	})
	// Its own address is free again and answers as itself.
	self := n.selfMember()
	self.Name, self.Address = "back", servePeer(t, d.Trust)
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	defer cancel()
	if err := as.callJoinEndpoint(ctx, http.MethodPost, n.id(), joinPath, joinRequest{Member: self}, new(joinResponse)); !errors.Is(err, oci.ErrDenied) || !strings.Contains(err.Error(), "removed") {
		t.Errorf("%s lets it in again: %v", n.cfg.Name, err)
	}
}

func ringIDs(n *Node) (ids []string) {
	for _, o := range n.members.Ring().Nodes() {
		ids = append(ids, o.ID)
	}
	return ids
}

// TestRefusedByMembers: what members refuse this node is no verdict on its client.
func TestRefusedByMembers(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 3)
		lead := c.leader(c.others()...)
		here := c.others(lead)[0]
		others := slices.DeleteFunc(c.nodes[here].catalog.Members(), func(m metadata.Member) bool { return m.ID == c.nodes[here].id() })
		for _, i := range c.others(here) {
			c.nodes[i].trust.SetMembers(others)
		}
		const index = "application/vnd.oci.image.index.v1+json"
		c.do(here, http.StatusServiceUnavailable, http.MethodPut, "/v2/app/manifests/v1",
			fmt.Appendf(nil, `{"schemaVersion":2,"mediaType":%q,"manifests":[]}`, index), "Content-Type", index)
	})
}
