package reach

import "slices"

// Member is a member of the mesh, as Raft and gossip describe it.
type Member struct {
	ID, Zone  string
	IsVoter   bool
	HasWeight bool
	IsUp      bool   // according to gossip
	Report    string // the last report that it published
}

// needsLink reports whether a and b must reach each other. Sites that neither vote nor own blobs need
// no link between them.
func needsLink(a, b Member) bool {
	return a.ID != b.ID && (a.Zone == b.Zone || a.IsVoter || b.IsVoter || a.HasWeight || b.HasWeight)
}

// Link is the direction from one member to the peer port of another, by their IDs.
type Link struct{ From, To string }

// View is the broken links between the members that are up, according to their reports. It is
// immutable. The zero value has no broken link.
type View struct {
	members []Member
	byID    map[string]viewedMember
}

type viewedMember struct {
	Member
	keys   memberKeys
	report report
}

func newView(members []Member) View {
	v := View{members: members, byID: make(map[string]viewedMember, len(members))}
	for _, m := range members {
		v.byID[m.ID] = viewedMember{m, keysOf(m), parseReport(m.Report)}
	}
	return v
}

// hasMembers reports whether v was built from these members.
func (v View) hasMembers(members []Member) bool { return slices.Equal(v.members, members) }

// IsBroken reports whether both members are up, and from cannot connect to to.
func (v View) IsBroken(from, to string) bool {
	a, b := v.byID[from], v.byID[to]
	return a.IsUp && b.IsUp && needsLink(a.Member, b.Member) && a.report.isBrokenTo(b.keys)
}

// IsBehind reports whether the member is up, but has not heard from a leader for Timing.Behind.
func (v View) IsBehind(id string) bool { return v.byID[id].IsUp && v.byID[id].report.isBehind }

// BrokenLinks returns all links for which IsBroken is true.
func (v View) BrokenLinks() (links []Link) {
	for _, from := range v.members {
		if r := v.byID[from.ID].report; len(r.keys) == 0 && !r.isInverse {
			continue
		}
		for _, to := range v.members {
			if v.IsBroken(from.ID, to.ID) {
				links = append(links, Link{from.ID, to.ID})
			}
		}
	}
	return links
}
