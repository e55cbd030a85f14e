package node

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/health"
)

// collectWarnings returns all warnings of the status, including the given ones about links.
func (n *Node) collectWarnings(ctx context.Context, s admin.Status, snapshot meshSnapshot, links []health.Warning) []health.Warning {
	s.Votes = health.SummarizeVoters(s.Members) // the warnings advise about voters, so owners and links must not count in s.Votes
	found := slices.Concat(links, memberAndReplicationWarnings(s, snapshot.backlog), n.secretWarnings(snapshot.reports))
	all := health.Collect(ctx, s, found, n.warningSources(), func(id string) health.Report { return n.findWarningsOf(id, snapshot) })
	addDiskFaultToLostBlobs(all, s.Copies.Lost)
	return all
}

// addDiskFaultToLostBlobs rewords the warning of lost blobs if a member reports a failing disk. A file that cannot be opened
// counts as missing, so such blobs may return without a push, for example when their permissions are corrected.
func addDiskFaultToLostBlobs(warnings []health.Warning, lostBlobs int64) {
	lost := slices.IndexFunc(warnings, func(w health.Warning) bool { return health.Code(w.Code) == health.BlobsLost })
	fault := slices.IndexFunc(warnings, func(w health.Warning) bool { return health.Code(w.Code) == health.DiskFailing })
	if lost < 0 || fault < 0 {
		return
	}
	problem := admin.Pluralize(lostBlobs, "blob is unreadable or lost", "blobs are unreadable or lost")
	message := fmt.Sprintf("%s: on %s, %s; if a repair does not help, push the images again", problem, warnings[fault].Node, warnings[fault].Message)
	warnings[lost] = health.New(health.BlobsLost, message).WithProblem(problem)
}

// memberAndReplicationWarnings warns of members that are down, of a two-node mesh with one voter,
// and of blobs that are lost or lack copies.
func memberAndReplicationWarnings(s admin.Status, backlog repairBacklog) (notes []health.Warning) {
	add := func(w health.Warning) { notes = append(notes, w) }
	down, voters := 0, 0
	voter := ""
	for _, m := range s.Members {
		if m.State == "down" {
			down++
		}
		if m.Role == "leader" || m.Role == "voter" {
			voters++
			voter = m.Name
		}
	}
	if down > 0 {
		one := health.New(health.MembersDown, admin.DescribeMembersDown(down, len(s.Members)))
		one.PageText = describeDownMembers(s.Members, time.Now())
		one.Problem, _, _ = strings.Cut(one.PageText, " since ")
		if s.Votes.Down > 0 && s.Votes.Spare <= 0 {
			one.PageText += ": " + health.DescribeFaultTolerance(s.Votes, 1)
		}
		add(one)
	}
	if len(s.Members) == 2 && voters == 1 {
		add(health.New(health.MeshOfTwo, health.DescribeMeshOfTwo(s, voter)))
	}
	c := s.Copies
	if c.Lost > 0 {
		advice := "push"
		if s.Bucket != nil {
			advice = "run flotilla bucket save, and if that does not help, push"
		}
		add(health.New(health.BlobsLost, admin.Pluralize(c.Lost, "blob is lost: no member has it; "+advice+" its images again", "blobs are lost: no member has them; "+advice+" their images again")).
			WithProblem(admin.Pluralize(c.Lost, "blob is lost", "blobs are lost")))
	}
	if c.Unavailable > 0 {
		add(warnOfUnavailableBlobs(s))
	}
	if c.Unknown != "" && len(s.ZoneStatus) > 0 {
		add(health.New(health.BlobsUncounted, "single-zone blobs cannot be counted: "+c.Unknown))
	}
	if c.Short > 0 && (!backlog.isNew || c.OnlyInBucket > 0) {
		line := admin.Pluralize(c.Short, "blob is under-replicated", "blobs are under-replicated")
		if !c.Recent {
			line += fmt.Sprintf(", as of %s UTC", c.At.UTC().Format(time.TimeOnly))
		}
		if c.OnlyInBucket > 0 {
			line += fmt.Sprintf("; only the bucket has %d", c.OnlyInBucket)
		}
		if backlog.bytes > 0 {
			line += fmt.Sprintf("; %s to copy, %s left", admin.FormatSize(backlog.bytes), max(backlog.timeLeft.Round(time.Second), time.Second))
		}
		add(health.New(health.BlobsShort, line))
	}
	if len(c.UnkeptAt) > 0 {
		add(health.New(health.PinBlobsMissing, "pinned blobs are missing at "+health.AbbreviateNames(c.UnkeptAt)+"; see flotilla pin status"))
	}
	if c.OneZone > 0 {
		add(health.New(health.BlobsInOneZone, admin.Pluralize(c.OneZone, "blob has all copies in one zone", "blobs have all copies in one zone")))
	}
	if c.OneDomain > 0 && (c.Short == 0 || !backlog.isNew) {
		add(health.New(health.BlobsInOneDomain, admin.Pluralize(c.OneDomain, "blob has", "blobs have")+" all copies in one failure domain"))
	}
	return notes
}

func warnOfUnavailableBlobs(s admin.Status) health.Warning {
	problem := admin.Pluralize(s.Copies.Unavailable, "blob has no live copy", "blobs have no live copy")
	advice := ": start the members that are down, or push their images again"
	switch {
	case health.IsBucketSoleCause(s):
		advice = " until the bucket can be read again"
	case s.Bucket.IsFailing():
		advice = " while the bucket fails and members are down"
	case s.Copies.Unavailable == 1:
		advice = ": start the members that are down, or push its images again"
	}
	return health.New(health.BlobsUnavailable, problem+advice).WithProblem(problem)
}

// blockedRepairWarnings warns if blobs lack copies, and --out-after will not end that because of the given members.
func blockedRepairWarnings(c admin.CopiesStatus, awaitingRemoval []metadata.Member) []string {
	if c.Short == 0 || len(awaitingRemoval) == 0 {
		return nil
	}
	var names []string
	for _, m := range awaitingRemoval {
		names = append(names, m.Name)
	}
	slices.Sort(names)
	return []string{"the blobs on " + health.AbbreviateNames(names) + " are not being re-replicated, because so large an outage may be a network partition: " +
		"the mesh waits for their return, or for flotilla remove"}
}

// describeDownMembers names the member that is down, or counts them if there are several. At least
// one must be down.
func describeDownMembers(members []admin.MemberStatus, now time.Time) string {
	down := slices.DeleteFunc(slices.Clone(members), func(m admin.MemberStatus) bool { return m.State != "down" })
	switch first := down[0]; {
	case len(down) > 1:
		return fmt.Sprintf("%d nodes are unreachable", len(down))
	case !first.LastUp.IsZero():
		return first.Name + " is unreachable since " + formatTimeOfDay(first.LastUp.UTC(), now.UTC())
	default:
		return first.Name + " is unreachable"
	}
}

// metadataResyncWarnings warns while this node cannot serve because it is fetching all metadata from
// the leader.
func (n *Node) metadataResyncWarnings() []string {
	if why := n.catalog.Renewing(); why != "" && n.catalog.DescribeWait() == "" {
		return []string{"this node is fetching all metadata from the leader, because " + why}
	}
	return nil
}

// duplicateMemberWarnings warns of members that gossip sees at two addresses, which happens when a
// data directory is copied.
func (n *Node) duplicateMemberWarnings() (lines []string) {
	for _, r := range n.members.Rivals() {
		lines = append(lines, fmt.Sprintf("%s is announced at %s and at %s: one runs on a copy of the other's data folder; stop the copy, delete everything but mesh.secret in its folder, and start it with --join and another --name", r.Name, r.Addrs[0], r.Addrs[1]))
	}
	return append(lines, n.clones.DescribeRecoveredClones()...)
}
