package reach

import (
	"cmp"
	"fmt"
	"slices"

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
// warnings about both. s.Members and s.Leader must be set.
func (v View) AddToStatus(s *admin.Status) (warnings []Warning) {
	names := map[string]admin.NodeName{}
	var behind []string
	for i, m := range s.Members {
		names[m.ID] = admin.NodeName{Name: m.Name, Zone: m.Zone}
		// Without a leader all members are behind, and Health says why.
		if s.Leader != "" && m.ID != s.Leader && m.ID != s.Node.ID && m.State == "up" && v.IsBehind(m.ID) {
			s.Members[i].Behind = true
			behind = append(behind, m.Name)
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
		problem := "the leader's log does not reach " + listNames(behind)
		warnings = append(warnings, Warning{problem, problem + ": pushes are refused there, and tags may be stale; check the peer port between there and the leader, " + names[s.Leader].Name})
	}
	return warnings
}

// describeLinks returns one warning for each direction between two zones. links is sorted by zones.
func describeLinks(links []admin.BrokenLink) (warnings []Warning) {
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
		warnings = append(warnings, Warning{problem, problem + " on the peer port: check routes, firewalls and the MTU; " +
			"a member that reaches both, if there is one, relays the traffic"})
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
