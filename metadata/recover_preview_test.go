package metadata

import (
	"reflect"
	"strings"
	"testing"

	"github.com/hashicorp/raft"

	"github.com/flotilla-registry/flotilla/metadata/internal/raftstore"
	"github.com/flotilla-registry/flotilla/metadata/state"
)

func TestRecoveryContinuesFromTheLatestEntry(t *testing.T) {
	c := newIdleCatalog(t, nil)
	snapshotAt := func(index uint64) []raftstore.SnapshotMeta {
		return []raftstore.SnapshotMeta{{SnapshotMeta: raft.SnapshotMeta{Term: 3, Index: index}}}
	}
	for name, row := range map[string]struct {
		log       []*raft.Log
		snapshots []raftstore.SnapshotMeta
		want      Position // zero for an error
	}{
		"only a log":          {log: newEntries(2, 1, 1), want: Position{Term: 2, Index: 1}},
		"a longer log":        {log: newEntries(4, 5, 6), snapshots: snapshotAt(5), want: Position{Term: 4, Index: 6}},
		"a received snapshot": {log: newEntries(2, 5, 6), snapshots: snapshotAt(6), want: Position{Term: 3, Index: 6}},
		"nothing":             {},
	} {
		replaceLog(t, c, row.log)
		r := &recovery{logs: c.logs}

		err := r.findLastEntry(row.snapshots)

		if got := (Position{Term: r.term, Index: r.index}); got != row.want || (err != nil) != (row.want == Position{}) {
			t.Errorf("%s ends at %v, %v; want %v", name, got, err, row.want)
		}
	}
}

func TestRecoveryKeepsOnlyNamedMembers(t *testing.T) {
	for name, row := range map[string]struct {
		mesh, id, keep       string
		wantKept, wantBuried string // both empty for an error
	}{
		"alone":           {mesh: "mesh", id: "a1", wantKept: "a1", wantBuried: "a2 a3"},
		"with another":    {mesh: "mesh", id: "a3", keep: "a1", wantKept: "a1 a3", wantBuried: "a2"},
		"with a stranger": {mesh: "mesh", id: "a1", keep: "a2 b1"},
		"at a stranger":   {mesh: "mesh", id: "b1"},
		"without a mesh":  {id: "a1"},
	} {
		r := &recovery{cfg: RecoverConfig{ID: row.id, Keep: strings.Fields(row.keep)}}
		var got Recovered

		err := r.partitionMembers(&state.Roster{Cluster: Cluster{ID: row.mesh}, Members: parseMembers("a1 a2 a3")}, &got)

		want := Recovered{Kept: parseMembers(row.wantKept), Buried: parseMembers(row.wantBuried)}
		if !reflect.DeepEqual(got, want) || (err != nil) != (row.wantKept == "") {
			t.Errorf("%s: kept are %v, and buried %v, %v; want %q and %q", name, got.Kept, got.Buried, err, row.wantKept, row.wantBuried)
		}
	}
}
