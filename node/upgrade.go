package node

import (
	"context"
	"fmt"
	"time"

	"github.com/flotilla-registry/flotilla/internal/backoff"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/stray"
	"github.com/flotilla-registry/flotilla/node/internal/window"
)

// upgradePollInterval is how often held work looks whether the last member has announced its level.
const upgradePollInterval = 100 * time.Millisecond

func (n *Node) newWindowChecker() window.Checker {
	return window.Checker{
		Guest:    n.prober,
		Member:   stray.Prober{Trust: n.trust, Network: n.cfg.Network},
		MinLevel: uint32(n.cfg.minLevel()),
	}
}

// refuseToStartBesideOldMembers must run before the metadata is opened.
func (n *Node) refuseToStartBesideOldMembers(ctx context.Context) error {
	state := n.dataDir.CurrentState()
	if state.Cluster == "" {
		return nil
	}

	mesh := metadata.Cluster{ID: state.Cluster, Epoch: state.Epoch}
	if err := n.newWindowChecker().CheckMembers(ctx, mesh, readKnownPeers(n.cfg.Data)); err != nil {
		return fmt.Errorf("%w: %w", ErrConfig, err)
	}
	return nil
}

// awaitUpgraded waits until the mesh accepts changes again after an upgrade from old data. It returns false if ctx ends.
func (n *Node) awaitUpgraded(ctx context.Context) bool {
	for n.catalog.CheckUpgraded() != nil {
		if !backoff.Sleep(ctx, upgradePollInterval) {
			return false
		}
	}
	return true
}

// goWhenUpgraded starts run after awaitUpgraded. Until then, it could not record what it has done, and would repeat it.
func (n *Node) goWhenUpgraded(ctx context.Context, run func(context.Context)) {
	n.running.Go(func() {
		if n.awaitUpgraded(ctx) {
			run(ctx)
		}
	})
}
