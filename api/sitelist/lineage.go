package sitelist

import (
	"slices"
	"strings"
)

// MaxRuns limits the length of a Lineage.
const MaxRuns = 32

// DivergedHash is the HaveParameter of a site whose centre has sent a list that does not descend from the site's.
// The centre then starts a branch for that site; see Trunk.
const DivergedHash = "00000000000000000000000000000000"

// Run is one process of a centre's node.
type Run struct {
	ID    string `json:"id"`    // random for each start
	Index uint64 `json:"index"` // of the log entry that the process wrote before its latest list left
}

// Lineage names the last MaxRuns runs that have sent lists, by rising index. It reveals a centre that has returned
// to a disk snapshot: the runs that were lost never continue, however far the log grows again. A stored list or
// a bundle may have none.
type Lineage []Run

// DescendsFrom reports whether the centre that made l remembers the list that had the lineage earlier. It assumes
// so for a list from before the oldest run of a full lineage.
func (l Lineage) DescendsFrom(earlier Lineage) bool {
	if len(earlier) == 0 {
		return true
	}
	last := earlier[len(earlier)-1]
	if i := slices.IndexFunc(l, func(run Run) bool { return run.ID == last.ID }); i >= 0 {
		return l[i].Index >= last.Index
	}
	return len(l) >= MaxRuns && last.Index < l[0].Index
}

// DivergesFrom reports whether neither lineage descends from the other.
func (l Lineage) DivergesFrom(other Lineage) bool {
	return !l.DescendsFrom(other) && !other.DescendsFrom(l)
}

// Trunk returns a List.Centre without its branch. A centre that has forgotten the list of a site continues for
// that site as MESH-ID/EPOCH+BRANCH, which sites of every release treat like a restored centre.
func Trunk(centre string) string {
	trunk, _, _ := strings.Cut(centre, "+")
	return trunk
}
