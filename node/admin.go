package node

import (
	"context"
	"net/http"
	"slices"
	"sync"
	"time"

	"github.com/flotilla-registry/flotilla/api/oci"
	"github.com/flotilla-registry/flotilla/mesh"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/prefetch"
	"github.com/flotilla-registry/flotilla/node/trust"
)

// collectPath is where a member asks another to start a round of garbage collection.
const collectPath = "/node/collect"

// OperatorToken makes a token for the admin calls on the public port of any
// node, from the file that holds the mesh's secret: the first line of two.
func OperatorToken(secretFile string, now time.Time) (string, error) {
	return trust.OperatorToken(secretFile, now)
}

// member returns the member with this name or id.
func (n *Node) member(name string) (metadata.Member, error) {
	for _, m := range n.catalog.Members() {
		if m.Name == name || m.ID == name {
			return m, nil
		}
	}
	return metadata.Member{}, oci.ErrNotFound.Because("the mesh has no member called %.80q", name)
}

// Drain implements api.Members.
func (n *Node) Drain(ctx context.Context, name string, on bool) error {
	m, err := n.member(name)
	if err != nil {
		return err
	}
	if on && !slices.ContainsFunc(n.catalog.Members(), func(o metadata.Member) bool {
		return o.ID != m.ID && o.Weight > 0 && !o.Draining && !o.Out
	}) {
		return oci.ErrDenied.Because("no other member owns blobs, so none could take over those of %s", m.Name)
	}
	return n.catalog.Drain(ctx, m.ID, on)
}

// Remove implements api.Members.
func (n *Node) Remove(ctx context.Context, name string) error {
	m, err := n.member(name)
	if err != nil {
		return err
	}
	if len(n.catalog.Members()) == 1 {
		return oci.ErrDenied.Because("%s is the only member: stop it to end the mesh", m.Name)
	}
	return n.catalog.Remove(ctx, m.ID)
}

// Garbage implements api.Collector. Names come first: bytes are deleted only once
// no name refers to them.
func (n *Node) Garbage(ctx context.Context, most int) (g Garbage, err error) {
	if err := n.catalog.Sync(ctx); err != nil {
		return g, err
	}
	now := time.Now()
	names, err := n.catalog.Expirable(ctx, now, most+1)
	if err != nil {
		return g, err
	}
	later, err := n.catalog.Leftover(ctx, now)
	if err != nil {
		return g, err
	}
	g.LaterBytes, g.LaterAfter = later.Bytes, later.Until
	g.Entries = []GarbageEntry{}
	for _, c := range names {
		g.Entries = append(g.Entries, GarbageEntry{Kind: c.Kind, Where: c.Repo, Digest: c.Digest, Size: -1, Since: c.Since, Why: c.Why})
	}
	for _, m := range n.catalog.Members() {
		if len(g.Entries) > most {
			break
		}
		copies, err := n.blobs.GarbageOf(ctx, m.ID, most+1-len(g.Entries))
		if err != nil {
			g.Silent = append(g.Silent, m.Name)
		}
		if len(copies) > mesh.MaxCandidates {
			copies, g.More = copies[:mesh.MaxCandidates], true
		}
		for _, c := range copies {
			g.Entries = append(g.Entries, GarbageEntry{Kind: "bytes", Where: m.Name, Digest: c.Digest, Size: c.Size, Since: c.Used, Why: c.Why})
		}
	}
	if len(g.Entries) > most {
		g.Entries, g.More = g.Entries[:most], true
	}
	return g, nil
}

// Collect implements api.Collector. Every member that seems alive starts a round;
// one that cannot be asked starts its own within minutes.
func (n *Node) Collect(ctx context.Context) error {
	n.blobs.Wake()
	var asking sync.WaitGroup
	for _, id := range n.members.Alive() {
		if id == n.id() {
			continue
		}
		asking.Go(func() {
			if err := ask(ctx, n.memberClient, http.MethodPost, id, collectPath, nil, nil); err != nil {
				n.log.Info("a member did not start garbage collection", "member", id, "error", err)
			}
		})
	}
	asking.Wait()
	return nil
}

// SetCopies implements api.Tuner.
func (n *Node) SetCopies(ctx context.Context, actor string, copies int) error {
	return n.catalog.SetReplicas(ctx, actor, copies)
}

// KeepUntagged implements api.Collector.
func (n *Node) KeepUntagged(ctx context.Context, d time.Duration) error {
	return n.catalog.SetPolicy(ctx, metadata.Policy{UntaggedAfter: d})
}

// BeginScrub implements api.Checker. A round that is under way is followed by another.
func (n *Node) BeginScrub() {
	select {
	case n.scrubDue <- struct{}{}:
	default: // one is due already
	}
}

// StateHash implements api.Checker.
func (n *Node) StateHash(ctx context.Context) (index uint64, hash string, err error) {
	return n.catalog.StateHash(ctx)
}

// memberHandler serves the requests between members that are not about metadata or
// blobs.
func (n *Node) memberHandler() http.Handler {
	mux := http.NewServeMux()
	mux.HandleFunc("GET "+aboutPath, n.serveAbout)
	mux.HandleFunc("POST "+collectPath, func(http.ResponseWriter, *http.Request) { n.blobs.Wake() })
	mux.HandleFunc("POST "+purgePath, n.servePurge)
	mux.HandleFunc("POST "+prefetch.FetchPath, n.prefetch.FetchHandler(refuse))
	mux.Handle("/node/mirror/", n.mirror.Handler(refuse))
	return mux
}
