package stray

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"

	"github.com/flotilla-registry/flotilla/internal/peer"
	"github.com/flotilla-registry/flotilla/mesh/gossip"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/address"
)

// maxAskedPeers limits the requests of a start in a large mesh.
const maxAskedPeers = 5

// Start describes a node that is about to start.
type Start struct {
	Name     string
	Mesh     string
	Epoch    metadata.Epoch
	LastAddr string        // its peer address in the last run, or ""
	Peers    []gossip.Peer // the nodes that it knew then
	// IsRecoveredElsewhere says that its data directory was both recovered and moved since the last run.
	IsRecoveredElsewhere bool
}

// CheckStart returns an error if the node is a clone. Silence proves nothing, so a node can move, and start without a
// network. The node's own peer port must still be closed, so that whoever answers is another process.
func (p Prober) CheckStart(ctx context.Context, s Start) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	var peersErr error
	var asking sync.WaitGroup
	asking.Go(func() { peersErr = p.checkWithPeers(ctx, s) })
	_, isRunning := p.greet(ctx, p.Trust.ID(), s.LastAddr)
	if isRunning {
		cancel()
	}
	asking.Wait()
	if isRunning {
		return explainClone(s.Name, s.LastAddr)
	}
	return peersErr
}

// checkWithPeers covers what happens while the original is down: a clone takes its place, or would fence its mesh.
func (p Prober) checkWithPeers(ctx context.Context, s Start) error {
	answers, asked := p.askPeers(ctx, s)
	votes := map[string]int{}
	for _, a := range answers {
		if s.IsRecoveredElsewhere && a.Value.Leader != "" && a.Value.Epoch < s.Epoch {
			return fmt.Errorf("this data folder was moved from %s and recovered, but the mesh of %s at %s still has a leader, and would be fenced: "+
				"run a copy only in a separate network; to fail over, stop the old nodes first", s.LastAddr, a.Member.Name, a.Member.Addr)
		}
		votes[a.Value.CallerAddr]++
	}
	for addr, count := range votes {
		if count <= asked/2 || addr == s.LastAddr { // a stray among the peers names the address of a clone
			continue
		}
		if _, isRunning := p.greet(ctx, p.Trust.ID(), addr); isRunning {
			return explainClone(s.Name, addr)
		}
	}
	return nil
}

// askPeers fetches the standings of some peers. It stops once one confirms the last address, so that a silent member does
// not delay an ordinary restart.
func (p Prober) askPeers(ctx context.Context, s Start) (answers []peer.Answer[gossip.Peer, standing], asked int) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	peers := slices.DeleteFunc(slices.Clone(s.Peers), func(known gossip.Peer) bool { return known.Cluster != s.Mesh })
	rand.Shuffle(len(peers), func(a, b int) { peers[a], peers[b] = peers[b], peers[a] })
	peers = peers[:min(len(peers), maxAskedPeers)]
	answers, _ = peer.Gather(ctx, peers, nil, 0, func(ctx context.Context, to gossip.Peer) (theirs standing, err error) {
		err = p.Call(ctx, address.ResolvePeerAddr(peers, to.Addr), newStandingRequest(to.ID, standingRequest{}), &theirs)
		if err == nil && theirs.CallerAddr == s.LastAddr && !s.IsRecoveredElsewhere {
			cancel()
		}
		return theirs, err
	})
	return answers, len(peers)
}

func explainClone(name, addr string) error {
	return fmt.Errorf("the data folder of %s is a copy: a node with its identity already runs at %s; to add this machine, delete everything but "+
		"mesh.secret in the folder, and start it with --join and another --name; to run that node here, stop the other process first", name, addr)
}
