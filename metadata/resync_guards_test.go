package metadata

import (
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"reflect"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"github.com/flotilla-registry/flotilla/deploy/test/disktrace"
	"github.com/flotilla-registry/flotilla/metadata/internal/raftstore"
	"github.com/flotilla-registry/flotilla/metadata/internal/reclaim"
	"github.com/flotilla-registry/flotilla/metadata/internal/repair"
	"github.com/flotilla-registry/flotilla/metadata/state"
)

// newIdleCatalog returns the catalog of node a without Raft. Its log ends with entry 5 of term 2.
func newIdleCatalog(t *testing.T, marker *resyncMarker) *Catalog {
	c := &Catalog{cfg: Config{Dir: t.TempDir(), ID: "a", Now: time.Now}, log: slog.New(slog.DiscardHandler)}
	logs, err := raftstore.NewMemoryLog([]*raft.Log{{Term: 2, Index: 5}}, 2, raftstore.Limits{}, func(err error) { t.Error(err) })
	must(t, errors.Join(err, os.Mkdir(c.snapshotDir(), 0o700)))
	c.logs = logs
	c.snaps = raftstore.ViewSnapshots(c.snapshotDir(), nil, c.log)
	c.reclaimer = new(reclaimer)
	c.resync.Store(marker)
	return c
}

func TestSecondResyncKeepsTheLimitsOfTheFirst(t *testing.T) {
	early := state.Position{Term: 1, Index: 9}
	end := state.Position{Term: 2, Index: 5}
	late := state.Position{Term: 3}
	known := &state.Roster{Cluster: Cluster{ID: "mesh"}, Members: []Member{{ID: "b"}}}
	for name, row := range map[string]struct {
		old         *resyncMarker
		floor, want state.Position
	}{
		"the end of the log":     {want: end},
		"the floor of the cause": {floor: late, want: late},
		"a lower floor before":   {old: &resyncMarker{Floor: early, Emptied: true}, want: end},
		"a higher floor before":  {old: &resyncMarker{Floor: late, Emptied: true}, want: late},
		"a lost tail before":     {old: &resyncMarker{IsTailLost: true}, want: end},
	} {
		c := newIdleCatalog(t, row.old)
		cause := &state.Unfit{Err: errors.New("damage"), Floor: row.floor, Known: known}
		if err := c.scheduleResync(cause, []string{"a", "b"}); !errors.Is(err, cause) || c.MayLackReferences() {
			t.Errorf("%s: %v; losses: %v", name, err, c.listLosses())
		}
		want := &resyncMarker{Why: "damage", Floor: row.want, Cluster: known.Cluster, Members: known.Members, IsTailLost: c.isAbstaining()}
		if got, err := readResyncMarker(c.cfg.Dir); !reflect.DeepEqual(got, want) {
			t.Errorf("%s: %+v, %v", name, got, err)
		}
	}

	found, err := repair.Examine(repair.Config{Dir: t.TempDir(), IsMember: true, Log: slog.New(slog.DiscardHandler)})
	must(t, err)
	found.Term = 2
	found.Known = known
	if got := extendResyncMarker(nil, found, nil); got.Cluster.ID != "mesh" || len(got.Members) != 1 {
		t.Errorf("the first resync forgets the members: %+v", got)
	}
	found.Known = &state.Roster{} // the start of a log lists outdated members
	for old, want := range map[state.Position]state.Position{early: late, {Term: 4}: {Term: 4}} {
		got := extendResyncMarker(&resyncMarker{Floor: old, Emptied: true, Members: known.Members}, found, nil)
		if !reflect.DeepEqual(got, &resyncMarker{Floor: want, IsTailLost: true, Members: known.Members}) {
			t.Errorf("after losing the stores, the floor %v becomes %+v", old, got)
		}
	}
}

func TestOverwrittenNodeKeepsItsFilesAndTakesNoEntry(t *testing.T) {
	c := newIdleCatalog(t, nil)
	var err error
	c.state, err = state.Open(state.Config{Dir: t.TempDir(), Log: c.log, Fatal: func(err error) { t.Error(err) }})
	must(t, err)
	defer c.state.Close()
	must(t, c.logs.StoreLog(&raft.Log{Term: 2, Index: 6}))
	cause := c.scheduleResync(&state.Unfit{Err: errors.New("diverged"), IsOverwritten: true}, []string{"a", "b"})
	if got, _ := readResyncMarker(c.cfg.Dir); got == nil || !got.KeepsOldFiles || !c.MayLackReferences() {
		t.Errorf("%v: marker %+v, losses %v", cause, got, c.listLosses())
	}
	if c.logs.StoreLog(&raft.Log{Term: 2, Index: 7}) == nil {
		t.Error("an entry beyond the floor is acknowledged")
	}
}

func TestNodeAbstainsAfterDamageToItsMarker(t *testing.T) {
	dir := t.TempDir()
	must(t, new(resyncMarker).write(dir))
	for _, name := range []string{resyncFile, resyncFile + ".copy"} {
		must(t, os.WriteFile(filepath.Join(dir, name), []byte("{"), 0o600))
		if got, err := readResyncMarker(dir); err != nil || got == nil || !got.IsTailLost {
			t.Errorf("with a damaged %s: %+v, %v", name, got, err)
		}
	}
}

func TestOwnVoteWaitsForTheFloor(t *testing.T) {
	for marker, mayVote := range map[*resyncMarker]bool{
		nil: true,
		{Floor: state.Position{Term: 2, Index: 5}}: true,
		{Floor: state.Position{Term: 2, Index: 6}}: false,
		{IsTailLost: true}:                         false,
	} {
		guard := selfVoteGuard{raft.NewInmemStore(), newIdleCatalog(t, marker)}
		must(t, guard.Set([]byte(raftstore.VoteKey), []byte("b")))
		err := guard.Set([]byte(raftstore.VoteKey), []byte("a"))
		if vote, _ := guard.Get([]byte(raftstore.VoteKey)); (err == nil) != mayVote || (string(vote) == "a") != mayVote {
			t.Errorf("with %+v, the vote is for %q, %v", marker, vote, err)
		}
	}
}

func TestOldFilesStayUntilTheyAreReplaced(t *testing.T) {
	expire := func(c *Catalog) {
		synctest.Test(t, func(t *testing.T) {
			go c.expireRepairsLoop(t.Context())
			synctest.Wait()
		})
	}
	freeSpace := func(c *Catalog) { c.freeRepairSpace() }
	for name, row := range map[string]struct {
		remove func(*Catalog)
		marker *resyncMarker
		record *reclaim.Record
		stays  bool
	}{
		"expired":                         {expire, nil, nil, false},
		"expired during a resync":         {expire, &resyncMarker{}, nil, true},
		"a follower needs room to resync": {freeSpace, &resyncMarker{}, nil, false},
		"the only voter does":             {freeSpace, &resyncMarker{}, &reclaim.Record{}, true},
		"it needs room afterwards":        {freeSpace, nil, &reclaim.Record{}, false},
	} {
		c := newIdleCatalog(t, row.marker)
		c.reclaimer.record = row.record
		if row.marker != nil {
			must(t, row.marker.write(c.cfg.Dir))
		}
		old := filepath.Join(c.cfg.Dir, "damaged", "000001", "state")
		must(t, os.MkdirAll(old, 0o700))
		must(t, os.WriteFile(filepath.Join(old, "..", "report.json"), []byte(`{"At": "1999-01-01T00:00:00Z"}`), 0o600))
		row.remove(c)
		if isFileMissing(old) == row.stays {
			t.Errorf("%s: deleted: %t", name, row.stays)
		}
	}
}

func TestLossOutlastsTheMetadata(t *testing.T) {
	c := newIdleCatalog(t, nil)
	dir := c.cfg.Dir
	must(t, c.RecordLoss(Loss{Cause: "an old disk"}))
	discard := func() error { return Discard(dir) }
	disktrace.ExpectOrder(t, dir, discard, "remove snapshots", "sync .")
	if !c.MayLackReferences() {
		t.Error("blobs are collected after the metadata was discarded")
	}
	disktrace.ExpectOrder(t, filepath.Dir(dir), func() error {
		_, err := SetAside(dir)
		return err
	}, "rename * *.aside-1", "sync .")
	must(t, errors.Join(discard(), os.Symlink(dir, dir)))
	if !c.MayLackReferences() {
		t.Error("blobs are collected while the record cannot be read")
	}
}
