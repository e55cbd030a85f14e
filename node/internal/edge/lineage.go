package edge

import (
	"slices"
	"strings"

	"github.com/flotilla-registry/flotilla/api/sitelist"
)

// divergedBranch is the branch that a site gives to a list of a centre that has returned to a disk snapshot, and
// does not know yet. Such a list is always held. An earlier resume does not name the branch, and so cannot release it.
const divergedBranch = "+diverged"

func isDiverged(list sitelist.List) bool { return strings.HasSuffix(list.Centre, divergedBranch) }

// markIfDiverged returns list, on divergedBranch if its centre has forgotten the list or the branch that s follows.
func (s *scope) markIfDiverged(list sitelist.List, opts ApplyOptions) sitelist.List {
	hasLostList := list.Centre == s.Centre && list.Lineage.DivergesFrom(s.Lineage)
	hasLostBranch := !opts.Offline && sitelist.Trunk(list.Centre) == sitelist.Trunk(s.Centre) &&
		slices.ContainsFunc(s.Replaced, func(c followedCentre) bool { return c.Centre == list.Centre })
	if !opts.AllowOlder && (hasLostList || hasLostBranch) {
		list.Centre = sitelist.Trunk(list.Centre) + divergedBranch
	}
	return list
}

// sharesLog reports whether the index of list can be compared with that of a list of this centre and lineage.
func sharesLog(list sitelist.List, centre string, lineage sitelist.Lineage) bool {
	if sitelist.Trunk(list.Centre) == sitelist.Trunk(centre) {
		return !list.Lineage.DivergesFrom(lineage)
	}
	other := sitelist.List{Centre: centre, Lineage: lineage}
	return continues(list, centre, lineage) || continues(other, list.Centre, list.Lineage)
}

// continues reports whether list comes from the same mesh as a list of this centre and lineage, and proves that the mesh
// remembers that list. A recovery in between has then lost nothing that the site knows.
func continues(list sitelist.List, centre string, lineage sitelist.Lineage) bool {
	if len(lineage) == 0 || omitEpoch(list.Centre) != omitEpoch(centre) {
		return false
	}

	// Lineage.DescendsFrom would also assume it for a run that is too old to be listed.
	last := lineage[len(lineage)-1]
	return slices.ContainsFunc(list.Lineage, func(run sitelist.Run) bool { return run.ID == last.ID && run.Index >= last.Index })
}

// omitEpoch returns the mesh and the branch of a List.Centre.
func omitEpoch(centre string) string {
	mesh, _, _ := strings.Cut(centre, "/")
	return mesh + strings.TrimPrefix(centre, sitelist.Trunk(centre))
}
