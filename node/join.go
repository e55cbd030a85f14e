package node

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/flotilla-registry/flotilla/api/oci"
	"github.com/flotilla-registry/flotilla/api/peer"
	"github.com/flotilla-registry/flotilla/mesh"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/trust"
)

const (
	retryJoin   = time.Second
	joinTime    = 15 * time.Second // one attempt at one member
	maxJoinBody = 1 << 20
)

// enterMesh brings this node into a mesh and returns once it belongs to one:
// the one it belonged to before, the one it founds, or the one it joins.
// A condition that may pass is retried without end and reported by Ready; an error is
// final.
func (n *Node) enterMesh(ctx context.Context) error {
	known := n.folder.known()
	switch {
	case known.Founding:
		return n.found(ctx)
	case known.Cluster != "":
		return n.returnTo(ctx, known.Cluster)
	case known.Returning != "":
		return n.join(ctx)
	case len(n.cfg.Expect) > 0:
		return n.expect(ctx)
	case len(n.cfg.Join) > 0:
		return n.join(ctx)
	}
	return n.found(ctx)
}

// returnTo brings back a node that was a member before. Its metadata may still be
// replaying the log; where the log is gone too, the node has to ask again, for the
// members' keys at least.
func (n *Node) returnTo(ctx context.Context, cluster string) error {
	if len(n.catalog.Members()) == 0 {
		if err := n.join(ctx); err != nil {
			return err
		}
	}
	if c := n.catalog.Cluster(); c.ID != "" && c.ID != cluster {
		return fmt.Errorf("the data folder %s is damaged: node.json names mesh %s, the metadata mesh %s", n.cfg.Data, cluster, c.ID)
	}
	return n.announce(ctx)
}

// found creates a mesh of one node. The folder records that until the metadata holds
// the mesh, so that a crash between the two ends in the same mesh and not in none.
func (n *Node) found(ctx context.Context) error {
	c := metadata.Cluster{ID: n.folder.known().Cluster, Epoch: 1, Replicas: n.cfg.Replicas, AllowSparse: n.cfg.AllowSparse}
	if c.ID == "" {
		c.ID = trust.NewID()
	}
	if err := n.enter(ctx, c, true); err != nil {
		return err
	}
	if err := n.catalog.Found(ctx, c, n.self()); err != nil {
		return fmt.Errorf("create a mesh: %w", err)
	}
	n.log.Info("created a new mesh", "mesh", c.ID, "zone", n.cfg.Zone, "secret", n.cfg.SecretFile)
	return n.enter(ctx, c, false)
}

// announce tells the mesh what may have changed since this member last ran. Other
// members may start slowly too: it is retried without end, while the node already
// serves.
func (n *Node) announce(ctx context.Context) error {
	if len(n.catalog.Members()) == 0 {
		return nil // admitted just now: the entry is on its way here
	}
	if err := n.meetSeeds(ctx); err != nil {
		return err
	}
	return n.retry(ctx, func(ctx context.Context) error {
		if n.isRemoved(ctx) { // it would never find a leader
			return final{ErrRemoved}
		}
		if err := checkLoopback(n.self(), n.catalog.Members()); err != nil && n.guessed {
			return fmt.Errorf("this machine has no network yet: %w", err)
		}
		err := n.catalog.Join(ctx, n.self())
		if errors.Is(err, oci.ErrDenied) {
			return final{fmt.Errorf("the mesh refuses this node: %w", err)}
		}
		return err
	})
}

// meetSeeds has a member try the addresses of --join. A refusal there ends it only if this
// node is the one that is wrong: it created a mesh where it was meant to join one, or its own
// members refuse its secret. All members have the same --join, and must not end because that
// node lost its disk.
func (n *Node) meetSeeds(ctx context.Context) error {
	if len(n.cfg.Join) == 0 {
		return nil
	}
	_, err := n.members.Join(ctx, n.cfg.Join)
	switch {
	case errors.Is(err, mesh.ErrOtherMesh):
		err = fmt.Errorf("the data folder %s belongs to mesh %s, --join names nodes of another: %w", n.cfg.Data, n.clusterID(), err)
	case !errors.Is(err, mesh.ErrSecret):
		return nil
	}
	if n.catalog.AlwaysAlone() || errors.Is(err, mesh.ErrSecret) && n.refusedByMembers(ctx) {
		return err
	}
	n.log.Warn("the nodes of --join refuse this node, perhaps because they were started with an empty data folder; trying the other members", "reason", err)
	return nil
}

// refusedByMembers reports whether other members run, and none of them accepts this node.
func (n *Node) refusedByMembers(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, joinTime)
	defer cancel()
	var accepted, refused atomic.Bool
	var asking sync.WaitGroup
	for _, m := range n.catalog.Members() {
		if m.ID == n.id() {
			continue
		}
		asking.Go(func() {
			if !n.runsAt(ctx, m) {
				return
			}
			if _, err := n.hello(ctx, m.ID); err == nil {
				accepted.Store(true)
			} else if ctx.Err() == nil {
				refused.Store(true)
			}
		})
	}
	asking.Wait()
	return refused.Load() && !accepted.Load()
}

// expect joins the mesh of any expected node. It creates one if all expected nodes
// answer, none belongs to a mesh, this node has the alphabetically first name, and all
// others promise that no other node may create one. The promises are durable and each
// node gives one, so one node at most creates a mesh, whatever their names are.
func (n *Node) expect(ctx context.Context) error {
	names := slices.Sorted(slices.Values(n.cfg.Expect))
	seeds := n.expectSeeds(names)
	founds := false
	err := n.retry(ctx, func(ctx context.Context) (err error) {
		if len(seeds) > 0 {
			if _, err := n.members.Join(ctx, seeds); errors.Is(err, mesh.ErrSecret) {
				return final{err}
			}
		}
		founds, err = n.gather(ctx, names)
		return err
	})
	if err == nil && founds {
		return n.found(ctx)
	}
	return err
}

// expectSeeds returns the gossip addresses of the expected nodes: those of --join, else
// hosts of their names.
func (n *Node) expectSeeds(names []string) []string {
	if len(n.cfg.Join) > 0 {
		return n.cfg.Join
	}
	var seeds []string
	_, port, _ := net.SplitHostPort(n.members.Address())
	for _, name := range names {
		if name != n.cfg.Name {
			seeds = append(seeds, net.JoinHostPort(name, port))
		}
	}
	return seeds
}

// gather asks all expected nodes once: it joins a mesh where one of them has one, and
// reports whether this node is to create it.
func (n *Node) gather(ctx context.Context, names []string) (founds bool, err error) {
	others := map[string]string{} // name -> UUID
	for _, p := range n.members.Peers() {
		if p.ID == n.id() {
			continue
		}
		hello, err := n.hello(ctx, p.ID)
		switch {
		case err != nil:
			return false, fmt.Errorf("%s does not answer on its peer port: %w", p.Name, sameAddress(p.Name, p.Addr, err))
		case hello.Cluster != "":
			return false, n.ask(ctx, p)
		case hello.Name == n.cfg.Name || others[hello.Name] != "":
			return false, fmt.Errorf("two nodes are called %s", hello.Name)
		}
		others[hello.Name] = p.ID
	}
	for _, name := range names {
		if name != n.cfg.Name && others[name] == "" {
			return false, fmt.Errorf("waiting for %s, one of --expect", name)
		}
	}
	if names[0] != n.cfg.Name {
		return false, fmt.Errorf("waiting for %s, the alphabetically first name of --expect, to create the mesh", names[0])
	}
	for _, name := range names[1:] {
		if err := n.askJoin(ctx, http.MethodPost, others[name], promisePath, nil, new(greeting)); err != nil {
			return false, fmt.Errorf("%s does not agree that this node creates the mesh: %w", name, err)
		}
	}
	return true, nil
}

// join asks the members that are found through --join until one admits this node. One
// that was a member before does not depend on --join, which may name the node that was lost.
func (n *Node) join(ctx context.Context) error {
	return n.retry(ctx, func(ctx context.Context) error {
		if len(n.catalog.Members()) > 0 {
			return nil // the log on this disk, replayed by now, had it all
		}
		var err error
		if len(n.cfg.Join) > 0 {
			_, err = n.members.Join(ctx, n.cfg.Join)
		}
		switch {
		case err == nil:
			err = errors.New("no member was found yet")
		case n.folder.known().mesh() != "": // gossip finds the members that this node knew
		case errors.Is(err, mesh.ErrSecret):
			return final{err}
		default:
			return err
		}
		for _, p := range n.members.Peers() {
			if p.ID == n.id() || p.Cluster == "" {
				continue
			}
			if err = n.ask(ctx, p); err == nil || errors.As(err, new(final)) {
				return err
			}
		}
		return err
	})
}

// final marks an error that trying again cannot cure.
type final struct{ error }

func (f final) Unwrap() error { return f.error }

// retry calls try until it succeeds, ctx ends or the error is final. Each new reason
// for a failure is logged once.
func (n *Node) retry(ctx context.Context, try func(context.Context) error) error {
	last := ""
	for {
		attempt, cancel := context.WithTimeout(oci.WithRequestID(ctx, newRequestID()), joinTime)
		err := try(attempt)
		cancel()
		if err == nil || ctx.Err() != nil {
			n.waiting.Store(nil)
			return ctx.Err()
		}
		if errors.As(err, new(final)) {
			return err
		}
		if err.Error() != last {
			n.log.Warn("could not join the mesh; retrying", "reason", err)
			last = err.Error()
		}
		n.waiting.Store(&err)
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-time.After(retryJoin):
		}
	}
}

// greeting is what a node tells any other that has the secret.
type greeting struct {
	Name    string         `json:"name"`
	Cluster string         `json:"cluster"`
	Epoch   metadata.Epoch `json:"epoch,omitempty"`
	Gone    bool           `json:"gone,omitempty"` // the node that asks was a member of this mesh and is not one any more
}

// request asks to become a member.
type request struct {
	metadata.Member
	Blank bool `json:"blank"` // the node holds nothing of the mesh's log, and does not know where it ended
}

// admission is the answer to a new member: the mesh and its members.
type admission struct {
	Cluster metadata.Cluster  `json:"cluster"`
	Members []metadata.Member `json:"members"`
}

// ask asks one member to admit this node, and enters its mesh.
func (n *Node) ask(ctx context.Context, p mesh.Peer) error {
	if own := n.folder.known().mesh(); own != "" && own != p.Cluster {
		return final{fmt.Errorf("the data folder %s belongs to mesh %s, but %s (%s) to mesh %s: use another folder, or other --join addresses",
			n.cfg.Data, own, p.Name, p.Addr, p.Cluster)}
	}
	if err := n.checkEpoch(ctx, p); err != nil {
		return err
	}
	asked := request{Member: n.self(), Blank: len(n.catalog.Status().Voters) == 0 && n.catalog.Renewing() == ""}
	var in admission
	if err := n.askJoin(ctx, http.MethodPost, p.ID, joinPath, asked, &in); err != nil {
		if errors.Is(err, oci.ErrDenied) {
			return final{fmt.Errorf("%s refuses this node: %w", p.Name, err)}
		}
		return fmt.Errorf("ask %s at its peer port %s to join: %w", p.Name, p.Addr, sameAddress(p.Name, p.Addr, err))
	}
	if err := n.catalog.RenewAmong(in.Cluster, in.Members); err != nil {
		return err
	}
	n.trust.SetProvisional(in.Members)
	n.hint(in.Members)
	if err := n.enter(ctx, in.Cluster, false); err != nil {
		return final{err}
	}
	n.log.Info("joined a mesh", "mesh", in.Cluster.ID, "through", p.Name, "zone", n.cfg.Zone)
	return nil
}

// checkEpoch keeps a node that was recovered from joining nodes that were not: they
// still have it as a member, and belong to the same mesh but for the epoch. A node that
// gives up its own recovery for another may find as many recoveries there.
func (n *Node) checkEpoch(ctx context.Context, p mesh.Peer) error {
	known := n.folder.known()
	if known.Returning == "" {
		return nil
	}
	hello, err := n.hello(ctx, p.ID)
	switch {
	case err != nil:
		return fmt.Errorf("%s does not answer on its peer port: %w", p.Name, err)
	case hello.Epoch == known.After || hello.Epoch.Recoveries() < known.After.Recoveries():
		return fmt.Errorf("%s is of epoch %s of the mesh, from before the recovery", p.Name, hello.Epoch)
	}
	return nil
}

// enter makes c this node's mesh everywhere: in the folder first, so that no other node
// learns of it before it is durable.
func (n *Node) enter(ctx context.Context, c metadata.Cluster, founding bool) error {
	if err := n.folder.enter(c, founding); err != nil {
		return err
	}
	if err := n.trust.Enter(c); err != nil {
		return err
	}
	if founding {
		return nil
	}
	// It has a time limit of its own; the end of ctx would look like a refusal.
	return n.members.UpdateMeta(context.WithoutCancel(ctx), n.meta(c.ID))
}

func (n *Node) hello(ctx context.Context, id string) (g greeting, err error) {
	err = n.askJoin(ctx, http.MethodGet, id, helloPath, nil, &g)
	return g, err
}

// askJoin sends one of the join requests, and reads a JSON answer.
func (n *Node) askJoin(ctx context.Context, method, id, path string, in, out any) error {
	return peer.Call(ctx, n.joinClient, peer.Request{Method: method, Node: id, Path: path, JSON: in, Join: true}, out)
}

// sameAddress explains why a node that gossip found cannot be reached: two machines
// behind NAT may both have the address 10.0.2.15, for example.
func sameAddress(name, addr string, err error) error {
	if !errors.Is(err, trust.ErrOwnAddress) {
		return err
	}
	return oci.ErrUnavailable.Because("%s announces the address %s, which is that of this node: start %[1]s with --advertise and an address that both machines can reach", name, addr)
}
