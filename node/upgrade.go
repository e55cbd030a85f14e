package node

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/backoff"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/health"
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

// upgradeWarnings names the members that keep the mesh read-only. It also names an old version that has started after
// the others, and so was never refused.
func (n *Node) upgradeWarnings(s admin.Status) []string {
	if err := n.catalog.CheckUpgraded(); err != nil {
		return []string{err.Error()}
	}

	var lines []string
	for _, m := range s.Members {
		if window.IsOutdated(m.Version) {
			lines = append(lines, fmt.Sprintf("%s runs %s, which cannot run beside this version: upgrade it", m.Name, m.Version))
		}
	}
	return lines
}

// nameOutdatedSites adds the names of the sites to their warning, for a client that may see names.
func (n *Node) nameOutdatedSites(s *admin.Status) {
	i := slices.IndexFunc(s.Warnings, func(w admin.Warning) bool { return w.Code == string(health.SitesOutdated) })
	if i < 0 {
		return
	}

	counted := s.Warnings[i].Message
	named := counted + " (" + health.AbbreviateNames(n.fleet.ListOutdated()) + ")"
	s.Warnings[i].Message = named
	if note := slices.Index(s.Notes, counted); note >= 0 {
		s.Notes[note] = named
	}
}
