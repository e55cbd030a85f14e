package node

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/flotilla-registry/flotilla/api"
	"github.com/flotilla-registry/flotilla/api/auth"
	"github.com/flotilla-registry/flotilla/node/mirror"
)

func (n *Node) openMirror() *mirror.Mirror {
	var pause time.Duration // the default
	if n.cfg.Quick {
		pause = 100 * time.Millisecond
	}
	return mirror.New(mirror.Config{
		ID:        n.id(),
		Zone:      n.cfg.Zone,
		Outside:   !n.cfg.NoOutside,
		Version:   n.cfg.Version,
		Catalog:   n.catalog,
		Ring:      n.members.Ring,
		Held:      n.disk.Has,
		Client:    n.memberClient,
		Seal:      n.trust.Seal,
		Unseal:    n.trust.Unseal,
		Immutable: func(repo, tag string) bool { return n.auth.Immutable(repo, tag) },
		Pinned:    n.prefetch.AnyZonePins,
		Pause:     pause,
		Rate:      n.cfg.sizes.repair,
		Log:       n.log,

		CheckUpstreamLevel: func() error { return api.CheckUpstreamLevel(n.catalog) },
		AdviseOnUpstream:   n.whoSees,
		Public:             func(repo string) bool { return n.auth.Allow(auth.Principal{}, repo, auth.Pull) == nil },
		Linking:            n.catalog.Linking,
		ProvenanceDir:      n.folder.path("provenance"),
	})
}

// Upstreams implements api.UpstreamKeeper.
func (n *Node) Upstreams(ctx context.Context) ([]UpstreamStatus, error) {
	all, err := n.mirror.Upstreams(ctx)
	names := n.nodeNames()
	for i := range all {
		all[i].Coordinator = names[all[i].Coordinator].Name
	}
	return all, err
}

// UpstreamSettings implements api.UpstreamKeeper.
func (n *Node) UpstreamSettings() ([]Upstream, error) { return n.mirror.Settings() }

// CheckUpstream implements api.UpstreamKeeper.
func (n *Node) CheckUpstream(u Upstream) (Upstream, error) { return mirror.Check(u) }

// AddUpstream implements api.UpstreamKeeper.
func (n *Node) AddUpstream(ctx context.Context, actor string, u Upstream) (UpstreamChange, error) {
	return n.mirror.Add(ctx, actor, u)
}

// whoSees tells who may pull what is mirrored of u.
func (n *Node) whoSees(u Upstream) (notes []string) {
	repo, _ := n.mirror.Resolve(u.Host, "any/any")
	folder, _, _ := strings.Cut(repo, "/")
	names := folder + "/**"
	if u.Host == "*" {
		repo, names = "any/any", "**"
	}
	anybody := n.auth.Open() || n.auth.Allow(auth.Principal{}, repo, auth.Pull) == nil
	if !anybody {
		notes = append(notes, fmt.Sprintf(`only accounts that may pull %s get its images; for anybody to get them, the access policy needs anonymous: {pull: ["%[1]s"]}`, names))
	}
	if u.Username != "" || u.Helper != "" {
		who := "who may pull %s here"
		if anybody {
			who = "anybody who reaches this registry"
		}
		notes = append(notes, fmt.Sprintf("%s can pull what the mesh's account may read there, private images too", strings.ReplaceAll(who, "%s", names)))
	}
	return notes
}

// RemoveUpstream implements api.UpstreamKeeper.
func (n *Node) RemoveUpstream(ctx context.Context, actor, host string) (UpstreamChange, error) {
	return n.mirror.Remove(ctx, actor, host)
}

// resealPasswords moves the upstreams' passwords to this node's first secret. It retries until the
// mesh has a quorum or ctx ends.
func (n *Node) resealPasswords(ctx context.Context) {
	for n.mirror.ResealPasswords(ctx) != nil {
		select {
		case <-ctx.Done():
			return
		case <-time.After(retryJoin):
		}
	}
}
