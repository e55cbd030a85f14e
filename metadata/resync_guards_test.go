package metadata

import (
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"reflect"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/test/disktrace"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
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
	outdated := newMemoryState(t)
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
		c.state = outdated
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
	c.state = newMemoryState(t)
	applyMembers(t, c.state, newTestMember("a"))
	must(t, c.logs.StoreLog(&raft.Log{Term: 2, Index: 6}))
	cause := c.scheduleResync(&state.Unfit{Err: errors.New("diverged"), IsOverwritten: true}, []string{"a", "b"})
	if got, _ := readResyncMarker(c.cfg.Dir); got == nil || !got.KeepsOldFiles || len(got.Members) != 1 || !c.MayLackReferences() {
		t.Fatalf("%v: marker %+v, losses %v", cause, got, c.listLosses())
	}
	if loss := c.listLosses()[0]; loss.ID != "dropped.1.1" {
		t.Errorf("the loss is %+v, want the ID under which the leader records the same entry", loss)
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

	must(t, errors.Join(removeResyncMarker(dir), os.Symlink(resyncFile, filepath.Join(dir, resyncFile))))
	if got, err := readResyncMarker(dir); err == nil {
		t.Errorf("a marker that cannot be read, and may be whole, gives %+v; want an error", got)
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
		must(t, guard.Set([]byte("another key"), []byte("a")))
		err := guard.Set([]byte(raftstore.VoteKey), []byte("a"))
		if vote, _ := guard.Get([]byte(raftstore.VoteKey)); (err == nil) != mayVote || (string(vote) == "a") != mayVote {
			t.Errorf("with %+v, the vote is for %q, %v", marker, vote, err)
		}

		makeDirUnusable(t, guard.c)
		if err := guard.Set([]byte(raftstore.VoteKey), []byte("a")); (err == nil) != (marker == nil) {
			t.Errorf("with %+v and unreadable snapshots the vote gives %v, want it refused only during a resync", marker, err)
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
	expireReadOnly := func(c *Catalog) {
		c.readOnly.reason.Store(oci.ErrDiskFull)
		expire(c)
	}
	freeSpace := func(c *Catalog) {
		if c.freeRepairSpace() != isFileMissing(filepath.Join(c.cfg.Dir, "damaged", "000001", "state")) {
			t.Error("the result does not say whether files were deleted")
		}
	}
	for name, row := range map[string]struct {
		remove func(*Catalog)
		marker *resyncMarker
		record *reclaim.Record
		stays  bool
	}{
		"expired":                         {expire, nil, nil, false},
		"expired during a resync":         {expire, &resyncMarker{}, nil, true},
		"expired on a read-only replica":  {expireReadOnly, nil, nil, true},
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
	c.cfg.Now = func() time.Time { return time.Now().AddDate(0, 0, 8) }
	if c.MayLackReferences() {
		t.Error("no blobs are collected after a week")
	}
	setAside := func() error {
		_, err := SetAside(dir)
		return err
	}
	disktrace.ExpectFailure(t, filepath.Dir(dir), "rename * *.aside-1", setAside)
	disktrace.ExpectOrder(t, filepath.Dir(dir), setAside, "rename * *.aside-1", "sync .")
	must(t, errors.Join(discard(), os.Symlink(dir, dir)))
	if !c.MayLackReferences() {
		t.Error("blobs are collected while the record cannot be read")
	}
}

func TestResyncNeedsAnotherVoterAndAKnownFloor(t *testing.T) {
	for name, row := range map[string]struct {
		voters              []string
		lastErr             error
		isOverwritten, want bool
	}{
		"another voter":                   {voters: []string{"a", "b"}, want: true},
		"no other voter":                  {voters: []string{"a"}},
		"an unknown end of the log":       {voters: []string{"a", "b"}, lastErr: syscall.EIO},
		"and entries that the mesh lacks": {voters: []string{"a", "b"}, lastErr: syscall.EIO, isOverwritten: true},
	} {
		c := newCatalogAfterEntry3(t)
		c.logs.WAL = &faultyWAL{WAL: c.logs.WAL, lastErr: row.lastErr}
		cause := &state.Unfit{Err: errors.New("damage"), IsOverwritten: row.isOverwritten}

		err := c.scheduleResync(cause, row.voters)

		if marker, _ := readResyncMarker(c.cfg.Dir); !errors.Is(err, cause) || (marker != nil) != row.want {
			t.Errorf("with %s the node ends with %v, and the marker %+v; want the cause, and a marker: %t", name, err, marker, row.want)
		}
	}
}

func TestOnlyASoleVoterAbstainsAfterGivingUpAWholeLog(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) {
		n := newSmallMesh(t).add("z")
		n.stop()
		found, err := repair.Examine(repair.Config{Dir: n.dir, ID: n.id, Distrust: errOldCopy, Log: testLog()})
		must(t, err)
		found.Known = nil
		record := &reclaim.Record{Cluster: Cluster{ID: "mesh"}, Members: []Member{{ID: "b"}}}

		for soleVoter, want := range map[*reclaim.Record]*resyncMarker{
			nil:    {Why: errOldCopy.Error(), Floor: found.Floor},
			record: {Why: errOldCopy.Error(), Floor: Position{Term: found.Term + 1}, IsTailLost: true, Cluster: record.Cluster, Members: record.Members},
		} {
			if got := extendResyncMarker(nil, found, soleVoter); !reflect.DeepEqual(got, want) {
				t.Errorf("with the record %+v the marker is %+v, want %+v", soleVoter, got, want)
			}
		}
	})
}

func TestAbstentionEndsOnlyOnceItsLimitsAreDurable(t *testing.T) {
	asFollower.run(t, "follower", func(t *testing.T, n *scriptedNode) {
		want := &resyncMarker{Floor: Position{Term: 3}}
		loseTail(n)

		must(t, n.endAbstention(want.Floor))

		stored, err := readResyncMarker(n.cfg.Dir)
		if !reflect.DeepEqual(stored, want) || !reflect.DeepEqual(n.resync.Load(), want) || n.spentTerm.Load() != 2 {
			t.Errorf("stored is %+v, %v, in memory %+v, with no vote up to term %d; want %+v, and term 2", stored, err, n.resync.Load(), n.spentTerm.Load(), want)
		}

		loseTail(n)
		makeDirUnusable(t, n.Catalog)
		if err := n.endAbstention(want.Floor); err == nil || !n.isAbstaining() {
			t.Errorf("without its marker the end gives %v, and abstaining is %t; want an error, and true", err, n.isAbstaining())
		}
	})
}

func TestResyncIsScheduledBeforeAnyStoreIsOpen(t *testing.T) {
	c := &Catalog{cfg: Config{Dir: t.TempDir(), ID: "a"}}
	cause := &state.Unfit{Err: errors.New("damage"), Floor: Position{Term: 2, Index: 5}}

	err := c.scheduleResync(cause, []string{"a", "b"})

	if marker, _ := readResyncMarker(c.cfg.Dir); !errors.Is(err, cause) || marker == nil || marker.Floor != cause.Floor {
		t.Errorf("the node ends with %v, and the marker %+v; want the cause, and its floor", err, marker)
	}
}
