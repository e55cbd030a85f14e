package reach

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
)

const (
	maxLinkWarnings = 8 // warnings about pairs of zones; further pairs are only counted
	maxListedNames  = 4 // names in one list of a warning
)

// Warning is a note for the operator.
type Warning struct {
	Problem string // what is wrong, short enough for Status.Health
	Line    string // the problem with its members, its effect and its remedy
}

// AddToStatus sets the broken links of s and marks the members that are behind. It returns the
// warnings about both, except for a member whose lag has a known cause on its own machine. s.Members and s.Leader must be set.
func (v View) AddToStatus(s *admin.Status, hasOwnFault func(id string) bool) (warnings []Warning) {
	names := map[string]admin.NodeName{}
	var behind []string
	for i, m := range s.Members {
		names[m.ID] = admin.NodeName{Name: m.Name, Zone: m.Zone}
		// Without a leader all members are behind, and Health says why.
		if s.Leader != "" && m.ID != s.Leader && m.ID != s.Node.ID && m.State == "up" && v.IsBehind(m.ID) {
			s.Members[i].Behind = true
			if !hasOwnFault(m.ID) {
				behind = append(behind, m.Name)
			}
		}
	}
	var links []admin.BrokenLink
	for _, l := range v.BrokenLinks() {
		if from, to := names[l.From], names[l.To]; from.Name != "" && to.Name != "" { // a member may have been removed since the last tick
			links = append(links, admin.BrokenLink{From: from, To: to})
		}
	}
	slices.SortFunc(links, func(a, b admin.BrokenLink) int {
		return cmp.Or(cmp.Compare(a.From.Zone, b.From.Zone), cmp.Compare(a.To.Zone, b.To.Zone), cmp.Compare(a.From.Name, b.From.Name), cmp.Compare(a.To.Name, b.To.Name))
	})
	s.BrokenLinks = links[:min(len(links), admin.MaxBrokenLinks)]
	s.BrokenLinksTotal = len(links)
	warnings = describeLinks(links)
	if len(behind) > 0 {
		problem := "Raft replication from the leader does not reach " + listNames(behind)
		warnings = append(warnings, Warning{problem, problem + ": pushes are refused there, and tags may be stale; check the peer port between there and the leader, " + names[s.Leader].Name})
	}
	for _, o := range dropEffectsOfPauses(findOutliers(v, nil, time.Time{}, 0)) {
		name := names[o.ID].Name
		explainsLag := o.ID == s.Leader || len(behind) == 0 || slices.Equal(behind, []string{name})
		if o.Kind == LinkDelay && name != "" && explainsLag && isInEveryLink(name, links) {
			return addCause(warnings, name+" has a slow or lossy link")
		}
	}
	return warnings
}

// addCause puts cause before each of the warnings, which would otherwise point to healthy members as well.
func addCause(warnings []Warning, cause string) []Warning {
	for i, w := range warnings {
		warnings[i] = Warning{cause, cause + ", so " + w.Line}
	}
	return warnings
}

func isInEveryLink(name string, links []admin.BrokenLink) bool {
	return !slices.ContainsFunc(links, func(l admin.BrokenLink) bool { return l.From.Name != name && l.To.Name != name })
}

// describeCommonEnd returns the problem of the only member that is in every link, or "" if there is no such member.
func describeCommonEnd(links []admin.BrokenLink) string {
	if len(links) == 0 {
		return ""
	}
	ends := slices.DeleteFunc([]admin.NodeName{links[0].From, links[0].To}, func(n admin.NodeName) bool { return !isInEveryLink(n.Name, links) })
	if len(ends) != 1 {
		return ""
	}
	subject := ends[0].Name
	if slices.ContainsFunc(links, func(l admin.BrokenLink) bool { return l.From.Zone != l.To.Zone }) {
		subject += " in zone " + ends[0].Zone
	}
	var from, to []string
	for _, l := range links {
		if l.From == ends[0] {
			to = append(to, l.To.Name)
		} else {
			from = append(from, l.From.Name)
		}
	}
	switch {
	case len(from) == 0: // the warnings for each pair of zones begin with this member already
		return ""
	case len(to) == 0:
		return subject + " cannot be reached by " + listNames(from)
	}
	return subject + " has broken links with " + listNames(slices.Concat(from, to))
}

// describeLinks returns one warning if one member is the common end of all links, and otherwise one for each direction
// between two zones. links is sorted by zones.
func describeLinks(links []admin.BrokenLink) (warnings []Warning) {
	const advice = " on the peer port: check routes, firewalls and the MTU; a member that reaches both, if there is one, relays the traffic"
	if problem := describeCommonEnd(links); problem != "" {
		return []Warning{{problem, problem + advice}}
	}
	for len(links) > 0 && len(warnings) < maxLinkWarnings {
		fromZone, toZone := links[0].From.Zone, links[0].To.Zone
		var from, to []string
		for ; len(links) > 0 && links[0].From.Zone == fromZone && links[0].To.Zone == toZone; links = links[1:] {
			from = append(from, links[0].From.Name)
			to = append(to, links[0].To.Name)
		}
		problem := fmt.Sprintf("%s cannot connect to %s", listNames(from), listNames(to))
		if fromZone != toZone {
			problem = fmt.Sprintf("%s in zone %s cannot connect to %s in zone %s", listNames(from), fromZone, listNames(to), toZone)
		} else if listNames(from) == listNames(to) {
			problem = listNames(from) + " cannot connect to each other"
		}
		warnings = append(warnings, Warning{problem, problem + advice})
	}
	if len(links) > 0 {
		warnings = append(warnings, Warning{"more links are broken", fmt.Sprintf("broken links between further members: %d; see flotilla status --json", len(links))})
	}
	return warnings
}

// listNames returns the first distinct names in alphabetical order, and counts the rest.
func listNames(names []string) string {
	names = slices.Compact(slices.Sorted(slices.Values(names)))
	return admin.AbbreviateNames(names, maxListedNames)
}
