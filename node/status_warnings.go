package node

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/web"
	"github.com/flotilla-registry/flotilla/node/internal/health"
	"github.com/flotilla-registry/flotilla/node/internal/survival"
)

// warning is one entry of Status.Notes, with the details that the web pages add.
type warning struct {
	line     string
	pageText string // replaces line on the web pages, unless empty
	// problem completes the sentence "images can be pulled, but ..." if an operator must act. It is
	// empty for advice and for conditions that resolve themselves.
	problem string
	more    web.More
}

// Links from a warning to the page or command that shows its details.
var (
	seeNodes  = web.More{Page: "#nodes", Name: "Nodes"}
	seePins   = web.More{Page: "/pins", Name: "Pins"}
	seeBroken = web.More{Command: "flotilla broken"}
	seeStatus = web.More{Command: "flotilla status"}
)

// newWarnings returns a warning for each line, all with the same problem and link.
func newWarnings(lines []string, problem string, more web.More) (notes []warning) {
	for _, line := range lines {
		notes = append(notes, warning{line: line, problem: problem, more: more})
	}
	return notes
}

// collectWarnings returns all warnings of the status, the most severe first.
func (n *Node) collectWarnings(ctx context.Context, s Status, snapshot meshSnapshot) []warning {
	s.Votes = health.SummarizeVoters(s.Members) // the warnings advise about voters, so owners and links must not count in s.Votes
	return slices.Concat(
		newWarnings(n.metadataResyncWarnings(), "", web.More{}),
		newWarnings(n.dataDir.lostChangesWarnings(), "a recovery may have lost pushes", seeStatus),
		newWarnings(n.addressTakeoverWarnings(), "a member's address belongs to another mesh", seeStatus),
		n.localProblemWarnings(s),
		n.peerProblemWarnings(s, snapshot),
		newWarnings(n.duplicateMemberWarnings(), "a node runs twice", seeNodes),
		memberAndReplicationWarnings(s, snapshot.backlog),
		newWarnings(survival.GoalWarnings(s), "the mesh would not survive the loss of a zone", seeStatus),
		newWarnings(survival.PlacementWarnings(s), "", seeStatus),
		newWarnings(n.prefetch.Warnings(ctx), "a pin needs attention", seePins),
		newWarnings(n.incompletePinWarnings(s), "", seePins),
		newWarnings(n.quotas.Warnings(), "", web.More{Page: "/space", Name: "Space", Command: "flotilla quota list"}),
		newWarnings(health.VoterPlacementWarnings(s), "", seeStatus),
		newWarnings(zoneSpellingWarnings(n.catalog.Members()), "", seeNodes),
		newWarnings(n.auth.IssuerWarnings(), "the keys of a trusted issuer cannot be fetched", seeStatus),
		newWarnings(n.auth.SSOWarnings(), "single sign-on needs attention", seeStatus),
		newWarnings(n.auth.Notes(), "some accounts need attention", web.More{Page: "/access", Name: "Access", Command: "flotilla status"}),
		newWarnings(n.auth.TokenServerWarnings(), "the token server needs attention", seeStatus),
		newWarnings(n.mirror.Warnings(), "an upstream needs attention", web.More{Page: "/upstreams", Name: "Upstreams", Command: "flotilla upstream list"}),
		newWarnings(n.mirror.SyncWarnings(), "a sync is behind", web.More{Page: "/upstreams", Name: "Upstreams", Command: "flotilla sync status"}),
		newWarnings(n.site.Warnings(ctx), "this site does not follow its centre as it should", web.More{Command: "flotilla edge status"}),
		newWarnings(n.fleet.Warnings(), "", web.More{Page: "/sites", Name: "Sites", Command: "flotilla edge list"}),
		newWarnings(n.retention.Warnings(), "", web.More{Page: "/retention", Name: "Retention", Command: "flotilla retention status"}),
		newWarnings(n.webhooks.Warnings(ctx), "a webhook needs attention", web.More{Page: "/webhooks", Name: "Webhooks", Command: "flotilla webhook status"}),
		newWarnings(n.applier.Warnings(), "", seeStatus),
		newWarnings(n.audit.warnings(), "the audit log needs attention", seeStatus),
		newWarnings(clockSkewWarnings(s), "a clock is wrong", seeNodes),
		newWarnings(levelHoldWarnings(s), "", seeNodes),
	)
}

// memberAndReplicationWarnings warns of members that are down, of a two-node mesh with one voter,
// and of blobs that are lost or lack copies.
func memberAndReplicationWarnings(s Status, backlog repairBacklog) (notes []warning) {
	add := func(line, problem string, more web.More) {
		notes = append(notes, warning{line: line, problem: problem, more: more})
	}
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
		one := warning{line: fmt.Sprintf("%d of %d members down", down, len(s.Members)), more: seeNodes}
		one.pageText = describeDownMembers(s.Members, time.Now())
		if s.Votes.Down > 0 && s.Votes.Spare <= 0 {
			one.problem, _, _ = strings.Cut(one.pageText, " since ")
			one.pageText += ": " + health.DescribeFaultTolerance(s.Votes, 1)
		}
		notes = append(notes, one)
	}
	if len(s.Members) == 2 && voters == 1 {
		add(health.DescribeMeshOfTwo(s, voter), "", web.More{})
	}
	c := s.Copies
	if c.Lost > 0 {
		add(admin.Pluralize(c.Lost, "blob is lost: no member has it; push its images again", "blobs are lost: no member has them; push their images again"),
			admin.Pluralize(c.Lost, "blob is lost", "blobs are lost"), seeBroken)
	}
	if c.Unavailable > 0 {
		add(admin.Pluralize(c.Unavailable, "blob has no live copy: start the members that are down, or push its images again", "blobs have no live copy: start the members that are down, or push their images again"),
			admin.Pluralize(c.Unavailable, "blob has no live copy", "blobs have no live copy"), seeBroken)
	}
	if c.Unknown != "" && len(s.ZoneStatus) > 0 {
		add("it is unknown which blobs are in one zone only: "+c.Unknown, "", web.More{})
	}
	if c.Short > 0 && !backlog.isNew {
		line := admin.Pluralize(c.Short, fmt.Sprintf("of %d blobs has too few copies", c.Blobs), fmt.Sprintf("of %d blobs have too few copies", c.Blobs))
		if c.Short > c.Blobs { // Blobs is from the last pass, and lacks the pushes since
			line = admin.Pluralize(c.Short, "blob has too few copies", "blobs have too few copies")
		}
		if !c.Recent {
			line += fmt.Sprintf(", as of %s UTC", c.At.UTC().Format(time.TimeOnly))
		}
		if backlog.bytes > 0 {
			line += fmt.Sprintf("; %s to copy, %s left", FormatSize(backlog.bytes), max(backlog.timeLeft.Round(time.Second), time.Second))
		}
		add(line, "", web.More{})
	}
	if len(c.UnkeptAt) > 0 {
		add("pinned blobs are missing at "+health.AbbreviateNames(c.UnkeptAt)+"; see flotilla pin status", "", seePins)
	}
	if c.OneZone > 0 {
		add(admin.Pluralize(c.OneZone, "blob has all copies in one zone", "blobs have all copies in one zone"), "", web.More{})
	}
	return notes
}

// incompletePinWarnings warns if members are down in zones that have pins.
func (n *Node) incompletePinWarnings(s Status) []string {
	var down []string
	for _, m := range s.Members {
		if m.State == "down" && n.prefetch.ZoneHasPins(m.Zone) {
			down = append(down, m.Name)
		}
	}
	if len(down) == 0 {
		return nil
	}
	return []string{"pins may be incomplete without " + health.AbbreviateNames(down) + "; see flotilla pin status"}
}

// describeDownMembers names the member that is down, or counts them if there are several. At least
// one must be down.
func describeDownMembers(members []MemberStatus, now time.Time) string {
	down := slices.DeleteFunc(slices.Clone(members), func(m MemberStatus) bool { return m.State != "down" })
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
	if why := n.catalog.Renewing(); why != "" {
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
	return lines
}
