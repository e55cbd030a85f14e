package fleet

import (
	"cmp"
	"slices"
	"strings"

	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/metadata"
)

const (
	runIDLength = 8
	maxBranches = 16 // that are stored for each site
)

// setRun records the revision of a run's record, or its deletion for 0. Lists share the old lineage, so it is copied.
func (r *records) setRun(id string, revision uint64) {
	runs := slices.DeleteFunc(slices.Clone(r.lineage), func(run sitelist.Run) bool { return run.ID == id })
	if revision > 0 {
		runs = append(runs, sitelist.Run{ID: id, Index: revision})
	}
	slices.SortFunc(runs, func(a, b sitelist.Run) int { return cmp.Or(cmp.Compare(a.Index, b.Index), strings.Compare(a.ID, b.ID)) })
	r.lineage = runs
}

// findRunIndex returns the index of a run in the lineage, or 0.
func (r *records) findRunIndex(id string) uint64 {
	if i := slices.IndexFunc(r.lineage, func(run sitelist.Run) bool { return run.ID == id }); i >= 0 {
		return r.lineage[i].Index
	}
	return 0
}

// stageRun returns the changes that make a run the last of the lineage. Each run has a record of its own, so that
// nodes that send lists at the same time do not conflict.
func (r *records) stageRun(id string) []metadata.SiteChange {
	changes := []metadata.SiteChange{{Change: metadata.Change{Key: runPrefix + id, Value: []byte("{}")}}}
	for _, old := range r.lineage[:max(0, len(r.lineage)-sitelist.MaxRuns)] {
		if old.ID != id {
			change := deleteRecord(runPrefix + old.ID)
			change.If = &old.Index
			changes = append(changes, change)
		}
	}
	return changes
}

// needsBranch reports whether the polling site has a list that this centre has sent and forgotten. A run starts
// at most one branch for a site: a return to a snapshot ends the run, and a site must not cause writes at will.
func (d dispatch) needsBranch(sent sentLists) bool {
	isForgotten := sent.Centre == d.centre && d.have != "" && d.have != d.reported && !slices.Contains(sent.Hashes, d.have)
	return (isForgotten || d.have == sitelist.DivergedHash) && !slices.Contains(sent.Branches, d.run)
}

// addBranch returns the List.Centre of the site's lists.
func (s sentLists) addBranch(centre string) string {
	if len(s.Branches) == 0 {
		return centre
	}
	return centre + "+" + s.Branches[len(s.Branches)-1]
}

// addOrigin gives a list its lineage and the branch of its site, if any. Call it after recordSent.
func (c *Centre) addOrigin(list *sitelist.List, siteName string) error {
	return c.directory.read(func(r *records) {
		list.Centre = r.sent[siteName].addBranch(list.Centre)
		list.Lineage = r.lineage[max(0, len(r.lineage)-sitelist.MaxRuns):]
	})
}
