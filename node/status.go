package node

import (
	"cmp"
	"context"
	"slices"
	"sync"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/bucket"
	"github.com/flotilla-registry/flotilla/node/internal/census"
	"github.com/flotilla-registry/flotilla/node/internal/health"
	"github.com/flotilla-registry/flotilla/node/internal/tolerance"
)

// statusReport is a Status together with the details of its warnings, which only the web pages show.
type statusReport struct {
	admin.Status
	warnings []health.Warning
}

// Status returns the state of the mesh as this node sees it.
func (n *Node) Status(ctx context.Context) admin.Status { return n.buildStatusReport(ctx).Status }

func (n *Node) buildStatusReport(ctx context.Context) statusReport {
	raft := n.catalog.Status()
	c := n.catalog.Cluster()
	var atRisk census.Summary // not part of the snapshot, which may be older than the last push
	var counting sync.WaitGroup
	counting.Go(func() { atRisk = n.census.Summarize(ctx) })
	var running *sitelist.RunningSummary
	counting.Go(func() { running = n.machines.Summarize(ctx) })
	var saved *admin.BucketStatus
	counting.Go(func() { saved = n.bucket.Summarize(ctx) })
	snapshot := n.cachedMeshSnapshot(ctx)
	counting.Wait()
	s := admin.Status{
		Copies:         snapshot.copies,
		Zones:          snapshot.zones,
		Transfers:      snapshot.transfers,
		TransfersTotal: snapshot.transferCount,
		Running:        running,
		Bucket:         saved,

		Node:    admin.NodeStatus{ID: n.id(), Name: n.cfg.Name, Zone: n.cfg.Zone, Version: n.cfg.Version},
		Cluster: n.describeCluster(c),
		Health:  "ok",
		Leader:  raft.Leader,
		Term:    raft.Term,
		Commit:  raft.Commit,
		Applied: raft.Applied,
		Members: n.buildMemberStatuses(raft, snapshot),
	}
	s.RemovedNodes, _ = n.split.ListRemovedNodes() // warnOfRemovedNodes reports an error
	linkWarnings, refusal := n.addLinksAndFaultTolerance(&s, snapshot)
	s.VotesMoving = raft.Leader != "" && !n.catalog.VotesInPlace()
	s.Disk = n.describeDisk()
	if err := n.Ready(); err != nil {
		s.Health = err.Error()
	} else if err := n.checkDisk(); err != nil {
		s.Health = err.Error()
	} else if raft.Leader == "" {
		s.Health = health.DescribeMissingLeader(s)
	}
	if lines := n.upgradeWarnings(s); len(lines) > 0 {
		setMeshProblem(&s, lines[0])
	}
	atRisk.Fill(&s)
	if s.Copies.Unavailable > 0 && s.Bucket.IsFailing() {
		setMeshProblem(&s, "some images cannot be pulled, and "+bucket.DescribeHealth(s.Bucket))
	}
	setMeshProblem(&s, n.catalog.DescribeSplit())
	setMeshProblem(&s, atRisk.Problem(s.Copies))
	setMeshProblem(&s, n.newBrokenImageService().Problem(ctx))
	snapshot.backlog.isNew = snapshot.copies.Short == 0 && time.Since(atRisk.ShortSince) < shortNoteDelay
	causes, others := splitCausesOfLag(n.collectWarnings(ctx, s, snapshot, linkWarnings), s.Members)
	warnings := slices.Concat(causes, others)
	n.assessment.store(warnings)
	var notes []health.Warning
	for _, w := range warnings {
		s.Warnings = append(s.Warnings, w.WithRemedy(s).Warning)
		if w.Node == "" || w.Note != s.Health { // people need not read a node's problem twice
			notes = append(notes, w)
			s.Notes = append(s.Notes, w.Note)
		}
	}
	if len(causes) > 0 {
		setMeshProblem(&s, causes[0].Note)
	}
	if len(linkWarnings) > 0 {
		setMeshProblem(&s, linkWarnings[0].Problem)
	}
	if refusal != "" {
		setMeshProblem(&s, refusal+", so the mesh is read-only")
	}
	setMeshProblem(&s, bucket.DescribeHealth(s.Bucket))
	setMeshProblem(&s, describeFailingRequests(warnings, s.Node.Name))
	s.JudgeWarnings()
	return statusReport{Status: s, warnings: notes}
}

// statusForClient returns the status to show to a client. If digests is false, it removes blob digests,
// any message that may contain one, and the address of the bucket.
func (n *Node) statusForClient(ctx context.Context, digests bool) admin.Status {
	s := n.Status(ctx)
	if digests {
		n.nameOutdatedSites(&s)
		return s
	}
	s.Bucket = bucket.Redact(s.Bucket)
	s.Transfers = slices.Clone(s.Transfers) // the slice belongs to the cached snapshot, which other requests share
	for i := range s.Transfers {
		s.Transfers[i].Digest = ""
	}
	for _, m := range s.Members {
		if m.Failing != nil {
			m.Failing.Why = ""
		}
	}
	return s
}

// survivalGoal returns the value of ClusterStatus.Survive for c.
func survivalGoal(c metadata.Cluster) string {
	if c.SurviveZone {
		return admin.SurviveZone
	}
	return admin.SurviveNode
}

// placementStanding returns the value of MemberStatus.Standing for m: "in", "out" or "draining".
func placementStanding(m metadata.Member) string {
	switch {
	case m.Draining:
		return "draining"
	case m.Out:
		return "out"
	}
	return "in"
}

func (n *Node) buildMemberStatuses(raft metadata.Status, snapshot meshSnapshot) []admin.MemberStatus {
	alive := n.members.Alive()
	out := []admin.MemberStatus{}
	for _, m := range n.catalog.Members() {
		state := admin.MemberStatus{ID: m.ID, Name: m.Name, Zone: m.Zone, Weight: m.Weight, Role: "joining", State: "down", Standing: placementStanding(m), Address: m.Address, ClockAhead: snapshot.clockSkews[m.ID].Round(time.Second), NoVote: m.NoVote, FailureDomain: m.Domain}
		if a, ok := snapshot.reports[m.ID]; ok {
			state.Version = a.Version
			state.Level = a.Level
			state.Disk = a.Disk
			state.CertificateExpires = a.CertificateExpires
			state.LevelHeld = a.LevelHeld
			state.Deltas = a.Deltas
			if len(a.Failures) > 0 {
				state.Failing = &admin.Failing{Blobs: len(a.Failures), Why: a.Failures[0].Why}
			}
		}
		switch {
		case m.ID == raft.Leader:
			state.Role = "leader"
		case slices.Contains(raft.Voters, m.ID):
			state.Role = "voter"
		case slices.Contains(raft.Replicas, m.ID):
			state.Role = "replica"
		}
		if slices.Contains(alive, m.ID) {
			state.State = "up"
		} else {
			state.LastUp = n.lastUp.get(m.ID)
		}
		out = append(out, state)
	}
	slices.SortFunc(out, func(a, b admin.MemberStatus) int { return cmp.Compare(a.Name, b.Name) })
	return out
}

// addLinksAndFaultTolerance fills in the broken links and the Votes field of s. It returns the warnings about
// links, and the reason why the mesh refuses pushes, or "" if it accepts them.
func (n *Node) addLinksAndFaultTolerance(s *admin.Status, snapshot meshSnapshot) (notes []health.Warning, refusal string) {
	links := n.links.View()
	hasOwnFault := func(id string) bool {
		return slices.ContainsFunc(n.findWarningsOf(id, snapshot).Warnings, health.CanExplainLag)
	}
	for _, w := range links.AddToStatus(s, hasOwnFault) {
		notes = append(notes, health.New(health.LinkBroken, w.Line).WithProblem(w.Problem))
	}
	losses := tolerance.Assess(s.Members, n.members.Ring(), links.IsBroken)
	goal := survivalGoal(n.catalog.Cluster())
	s.Votes = health.RefineFaultTolerance(health.SummarizeVoters(s.Members), s.Members, losses, goal)
	refusal = health.ExplainRefusedPushes(s.Members, s.Votes, losses)
	if refusal == "" && n.catalog.CheckSecondZone() != nil {
		refusal = "no second zone is up"
	}
	return notes, refusal
}
