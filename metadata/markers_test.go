package metadata

import (
	"errors"
	"os"
	"path/filepath"
	"testing"

	"github.com/cockroachdb/pebble/v2"
	"google.golang.org/protobuf/proto"

	"github.com/flotilla-registry/flotilla/internal/durable"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/metadata/state"
)

// A marker's copy stands in for a lost file, but not for one that an earlier release has deleted after its work.
func TestMarkerCopyWithoutFile(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		_, n, _ := newStoppedMesh(t)
		applied, _, err := state.Examine(filepath.Join(n.dir, "state"))
		must(t, err)
		earlier := state.Position{Term: applied.Term, Index: applied.Index - 1}
		for name, row := range map[string]struct {
			marker    resyncMarker
			isPending bool
		}{
			"scheduled":                      {resyncMarker{Floor: applied}, true},
			"scheduled for a diverged state": {resyncMarker{Floor: state.Position{Term: applied.Term}}, true},
			"half fetched":                   {resyncMarker{Floor: state.Position{Term: applied.Term + 1}, Emptied: true}, true},
			"run by an earlier release":      {resyncMarker{Floor: earlier}, false},
			"finished by an earlier release": {resyncMarker{Floor: earlier, Emptied: true}, false},
		} {
			must(t, row.marker.write(n.dir))
			must(t, removeAll(n.dir, resyncFile))
			if got, err := readResyncMarker(n.dir); err != nil || (got != nil) != row.isPending {
				t.Errorf("%s: %+v, %v", name, got, err)
			}
		}

		copyPath := filepath.Join(n.dir, recoveringFile+".copy")
		var saved []byte
		_, recoverErr := Recover(RecoverConfig{Dir: n.dir, ID: n.id, onStep: func(step string) {
			if step != "decided" {
				return
			}
			saved, err = os.ReadFile(copyPath)
			must(t, err)
			must(t, removeAll(n.dir, recoveringFile))
			if checkNoPendingRecovery(n.dir) == nil {
				t.Error("a half-recovered node may start")
			}
		}})
		must(t, recoverErr)
		must(t, os.WriteFile(copyPath, saved, 0o600))
		must(t, checkNoPendingRecovery(n.dir))
	})
}

func TestWhenARecoveryIsPending(t *testing.T) {
	for name, row := range map[string]struct {
		marker   string // "" for none
		hasFile  bool   // and not only its copy
		snapshot uint64 // index; 0 for none
		want     bool
	}{
		"never begun":                    {},
		"begun":                          {marker: "17", hasFile: true, snapshot: 17, want: true},
		"finished by an earlier release": {marker: "17", snapshot: 17},
		"its file is lost":               {marker: "17", snapshot: 16, want: true},
		"and there is no snapshot":       {marker: "17", want: true},
		"and the copy is damaged":        {marker: "x", snapshot: 17, want: true},
	} {
		c := newIdleCatalog(t, nil)
		if row.marker != "" {
			must(t, durable.WriteWithCopy(filepath.Join(c.cfg.Dir, recoveringFile), []byte(row.marker)))
		}
		if !row.hasFile {
			must(t, removeAll(c.cfg.Dir, recoveringFile))
		}
		if row.snapshot > 0 {
			addSnapshotMeta(t, c.snapshotDir(), Position{Term: 1, Index: row.snapshot}, 0)
		}

		if err := checkNoPendingRecovery(c.cfg.Dir); (err != nil) != row.want {
			t.Errorf("%s: the check gives %v, want the start refused: %t", name, err, row.want)
		}
	}

	loop := filepath.Join(t.TempDir(), "loop")
	must(t, os.Symlink(loop, loop))
	if checkNoPendingRecovery(loop) == nil {
		t.Error("a node may start although its marker cannot be read, want an error")
	}
}

// The state has applied entry 3 of term 2.
func TestWhenTheCopyOfAResyncMarkerIsObsolete(t *testing.T) {
	dir := t.TempDir()
	s, err := state.Open(state.Config{Dir: filepath.Join(dir, "state"), Log: testLog(), Fatal: func(err error) { t.Error(err) }})
	must(t, err)
	data, err := proto.Marshal(newPushCommand())
	s.ApplyBatch([]state.Entry{{Index: 3, Term: 2, Data: data}})
	must(t, errors.Join(err, s.Close()))

	for name, row := range map[string]struct {
		marker     resyncMarker
		isObsolete bool
	}{
		"beyond the floor":          {marker: resyncMarker{Floor: Position{Term: 2, Index: 1}}, isObsolete: true},
		"at the floor":              {marker: resyncMarker{Floor: Position{Term: 2, Index: 3}}},
		"diverged, in that term":    {marker: resyncMarker{Floor: Position{Term: 2}}},
		"diverged, in a later term": {marker: resyncMarker{Floor: Position{Term: 1}}, isObsolete: true},
		"fetched, in that term":     {marker: resyncMarker{Floor: Position{Term: 2}, Emptied: true}, isObsolete: true},
		"a lost tail, in that term": {marker: resyncMarker{Floor: Position{Term: 2}, IsTailLost: true}, isObsolete: true},
	} {
		must(t, row.marker.write(dir))
		if got, err := readResyncMarker(dir); got == nil || got.IsTailLost != row.marker.IsTailLost {
			t.Errorf("%s: with its file the marker is %+v, %v; want it as it was written", name, got, err)
		}

		must(t, removeAll(dir, resyncFile))
		got, err := readResyncMarker(dir)
		if _, statErr := durable.StatWithCopy(filepath.Join(dir, resyncFile)); err != nil || (got == nil) != row.isObsolete || (statErr != nil) != row.isObsolete {
			t.Errorf("%s: without its file the marker is %+v, %v, and its copy gives %v; want both gone: %t", name, got, err, statErr, row.isObsolete)
		}
	}

	// The record of the state's position has a late index and term, and lacks its time.
	const progressKey = 0x01
	databases, err := filepath.Glob(filepath.Join(dir, "state", "db-*"))
	must(t, err)
	db, err := pebble.Open(databases[0], &pebble.Options{})
	must(t, err)
	must(t, db.Set([]byte{progressKey}, []byte{9, 9}, pebble.Sync))
	must(t, db.Close())

	for _, floor := range []Position{{Term: 1}, {Term: 1, Index: 1}} {
		if marker := (resyncMarker{Floor: floor}); marker.isObsolete(dir) {
			t.Errorf("beside a malformed state, the marker with the floor %v is obsolete, want it kept", floor)
		}
	}
}
