package node

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/flotilla-registry/flotilla/api/web"
)

// note is one line of the status.
type note struct {
	line string
	text string // what pages say instead; "" for the line
	// wrong says what an operator must end, as the end of "images can be pulled, but ...".
	// It is "" for what passes by itself, and for advice.
	wrong string
	more  web.More
}

// What shows more of a note.
var (
	seeNodes  = web.More{Page: "#nodes", Name: "Nodes"}
	seePins   = web.More{Page: "/pins", Name: "Pins"}
	seeStatus = web.More{Command: "flotilla status"}
)

// noted makes notes of lines that have the rest in common.
func noted(lines []string, wrong string, more web.More) (notes []note) {
	for _, line := range lines {
		notes = append(notes, note{line: line, wrong: wrong, more: more})
	}
	return notes
}

// notes describes what needs the operator's attention, the worst first.
func (n *Node) notes(s Status, seen seen) []note {
	return slices.Concat(
		noted(n.renewal(), "", web.More{}),
		noted(n.replacedMembers(), "a member's address belongs to another mesh", seeStatus),
		n.troubleNotes(s),
		n.othersTroubles(s, seen),
		noted(n.copiedMembers(), "a node runs twice", seeNodes),
		membersAndCopies(s, seen.backlog),
		noted(n.unreachablePins(s), "", seePins),
		noted(betterVotes(s), "", seeStatus),
		noted(n.auth.Notes(), "some accounts need attention", web.More{Page: "/access", Name: "Access", Command: "flotilla status"}),
		noted(n.mirror.Warnings(), "an upstream needs attention", web.More{Page: "/upstreams", Name: "Upstreams", Command: "flotilla upstream list"}),
		noted(n.audit.notes(), "the audit log needs attention", seeStatus),
		noted(wrongClocks(s), "a clock is wrong", seeNodes),
	)
}

// membersAndCopies describes what the table of members does not show.
func membersAndCopies(s Status, backlog repairBacklog) (notes []note) {
	add := func(line, wrong string, more web.More) {
		notes = append(notes, note{line: line, wrong: wrong, more: more})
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
		one := note{line: fmt.Sprintf("%d of %d members down", down, len(s.Members)), more: seeNodes}
		one.text = unreachable(s.Members, time.Now())
		if s.Votes.Down > 0 && s.Votes.Spare <= 0 {
			one.wrong, _, _ = strings.Cut(one.text, " since ")
			one.text += ": " + quorumOutlook(s.Votes, 1)
		}
		notes = append(notes, one)
	}
	if len(s.Members) == 2 && voters == 1 {
		add(fmt.Sprintf("a mesh of two has one voter, %s: while it is down, pulls are served and pushes are refused; add a third node to avoid that", voter), "", web.More{})
	}
	c := s.Copies
	if c.Lost > 0 {
		add(blobs(c.Lost, "blob is lost: no member has it; push its images again", "blobs are lost: no member has them; push their images again"),
			blobs(c.Lost, "blob is lost", "blobs are lost"), web.More{Command: "flotilla where IMAGE"})
	}
	if c.Short > 0 {
		line := blobs(c.Short, fmt.Sprintf("of %d blobs has too few copies", c.Blobs), fmt.Sprintf("of %d blobs have too few copies", c.Blobs))
		if !c.Recent {
			line += fmt.Sprintf(", as of %s UTC", c.At.UTC().Format(time.TimeOnly))
		}
		if backlog.bytes > 0 {
			line += fmt.Sprintf("; %s to copy, %s left", FormatSize(backlog.bytes), max(backlog.timeLeft.Round(time.Second), time.Second))
		}
		add(line, "", web.More{})
	}
	if len(c.UnkeptAt) > 0 {
		add("pinned blobs are missing at "+some(c.UnkeptAt)+"; see flotilla pin status", "", seePins)
	}
	if c.OneZone > 0 {
		add(blobs(c.OneZone, "blob has all copies in one zone", "blobs have all copies in one zone"), "", web.More{})
	}
	return notes
}

// unreachablePins is the note about members that are down in zones with pins.
func (n *Node) unreachablePins(s Status) []string {
	var down []string
	for _, m := range s.Members {
		if m.State == "down" && n.prefetch.ZoneHasPins(m.Zone) {
			down = append(down, m.Name)
		}
	}
	if len(down) == 0 {
		return nil
	}
	return []string{"pins may be incomplete without " + some(down) + "; see flotilla pin status"}
}

// unreachable says which members are down, where one of them is.
func unreachable(members []MemberStatus, now time.Time) string {
	down := slices.DeleteFunc(slices.Clone(members), func(m MemberStatus) bool { return m.State != "down" })
	switch first := down[0]; {
	case len(down) > 1:
		return fmt.Sprintf("%d nodes are unreachable", len(down))
	case !first.LastUp.IsZero():
		return first.Name + " is unreachable since " + moment(first.LastUp.UTC(), now.UTC())
	default:
		return first.Name + " is unreachable"
	}
}

// some lists the first of many names.
func some(names []string) string {
	const most = 4
	if len(names) > most {
		return fmt.Sprintf("%s and %d more", strings.Join(names[:most], ", "), len(names)-most)
	}
	return strings.Join(names, ", ")
}

// blobs says something of n blobs, in the singular or the plural.
func blobs(n int64, one, many string) string {
	if n == 1 {
		many = one
	}
	return fmt.Sprint(n, " ", many)
}

// renewal explains why this node cannot serve yet.
func (n *Node) renewal() []string {
	if why := n.catalog.Renewing(); why != "" {
		return []string{"this node is fetching all metadata from the leader, because " + why}
	}
	return nil
}

// copiedMembers is the note of the status about members that run twice.
func (n *Node) copiedMembers() (lines []string) {
	for _, r := range n.members.Rivals() {
		lines = append(lines, fmt.Sprintf("%s is announced at %s and at %s: one runs on a copy of the other's data folder; stop the copy, delete everything but mesh.secret in its folder, and start it with --join and another --name", r.Name, r.Addrs[0], r.Addrs[1]))
	}
	return lines
}
