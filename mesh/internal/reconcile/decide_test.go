package reconcile

import "testing"

func TestDecide(t *testing.T) {
	for _, row := range []struct {
		name string
		blobFacts
		want reconcileAction
	}{
		{"garbage", blobFacts{held: true, pastGrace: true, mayDelete: true}, actionDrop},
		{"garbage at an owner", blobFacts{held: true, isOwner: true, pastGrace: true, mayDelete: true}, actionDrop},
		{"garbage, the metadata may be behind", blobFacts{held: true, pastGrace: true}, actionKeep},
		{"garbage used since", blobFacts{held: true, mayDelete: true}, actionKeep},
		{"garbage used since, in the way", blobFacts{held: true, mayDelete: true, cacheOverLimit: true, confirmed: true}, actionKeep},
		{"idle but referenced", blobFacts{held: true, refState: refReferenced, pastGrace: true, mayDelete: true}, actionKeep},
		{"idle but wanted", blobFacts{held: true, refState: refWanted, pastGrace: true, mayDelete: true}, actionKeep},
		{"idle but wanted by an owner", blobFacts{held: true, isOwner: true, refState: refWanted, pastGrace: true, mayDelete: true}, actionKeep},

		{"surplus", blobFacts{held: true, refState: refWanted, cacheOverLimit: true, confirmed: true, mayDelete: true}, actionDrop},
		{"surplus, referenced", blobFacts{held: true, refState: refReferenced, cacheOverLimit: true, confirmed: true, mayDelete: true}, actionDrop},
		{"surplus in nobody's way", blobFacts{held: true, refState: refWanted, confirmed: true, mayDelete: true}, actionKeep},
		{"surplus that an owner does not confirm", blobFacts{held: true, refState: refWanted, cacheOverLimit: true, mayDelete: true}, actionKeep},
		{"surplus, the metadata may be behind", blobFacts{held: true, refState: refWanted, cacheOverLimit: true, confirmed: true}, actionKeep},
		{"an owner's copy", blobFacts{held: true, isOwner: true, refState: refWanted, cacheOverLimit: true, confirmed: true, mayDelete: true}, actionKeep},

		{"an owner lacks what only holders know", blobFacts{held: true, refState: refReferenced, lackingOwners: 1, ranksFirst: true}, actionSend},
		{"the same, at an owner", blobFacts{held: true, isOwner: true, refState: refReferenced, lackingOwners: 2, ranksFirst: true}, actionSend},
		{"the same, a better rank sends", blobFacts{held: true, refState: refReferenced, lackingOwners: 1}, actionKeep},
		{"all owners have what only holders know", blobFacts{held: true, refState: refReferenced, ranksFirst: true}, actionKeep},
		{"an owner lacks what it will fetch", blobFacts{held: true, isOwner: true, refState: refWanted, lackingOwners: 1, ranksFirst: true}, actionKeep},

		{"a push that a leaving node took goes on elsewhere", blobFacts{held: true, lackingOwners: 1, needsHandover: true}, actionSend},
		{"an owner lacks what nothing names", blobFacts{held: true, lackingOwners: 1, ranksFirst: true}, actionKeep},

		{"cached, in the way", blobFacts{held: true, refState: refCached, cacheOverLimit: true, mayDelete: true}, actionDrop},
		{"cached, in the way at an owner", blobFacts{held: true, isOwner: true, refState: refCached, cacheOverLimit: true, mayDelete: true}, actionDrop},
		{"cached, the catalogue may be behind", blobFacts{held: true, refState: refCached, cacheOverLimit: true}, actionKeep},
		{"cached, idle and in nobody's way", blobFacts{held: true, refState: refCached, pastGrace: true, mayDelete: true, confirmed: true}, actionKeep},
		{"owners lack what is cached", blobFacts{held: true, refState: refCached, lackingOwners: 2, ranksFirst: true, mayDelete: true}, actionKeep},
		{"a leaving node has the only copy of what is cached", blobFacts{held: true, refState: refCached, lackingOwners: 1, needsHandover: true}, actionSend},

		{"orphaned, in the way", blobFacts{held: true, refState: refOrphaned, cacheOverLimit: true, mayDelete: true}, actionKeep},
		{"orphaned, in the way, another owner has it", blobFacts{held: true, isOwner: true, refState: refOrphaned, cacheOverLimit: true, confirmed: true, mayDelete: true}, actionDrop},
		{"a leaving node has the only copy of what is orphaned", blobFacts{held: true, refState: refOrphaned, lackingOwners: 1, needsHandover: true}, actionSend},
		{"owners lack what is orphaned", blobFacts{held: true, refState: refOrphaned, lackingOwners: 2, ranksFirst: true, mayDelete: true}, actionKeep},

		{"an owner lacks it", blobFacts{isOwner: true, refState: refWanted, sources: 1}, actionFetch},
		{"an owner lacks it, the metadata may be behind", blobFacts{isOwner: true, refState: refWanted, sources: 2, ranksFirst: true}, actionFetch},
		{"an owner lacks it, it is found again", blobFacts{isOwner: true, refState: refWanted, lost: true, sources: 1}, actionFetch},
		{"no owner lacks it", blobFacts{refState: refWanted, sources: 1, ranksFirst: true}, actionKeep},
		{"nothing wants it", blobFacts{isOwner: true, refState: refReferenced, sources: 1, ranksFirst: true}, actionKeep},
		{"nobody has it", blobFacts{isOwner: true, refState: refWanted, deniedByAll: true, ranksFirst: true, mayDelete: true}, actionFetch},
		{"nobody has it, another looks", blobFacts{isOwner: true, refState: refWanted, deniedByAll: true}, actionKeep},
		{"nobody has it, some are down", blobFacts{isOwner: true, refState: refWanted, ranksFirst: true, mayDelete: true}, actionKeep},
		{"nobody has it, as is known", blobFacts{isOwner: true, refState: refWanted, lost: true, deniedByAll: true, ranksFirst: true}, actionKeep},
		{"nothing at all", blobFacts{}, actionKeep},
	} {
		if got := decideAction(row.blobFacts); got != row.want {
			t.Errorf("%s: action %d, want %d", row.name, got, row.want)
		}
	}
}

// TestDecideNeverDrops: over all facts there are, a copy goes only under the
// conditions that make it safe.
func TestDecideNeverDrops(t *testing.T) {
	for bits := range 1 << 10 {
		on := func(i int) bool { return bits&(1<<i) != 0 }
		for _, n := range []refState{refNone, refCached, refOrphaned, refReferenced, refWanted} {
			f := blobFacts{
				held: on(0), isOwner: on(1), refState: n, lost: on(2), deniedByAll: on(3), ranksFirst: on(4),
				mayDelete: on(5), pastGrace: on(6), cacheOverLimit: on(7), confirmed: on(8), needsHandover: on(9),
			}
			for _, f.sources = range []int{0, 2} {
				for _, f.lackingOwners = range []int{0, 2} {
					garbage := f.refState == refNone && f.pastGrace
					surplus := (f.refState == refCached && f.cacheOverLimit) || ((!f.isOwner || f.refState == refOrphaned) && f.confirmed)
					if decideAction(f) == actionDrop && !(f.held && f.mayDelete && (garbage || surplus)) {
						t.Fatalf("dropped: %+v", f)
					}
				}
			}
		}
	}
}
