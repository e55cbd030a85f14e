package metadata

import (
	"fmt"
	"slices"
	"syscall"
	"testing"

	"github.com/hashicorp/raft"
	"google.golang.org/protobuf/proto"

	"github.com/flotilla-registry/flotilla/metadata/internal/raftstore"
	"github.com/flotilla-registry/flotilla/metadata/state"
	"github.com/flotilla-registry/flotilla/metadata/wire"
)

func newPushEntry(term, index uint64) *raft.Log {
	push := &wire.Manifest{Repo: "app", Tags: []string{fmt.Sprint(index)}}
	data, _ := proto.Marshal(&wire.Command{Now: int64(index), Op: &wire.Command_Manifest{Manifest: push}})
	return &raft.Log{Term: term, Index: index, Type: raft.LogCommand, Data: data}
}

func TestWhichEntriesAreNewer(t *testing.T) {
	since := Position{Term: 2, Index: 5}
	garbled := &raft.Log{Term: 2, Index: 6, Type: raft.LogCommand, Data: []byte{0xff}}
	for name, row := range map[string]struct {
		entries      []*raft.Log
		snapshot     Position
		applied      Position
		images       int
		isIncomplete bool
	}{
		"the same log":                  {entries: []*raft.Log{newPushEntry(2, 4), newPushEntry(2, 5)}},
		"a state at the end of the log": {entries: []*raft.Log{newPushEntry(2, 5), newPushEntry(2, 6)}, applied: Position{Term: 2, Index: 6}, images: 1},
		"compacted after one entry":     {entries: []*raft.Log{newPushEntry(3, 2)}, images: 1, isIncomplete: true},
		"a later snapshot":              {entries: []*raft.Log{newPushEntry(3, 6)}, snapshot: Position{Term: 3, Index: 5}, images: 1, isIncomplete: true},
		"a snapshot beyond it":          {entries: []*raft.Log{newPushEntry(2, 7)}, snapshot: Position{Term: 2, Index: 6}, images: 1, isIncomplete: true},
		"one more":                      {entries: []*raft.Log{newPushEntry(2, 5), newPushEntry(2, 6)}, images: 1},
		"more of an earlier term":       {entries: []*raft.Log{newPushEntry(1, 5), newPushEntry(1, 6)}},
		"fewer of a later term":         {entries: []*raft.Log{newPushEntry(2, 3), newPushEntry(3, 4)}, images: 1},
		"a later term from the start":   {entries: []*raft.Log{newPushEntry(3, 1)}, images: 1},
		"only Raft's own entry":         {entries: []*raft.Log{newPushEntry(2, 5), {Term: 3, Index: 6, Type: raft.LogNoop, Data: []byte{0xff}}}},
		"a garbled entry":               {entries: []*raft.Log{newPushEntry(2, 5), garbled}, isIncomplete: true},
		"a gap":                         {entries: []*raft.Log{newPushEntry(2, 5), newPushEntry(2, 7)}, images: 1, isIncomplete: true},
		"compacted up to the position":  {entries: []*raft.Log{newPushEntry(2, 6)}, images: 1},
		"compacted beyond it":           {entries: []*raft.Log{newPushEntry(2, 7)}, images: 1, isIncomplete: true},
		"compacted, in an unknown term": {entries: []*raft.Log{newPushEntry(3, 6)}, snapshot: Position{Term: 2, Index: 4}, images: 1, isIncomplete: true},
		"compacted, in the same term":   {entries: []*raft.Log{newPushEntry(3, 6)}, snapshot: since, images: 1},
		"no log, and the same state":    {applied: since},
		"no log, and no state":          {},
		"no log, and a newer state":     {applied: Position{Term: 2, Index: 6}, isIncomplete: true},
		"a state beyond the log":        {entries: []*raft.Log{newPushEntry(2, 5)}, applied: Position{Term: 2, Index: 6}, isIncomplete: true},
	} {
		log := changeLog{entries: raft.NewInmemStore(), lastCommand: row.applied, level: FeatureLevel, snapshots: make([]raftstore.SnapshotMeta, 1)}
		log.snapshots[0].Term = row.snapshot.Term
		log.snapshots[0].Index = row.snapshot.Index
		must(t, log.entries.StoreLogs(row.entries))

		got := log.readChanges(since)
		if got.Images != row.images || got.IsIncomplete != row.isIncomplete || got.IsEmpty() != (row.images == 0 && !row.isIncomplete) {
			t.Errorf("%s: the changes are %+v, want %d images and incomplete: %v", name, got, row.images, row.isIncomplete)
		}
	}
}

func TestBlocksAreNamedBeforeManyPushes(t *testing.T) {
	const pushes = maxChangeNames + 1
	log := changeLog{entries: raft.NewInmemStore(), level: FeatureLevel}
	for index := range uint64(pushes) {
		must(t, log.entries.StoreLog(newPushEntry(1, index+1)))
	}
	block := &wire.Command{Now: 999, Op: &wire.Command_Settings{}, Audit: &wire.AuditEntry{Operation: "addBlock", Account: "ann"}}
	data, _ := proto.Marshal(block)
	must(t, log.entries.StoreLog(&raft.Log{Term: 1, Index: pushes + 1, Type: raft.LogCommand, Data: data}))

	got := log.readChanges(Position{})
	first := []string{"addBlock by ann", "push of app:1", "push of app:2"}
	if got.Images != pushes || got.Settings != 1 || len(got.Names) != maxChangeNames || !slices.Equal(got.Names[:3], first) || got.Last.UnixNano() != 999 {
		t.Errorf("the changes are %+v, want all counted, %d names that begin with %q, and the time of the block", got, maxChangeNames, first)
	}
}

func TestBookkeepingAndRepeatsAreNotNamed(t *testing.T) {
	audited := func(operation string) *wire.Command {
		return &wire.Command{Op: &wire.Command_Settings{}, Audit: &wire.AuditEntry{Operation: operation, Account: "ann"}}
	}
	log := changeLog{entries: raft.NewInmemStore(), level: FeatureLevel}
	for i, cmd := range []*wire.Command{audited("addBlock"), {Op: &wire.Command_Settings{}}, audited("removeAccount"), audited("removeAccount")} {
		data, _ := proto.Marshal(cmd)
		must(t, log.entries.StoreLog(&raft.Log{Term: 1, Index: uint64(i + 1), Type: raft.LogCommand, Data: data}))
	}

	got := log.readChanges(Position{})
	want := []string{"addBlock by ann", "removeAccount by ann"}
	if got.Settings != 3 || got.Images != 0 || got.IsIncomplete || got.IsEmpty() || !slices.Equal(got.Names, want) {
		t.Errorf("the changes are %+v, want 3 of settings, named %q", got, want)
	}
}

// A new operation fails this test until it has a name or is known to be bookkeeping.
func TestEachOperationIsAChangeOrBookkeeping(t *testing.T) {
	bookkeeping := []string{
		"link", "expire", "member", "lost", "standing", "recover", "settings", "amend", "cursor", "pulls", "forget", "audit_only",
		"bucket_save", "bucket_loss", "bucket_faults",
	}
	name := func(cmd *wire.Command, level uint32) string {
		if name := nameSettingsChange(cmd, level); name != "" {
			return name
		}
		return nameImageChange(cmd)
	}

	operations := new(wire.Command).ProtoReflect().Descriptor().Oneofs().ByName("op").Fields()
	for i := range operations.Len() {
		cmd := new(wire.Command)
		cmd.ProtoReflect().Mutable(operations.Get(i))
		operation := string(operations.Get(i).Name())
		got := name(cmd, FeatureLevel)
		if (got == "") != slices.Contains(bookkeeping, operation) || got == name(new(wire.Command), FeatureLevel) {
			t.Errorf("the operation %s is named %q, want a name of its own unless it is bookkeeping", operation, got)
		}
	}

	if name(&wire.Command{Op: &wire.Command_Settings{}}, state.LevelLifecycle-1) == "" || name(&wire.Command{Op: &wire.Command_Settings{}}, state.LevelLifecycle) != "" {
		t.Error("a setting without an audit entry: want it to count only at the levels without a trail")
	}
	if got := name(&wire.Command{Op: &wire.Command_Unlink{Unlink: &wire.Unlink{UnlessPermanent: true}}}, FeatureLevel); got != "" {
		t.Errorf("the release of a cached blob is named %q, want it to be bookkeeping", got)
	}
}

func TestLogThatCannotBeReadMayHaveChanges(t *testing.T) {
	logs := newIdleCatalog(t, nil).logs
	for _, entries := range []*faultyWAL{{WAL: logs, firstErr: syscall.EIO}, {WAL: logs, lastErr: syscall.EIO}} {
		if got := (changeLog{entries: entries}).readChanges(Position{Term: 2, Index: 5}); got.IsEmpty() {
			t.Errorf("with %+v the changes are %+v, want them incomplete", entries, got)
		}
	}
}

func TestChangesEndAtAnUnreadableEntry(t *testing.T) {
	log := changeLog{entries: raft.NewInmemStore(), level: FeatureLevel}
	must(t, log.entries.StoreLogs([]*raft.Log{newPushEntry(1, 1), newPushEntry(1, 3)}))

	if got := log.readChanges(Position{}); got.Images != 1 || !got.IsIncomplete {
		t.Errorf("the changes of a whole log with a gap are %+v, want the one after the gap, and incomplete", got)
	}
}
