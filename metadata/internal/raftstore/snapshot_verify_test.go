package raftstore

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/hashicorp/raft"

	"github.com/flotilla-registry/flotilla/internal/durable"
	"github.com/flotilla-registry/flotilla/internal/test/disktrace"
	"github.com/flotilla-registry/flotilla/metadata/state"
)

// receive returns the unclosed sink of a snapshot from the leader.
func receive(t *testing.T, store *Snapshots, index uint64, stream []byte) raft.SnapshotSink {
	sink := sinkAt(t, store, index)
	_, err := sink.Write(stream)
	must(t, err)
	return sink
}

func TestSnapshotIsDurableBeforeAnOlderOneGoes(t *testing.T) {
	r := populated(t)
	stream := r.stream()
	store := openStore(t, t.TempDir(), r)
	must(t, errors.Join(receive(t, store, 10, stream).Close(), receive(t, store, 20, stream).Close()))
	disktrace.ExpectOrder(t, store.dir, receive(t, store, 30, stream).Close,
		"sync */stream", "rename */* */meta.json", "sync *.tmp", "rename *.tmp 7-30-3", "sync .", "rename 7-10-1 *.tmp", "remove *.tmp/stream")
	for _, call := range []string{"sync */stream", "rename */* */meta.json", "rename *.tmp *"} {
		disktrace.ExpectFailure(t, store.dir, call, receive(t, store, 40, stream).Close)
	}
	store.CheckCoversApplied = func(end state.Position) error { return fmt.Errorf("ends at %d", end.Index) }
	if err := receive(t, store, 40, stream).Close(); err == nil || !strings.Contains(err.Error(), "ends at 3") {
		t.Errorf("a snapshot that lacks applied entries: %v", err)
	}
	if got := ids(t, store); got != "7-30-3 7-20-2" {
		t.Errorf("snapshots: %s", got)
	}
}

func TestResumeFinishesAReceivedSnapshot(t *testing.T) {
	stream := populated(t).stream()
	for end, want := range map[uint64]uint64{0: 0, 1: 0, 3: 0, 4: 4, 5: 5} {
		r := newReplica(t)
		store := openStore(t, t.TempDir(), r)
		logs, _ := openLogIn(t, t.TempDir())
		logs.Applied = r.Applied
		appendCommands(t, logs, 1, end)
		must(t, Resume(r.State, logs, store))
		must(t, receive(t, store, 4, stream).Close())
		must(t, Resume(r.State, logs, store))
		if last, err := logs.LastIndex(); last != want || r.Applied() != 3 {
			t.Errorf("a log of %d entries ends at %d, and the state at %d, %v", end, last, r.Applied(), err)
		}
		if emptied, _ := logs.AppliedWhenEmptied(); (emptied > 0) != (end != want) {
			t.Errorf("a log of %d entries counts as emptied at entry %d, want that only if it has lost them", end, emptied)
		}

		must(t, os.Remove(filepath.Join(store.dir, "7-4-1", streamFile)))
		if err := Resume(r.State, logs, store); err != nil {
			t.Errorf("the next start gives %v, want it not to read a snapshot that the state has", err)
		}
	}
}

func TestSnapshotOfASoleVoterHasItsOwnFiles(t *testing.T) {
	r := populated(t)
	r.restart() // writes a table
	store := openStore(t, t.TempDir(), r)
	detach := func() error { return store.DetachNewest(r.dir) }
	must(t, detach())
	takeWith := func(term, index uint64, voters ...raft.Server) error {
		return TakeSnapshot(r.State, store, state.Position{Term: term, Index: index}, raft.Configuration{Servers: voters}, 1)
	}
	findTable := func(id string) (path string, isShared bool) {
		own, _ := filepath.Glob(filepath.Join(r.dir, "*", "*.sst"))
		path = filepath.Join(store.dir, id, checkpointDir, filepath.Base(own[0]))
		a, errA := os.Stat(own[0])
		b, errB := os.Stat(path)
		must(t, errors.Join(errA, errB))
		return path, os.SameFile(a, b)
	}
	must(t, takeWith(1, 9, raft.Server{ID: "a"}))
	if metas, err := store.ListMeta(); err != nil || metas[0].ConfigurationIndex != 1 {
		t.Errorf("the snapshot is %+v, %v; want the index of its configuration", metas, err)
	}
	must(t, takeWith(2, 8, raft.Server{ID: "a"}, raft.Server{ID: "b"}))
	must(t, disktrace.Fail(t, store.dir, "sync */db/*.tmp", syscall.ENOSPC, detach))
	laterTable := filepath.Join(store.dir, "2-8-2", checkpointDir, "999999.sst") // its copy must not hide the failure
	must(t, os.WriteFile(laterTable, nil, 0o600))
	disktrace.ExpectFailure(t, store.dir, "sync */db/*.tmp", detach)
	must(t, os.Remove(laterTable))
	disktrace.ExpectOrder(t, store.dir, detach, "rename */db/*.tmp */db/*.sst", "sync 2-8-2/db")
	for _, id := range []string{"1-9-1", "2-8-2"} {
		if path, isShared := findTable(id); isShared {
			t.Errorf("%s is a file of the database", path)
		}
	}
	if calls := disktrace.Record(t, store.dir, detach); len(calls) > 0 {
		t.Errorf("each start copies the snapshot again: %q", calls)
	}

	must(t, takeWith(3, 10))
	shared, _ := findTable("3-10-3")
	must(t, os.WriteFile(shared, []byte("damage"), 0o600))
	if err := takeWith(4, 11, raft.Server{ID: "a"}); err == nil || r.Failure() == nil || ids(t, store) != "3-10-3 2-8-2" {
		t.Errorf("a damaged database: %v; failure %v; snapshots %s", err, r.Failure(), ids(t, store))
	}
}

func TestDamagedSnapshotIsNotUsed(t *testing.T) {
	stream := populated(t).stream()
	editMeta := func(old, new string) func(string) error {
		return func(dir string) error {
			b, err := os.ReadFile(filepath.Join(dir, metaFile))
			return errors.Join(err, durable.WriteWithCopy(filepath.Join(dir, metaFile), bytes.Replace(b, []byte(old), []byte(new), 1)))
		}
	}
	makeUnreadable := func(name string) func(string) error {
		return func(dir string) error {
			return errors.Join(durable.RemoveWithCopy(filepath.Join(dir, name)), os.Symlink(name, filepath.Join(dir, name)))
		}
	}
	for name, row := range map[string]struct {
		damage                       func(dir string) error
		isFatal, isOmitted, isUnsure bool
		isReadFailure                bool
	}{
		"a truncated stream":        {damage: func(dir string) error { return os.Truncate(filepath.Join(dir, streamFile), 50) }, isFatal: true},
		"an unreadable stream":      {damage: makeUnreadable(streamFile), isFatal: true, isReadFailure: true},
		"it lacks a command":        {damage: editMeta(`"Applied":3`, `"Applied":4`), isFatal: true},
		"another index":             {damage: editMeta(`"Index":10`, `"Index":11`), isOmitted: true},
		"another ID":                {damage: editMeta(`7-10-1`, `7-10-2`), isOmitted: true},
		"another version":           {damage: editMeta(`"Version":1`, `"Version":2`), isOmitted: true},
		"an unreadable description": {damage: makeUnreadable(metaFile), isUnsure: true},
	} {
		r := newReplica(t)
		store := openStore(t, t.TempDir(), r)
		must(t, receive(t, store, 10, stream).Close())
		sinkAt(t, store, 20) // neither an unfinished snapshot nor a stray file is damage
		must(t, os.WriteFile(filepath.Join(store.dir, "stray"), nil, 0o600))
		must(t, row.damage(filepath.Join(store.dir, "7-10-1")))
		if _, _, err := store.Open("7-10-1"); err == nil || (r.Failure() != nil) != row.isFatal || errors.Is(r.Failure(), state.ErrReadFailed) != row.isReadFailure {
			t.Errorf("%s: %v; failure %v", name, err, r.Failure())
		}
		omitted, _ := store.ListUnreadable()
		if listed, err := store.ListMeta(); (err != nil) != row.isUnsure || (len(listed) > 0) != row.isFatal || (len(omitted) > 0) != row.isOmitted {
			t.Errorf("%s: %v; omitted: %v", name, err, omitted)
		}
		if row.isUnsure && (Resume(r.State, nil, store) == nil || store.DetachNewest(r.dir) == nil) {
			t.Errorf("%s: a start goes on as if there were no snapshot, want an error", name)
		}
	}
}

func TestOnlyTheMostAdvancedSnapshotsStay(t *testing.T) {
	r := populated(t)
	stream := r.stream()
	store := openStore(t, t.TempDir(), r)
	store.lastNumber = 7 // the names of the later ones sort first
	for _, step := range []struct {
		index uint64
		want  string
	}{{10, "7-10-8"}, {9, "7-10-8 7-9-9"}, {8, "7-10-8 7-9-9"}, {9, "7-10-8 7-9-11"}, {9, "7-10-8 7-9-12"}} {
		must(t, receive(t, store, step.index, stream).Close())
		if got := ids(t, store); got != step.want {
			t.Errorf("got %s, want %s", got, step.want)
		}
	}
	if err := store.verifyBeforeUse(SnapshotMeta{SnapshotMeta: raft.SnapshotMeta{ID: "7-9-9"}}); err == nil || r.Failure() != nil {
		t.Errorf("a snapshot that was just deleted: %v; failure %v", err, r.Failure())
	}
}

// Raft would drop the entries that the state no longer has.
func TestNoSnapshotOfAStateThatWentBack(t *testing.T) {
	r := populated(t)
	sink := sinkAt(t, openStore(t, t.TempDir(), r), 10).(*snapshotSink)

	if err := sink.writeCheckpoint(r.State, r.Applied()+1); err == nil {
		t.Error("a checkpoint lacks a command that it promises, want an error")
	}
	must(t, sink.Cancel())
}

func TestSinkClosesItsStream(t *testing.T) {
	r := populated(t)
	store := openStore(t, t.TempDir(), r)
	for name, end := range map[string]func(*snapshotSink) error{"Close": (*snapshotSink).Close, "Cancel": (*snapshotSink).Cancel} {
		sink := receive(t, store, 10, r.stream()).(*snapshotSink)
		file := sink.file

		must(t, end(sink))

		if err := file.Close(); !errors.Is(err, os.ErrClosed) {
			t.Errorf("closing the file after %s gives %v, want it closed already", name, err)
		}
	}
}

func TestUnfinishedSnapshotIsNotRead(t *testing.T) {
	store := openStore(t, t.TempDir(), newReplica(t))
	sink := sinkAt(t, store, 10).(*snapshotSink)
	must(t, os.Symlink(metaFile, filepath.Join(sink.dir, metaFile)))

	if listed, err := store.ListMeta(); len(listed) > 0 || err != nil {
		t.Errorf("beside an unreadable, unfinished snapshot the list is %v, %v; want it empty", listed, err)
	}
}
