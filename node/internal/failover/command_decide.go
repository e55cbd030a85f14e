package failover

import (
	"slices"
	"strings"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
)

// offlineAdvice ends the refusals for which there is no failover.
const offlineAdvice = "use flotilla recover"

func newRefusal(format string, args ...any) error {
	return oci.ErrConflict.Because("no failover: "+format, args...)
}

// checkCommandNames returns an error if the mesh lacks zone or a node of without.
func checkCommandNames(members []metadata.Member, zone string, without []string) error {
	var zones, names []string
	for _, m := range members {
		zones = append(zones, m.Zone)
		names = append(names, m.Name)
	}
	zones = slices.Compact(slices.Sorted(slices.Values(zones)))

	if !slices.Contains(zones, zone) {
		return newRefusal("the mesh has no zone %q; its zones are %s", zone, strings.Join(zones, ", "))
	}
	for _, name := range without {
		if !slices.Contains(names, name) {
			return newRefusal("--without names %q, but the mesh has no such member", name)
		}
	}
	return nil
}

// chooseForCommand returns the node that recovers the mesh for a failover to zone, which keeps all of v.nodes. Its error
// is a refusal with the next step.
func (v survey) chooseForCommand(zone string, without []string) (nodeState, error) {
	if err := v.checkQuorumIsLost(); err != nil {
		return nodeState{}, newRefusal("%v; see flotilla status, and move the leader with flotilla settings set main-zone %s", err, zone)
	}
	if !slices.ContainsFunc(v.members, func(m metadata.Member) bool { return m.Zone != zone }) {
		return nodeState{}, newRefusal("the mesh has only one zone: start the lost nodes, or %s", offlineAdvice)
	}

	for _, n := range v.nodes {
		if err := v.checkSurvivor(n, without); err != nil {
			return nodeState{}, err
		}
	}
	if err := v.checkZonesAreWhole(zone, without); err != nil {
		return nodeState{}, err
	}
	if err := v.checkIsNotCutOff(zone, without); err != nil {
		return nodeState{}, err
	}

	if !slices.ContainsFunc(v.members, func(m metadata.Member) bool { return m.Weight > 0 && v.hasAnswered(m.ID) }) {
		return nodeState{}, newRefusal("no survivor stores blobs, so none could accept a push: start the lost nodes, or %s", offlineAdvice)
	}

	// Every node that asks must choose the same one, so that two commands at once meet there.
	best := slices.MaxFunc(v.nodes, func(a, b nodeState) int {
		if order := compareLogs(a, b); order != 0 {
			return order
		}
		switch {
		case a.Zone == zone && b.Zone != zone:
			return 1
		case a.Zone != zone && b.Zone == zone:
			return -1
		}
		return strings.Compare(b.Name, a.Name)
	})
	if best.Zone != zone {
		return nodeState{}, newRefusal("%s has changes that zone %s lacks: to keep them, fail over to its zone %s; to discard them, stop %[1]s first",
			best.Name, zone, best.Zone)
	}
	return best, nil
}

// checkSurvivor returns an error if the report of n forbids a failover.
func (v survey) checkSurvivor(n nodeState, without []string) error {
	switch {
	case slices.Contains(without, n.Name):
		return newRefusal("%s is in --without, but answers: stop it, or leave it out of --without", n.Name)
	case n.Command == nil:
		return newRefusal("%s does not report what a failover needs: check its version, or %s", n.Name, offlineAdvice)
	case n.Index == 0 || n.IsAbstaining:
		return newRefusal("the metadata of %s is missing or damaged: stop it and add --without %[1]s, or %s", n.Name, offlineAdvice)
	case len(n.Command.Reaches) > 0:
		return newRefusal("%s is not lost, because it answers %s: mend the link between the zones, or switch %[1]s off",
			v.nameMember(n.Command.Reaches[0]), n.Name)
	}

	// An operator who has removed the chosen node has declared it dead.
	for _, id := range n.Command.Promised {
		if v.isMember(id) && !v.hasAnswered(id) {
			return newRefusal("%s was chosen for an earlier failover, and may have carried it out: start it and repeat this command; if it is lost, %s",
				v.nameMember(id), offlineAdvice)
		}
	}
	return nil
}

// checkZonesAreWhole returns an error unless each zone answers wholly or not at all, apart from without, and most
// members of zone answer.
func (v survey) checkZonesAreWhole(zone string, without []string) error {
	for _, n := range v.nodes {
		var silent []string
		for _, m := range v.listLost() {
			if m.Zone == n.Zone && !slices.Contains(without, m.Name) {
				silent = append(silent, m.Name)
			}
		}

		slices.Sort(silent)
		switch names := strings.Join(silent, ","); {
		case len(silent) == 0:
		case n.Zone == zone:
			return newRefusal("no answer from %s in zone %s: start the node; if it is lost, switch it off and add --without %[1]s", names, zone)
		default:
			return newRefusal("%s of zone %s answers, but %s there does not: if the zone is lost, switch %[1]s off; to keep %[1]s, add --without %[3]s",
				n.Name, n.Zone, names)
		}
	}

	present, total := 0, 0
	for _, m := range v.members {
		if m.Zone == zone {
			total++
		}
		if m.Zone == zone && v.hasAnswered(m.ID) {
			present++
		}
	}
	if 2*present <= total {
		return newRefusal("%d of the %d members of zone %s answer, and more than half must: start the others, name another zone, or %s",
			present, total, zone, offlineAdvice)
	}
	return nil
}

// checkIsNotCutOff returns an error if the silent members probably go on without zone, unless without names them. A failover
// would stop that majority once the link is back.
func (v survey) checkIsNotCutOff(zone string, without []string) error {
	var members []admin.MemberStatus
	for _, m := range v.members {
		status := admin.MemberStatus{Name: m.Name, Zone: m.Zone}
		if slices.Contains(v.voters, m.ID) {
			status.Role = "voter"
		}
		if v.hasAnswered(m.ID) {
			status.State = "up"
		}
		members = append(members, status)
	}

	unnamed := slices.DeleteFunc(admin.FindCutOff(members), func(name string) bool { return slices.Contains(without, name) })
	if len(unnamed) == 0 {
		return nil
	}
	return newRefusal("zone %s is probably cut off, and the others go on without it: restore its link; "+
		"if they are really lost, switch them off and add --without %s", zone, strings.Join(unnamed, ","))
}

// mayLosePushes reports whether an acknowledged push may be on no node that answered. With the goal "survive zone", it
// was in two zones unless the survivors were marked as out, but both zones may be among the lost.
func (v survey) mayLosePushes(survivesZone bool) bool {
	lost := v.listLost()
	isInSecondZone := func(m metadata.Member) bool { return m.Zone != lost[0].Zone }
	wasOut := func(m metadata.Member) bool { return m.Out && v.hasAnswered(m.ID) }
	return !survivesZone || slices.ContainsFunc(lost, isInSecondZone) || slices.ContainsFunc(v.members, wasOut)
}

// listLost returns the members that have not answered.
func (v survey) listLost() []metadata.Member {
	return slices.DeleteFunc(slices.Clone(v.members), func(m metadata.Member) bool { return v.hasAnswered(m.ID) })
}

func (v survey) hasAnswered(id string) bool {
	return slices.ContainsFunc(v.nodes, func(n nodeState) bool { return n.ID == id })
}

func (v survey) nameMember(id string) string {
	for _, m := range v.members {
		if m.ID == id {
			return m.Name
		}
	}
	return "member " + id
}
