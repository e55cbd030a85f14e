package node

import (
	"context"
	"net/http"
	"slices"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/backoff"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/peer"
	"github.com/flotilla-registry/flotilla/internal/progress"
	"github.com/flotilla-registry/flotilla/mesh"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/health"
	"github.com/flotilla-registry/flotilla/node/internal/tolerance"
	"github.com/flotilla-registry/flotilla/node/trust"
)

// collectPath is the peer route that makes a member start garbage collection.
const collectPath = "/node/collect"

// OperatorToken returns a token for the admin API of any node. It is derived from the mesh secret in
// secretFile; of two secrets, the first is used.
func OperatorToken(secretFile string, now time.Time) (string, error) {
	return trust.OperatorToken(secretFile, now)
}

// findMember returns the member with the given name or ID.
func (n *Node) findMember(name string) (metadata.Member, error) {
	for _, m := range n.catalog.Members() {
		if m.Name == name || m.ID == name {
			return m, nil
		}
	}
	return metadata.Member{}, oci.ErrNotFound.Because("the mesh has no member called %.80q", name)
}

// Drain implements api.Members.
func (n *Node) Drain(ctx context.Context, name string, on bool) error {
	m, err := n.findMember(name)
	if err != nil {
		return err
	}
	if on && !slices.ContainsFunc(n.catalog.Members(), func(o metadata.Member) bool {
		return o.ID != m.ID && o.Weight > 0 && !o.Draining && !o.Out
	}) {
		return oci.ErrDenied.Because("no other member stores blobs, so none could take over those of %s", m.Name)
	}
	if on && !n.members.Ring().KeepsTwoZonesWithout(m.ID) {
		return oci.ErrDenied.Because("without %s, only one zone would store blobs: add a node to zone %s first, or run flotilla settings set survive node, unless that zone has taken over", m.Name, m.Zone)
	}
	return n.catalog.Drain(ctx, m.ID, on)
}

// ForecastVotesWithout implements api.Members. It takes all links for working.
func (n *Node) ForecastVotesWithout(name string) (admin.VotesStatus, error) {
	drained, err := n.findMember(name)
	if err != nil {
		return admin.VotesStatus{}, err
	}
	leaving := []string{drained.ID}
	for _, m := range n.catalog.Members() {
		if m.Draining {
			leaving = append(leaving, m.ID)
		}
	}

	raft := metadata.Status{Voters: n.catalog.PlanVotersWithout(leaving)}
	if len(raft.Voters) > 0 {
		raft.Leader = raft.Voters[0]
	}
	members := n.buildMemberStatuses(raft, meshSnapshot{})
	members = slices.DeleteFunc(members, func(m admin.MemberStatus) bool { return slices.Contains(leaving, m.ID) })

	losses := tolerance.Assess(members, n.members.Ring().Without(leaving...), func(_, _ string) bool { return false })
	goal := survivalGoal(n.catalog.Cluster())
	return health.RefineFaultTolerance(health.SummarizeVoters(members), members, losses, goal), nil
}

// Remove implements api.Members. It also takes the name of a node that a failover has removed.
func (n *Node) Remove(ctx context.Context, name string) error {
	m, err := n.findMember(name)
	if err != nil {
		return n.split.DeclareGone(ctx, name)
	}
	if len(n.catalog.Members()) == 1 {
		return oci.ErrDenied.Because("%s is the only member: stop it to end the mesh", m.Name)
	}
	return n.catalog.Remove(ctx, m.ID)
}

// Garbage implements api.Collector. It lists metadata entries before blobs, because a blob is
// deleted only after nothing refers to it.
func (n *Node) Garbage(ctx context.Context, limit int) (g admin.Garbage, err error) {
	if err := n.catalog.Sync(ctx); err != nil {
		return g, err
	}
	names, later, err := n.catalog.PreviewExpiry(ctx, time.Now(), limit+1)
	if err == nil {
		later, err = n.catalog.AddDeleted(later)
	}
	if err != nil {
		return g, err
	}
	g.LaterBytes = later.Bytes
	g.LaterAfter = later.Until
	g.IdleUploadBytes = n.sumIdleUploadBytes(ctx)
	g.Entries = []admin.GarbageEntry{}
	for _, c := range names {
		g.Entries = append(g.Entries, admin.GarbageEntry{Kind: c.Kind, Where: c.Repo, Digest: c.Digest, Size: -1, Since: c.Since, Why: c.Why})
	}
	for _, m := range n.catalog.Members() {
		if len(g.Entries) > limit {
			break
		}
		progress.Begin(ctx, "checking the blobs of "+m.Name)
		copies, err := n.blobs.GarbageOf(ctx, m.ID, limit+1-len(g.Entries))
		if err != nil {
			g.Silent = append(g.Silent, m.Name)
		}
		if len(copies) > mesh.MaxCandidates {
			copies = copies[:mesh.MaxCandidates]
			g.More = true
		}
		for _, c := range copies {
			g.Entries = append(g.Entries, admin.GarbageEntry{Kind: "bytes", Where: m.Name, Digest: c.Digest, Size: c.Size, Since: c.Used, Why: c.Why})
		}
	}
	if len(g.Entries) > limit {
		g.Entries = g.Entries[:limit]
		g.More = true
	}
	return g, nil
}

// collectTimeout is how long a member may take to confirm that it starts garbage collection.
const collectTimeout = 10 * time.Second

// Collect implements api.Collector. It triggers garbage collection on every member that is up. A
// member that misses the request collects on its own within minutes.
func (n *Node) Collect(ctx context.Context) error {
	n.startLocalCollection()
	others := slices.DeleteFunc(slices.Clone(n.members.Alive()), func(id string) bool { return id == n.id() })
	silent := peer.Broadcast(ctx, others, nil, collectTimeout, func(ctx context.Context, id string) error {
		return callMember(ctx, n.memberClient, http.MethodPost, id, collectPath, nil, nil)
	})
	for _, s := range silent {
		n.log.Info("a member did not start garbage collection", "member", s.Member, "error", s.Err)
	}
	return nil
}

func (n *Node) startLocalCollection() {
	n.blobs.Wake()
	n.disk.RemoveAbandonedUploads()
}

// SetCopies implements api.Tuner.
func (n *Node) SetCopies(ctx context.Context, actor string, copies int) error {
	return n.catalog.SetReplicas(ctx, actor, copies)
}

// KeepUntagged implements api.Collector.
func (n *Node) KeepUntagged(ctx context.Context, d time.Duration) error {
	return n.catalog.SetPolicy(ctx, metadata.Policy{UntaggedAfter: d})
}

// BeginScrub implements api.Checker. If a scrub is running, another one follows it.
func (n *Node) BeginScrub() {
	backoff.Wake(n.scrubDue)
}

// StateHash implements api.Checker.
func (n *Node) StateHash(ctx context.Context) (index uint64, hash string, err error) {
	return n.catalog.StateHash(ctx)
}
