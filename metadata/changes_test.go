package metadata

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"google.golang.org/protobuf/proto"

	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/metadata/internal/raftstore"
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
		log := changeLog{entries: raft.NewInmemStore(), lastCommand: row.applied, snapshots: make([]raftstore.SnapshotMeta, 1)}
		log.snapshots[0].Term = row.snapshot.Term
		log.snapshots[0].Index = row.snapshot.Index
		must(t, log.entries.StoreLogs(row.entries))

		got := log.readChanges(Fork{Position: since})
		if got.Images != row.images || got.IsIncomplete != row.isIncomplete || got.IsEmpty() != (row.images == 0 && !row.isIncomplete) {
			t.Errorf("%s: the changes are %+v, want %d images and incomplete: %v", name, got, row.images, row.isIncomplete)
		}
	}
}

// listLogged returns the changes of a log with these commands, as one line.
func listLogged(t *testing.T, commands ...*wire.Command) string {
	t.Helper()
	log := changeLog{entries: raft.NewInmemStore()}
	for i, cmd := range commands {
		data, _ := proto.Marshal(cmd)
		must(t, log.entries.StoreLog(&raft.Log{Term: 1, Index: uint64(i + 1), Type: raft.LogCommand, Data: data}))
	}

	var names []string
	for _, c := range log.readChanges(Fork{}).Logged {
		names = append(names, strings.Join(strings.Fields(fmt.Sprint(c.Action, " ", c.Tag, " ", c.Digest)), " "))
	}
	return strings.Join(names, "; ")
}

func TestChangesHaveTheNewestStateOfEachTag(t *testing.T) {
	push := func(tag, digest string, children ...string) *wire.Command {
		op := &wire.Manifest{Repo: "app", Tags: strings.Fields(tag), Digest: digest, Children: children}
		return &wire.Command{Op: &wire.Command_Manifest{Manifest: op}}
	}
	untag := &wire.Command{Op: &wire.Command_Untag{Untag: &wire.Untag{Repo: "app", Tag: "v"}}}
	deleteX := &wire.Command{Op: &wire.Command_Unmanifest{Unmanifest: &wire.Unmanifest{Repo: "app", Digest: "x"}}}
	elsewhere := push("v", "y")
	elsewhere.GetManifest().Repo = "app2"
	setting := func(id string) *wire.Command { return &wire.Command{RequestId: id, Op: &wire.Command_Settings{}} }

	for name, row := range map[string]struct {
		commands []*wire.Command
		want     string
	}{
		"two tags":               {[]*wire.Command{push("v w", "x")}, "push v x; push w x"},
		"a tag moves":            {[]*wire.Command{push("v", "x"), push("v", "y")}, "push v y"},
		"another repository":     {[]*wire.Command{push("v", "x"), elsewhere}, "push v x; push v y"},
		"a tag is deleted":       {[]*wire.Command{push("v", "x"), untag}, "deletion v"},
		"and pushed again":       {[]*wire.Command{untag, push("v", "x")}, "deletion v; push v x"},
		"and deleted again":      {[]*wire.Command{untag, push("v", "x"), untag}, "deletion v"},
		"a push after its image": {[]*wire.Command{push("v", "x"), deleteX, push("v", "y")}, "deletion v; deletion x; push v y"},
		"it has moved on":        {[]*wire.Command{push("v", "x"), push("v", "y"), deleteX}, "push v y; deletion x"},
		"a deleted platform":     {[]*wire.Command{deleteX, push("v", "z", "x")}, "deletion x; push v z"},
		"its image is deleted":   {[]*wire.Command{push("v", "x"), deleteX}, "deletion v; deletion x"},
		"and gets another tag":   {[]*wire.Command{push("v", "x"), deleteX, push("w", "x")}, "deletion v; deletion x; push w x"},
		"an index":               {[]*wire.Command{push("", "x"), push("", "y"), push("v", "z", "x")}, "push y; push v z"},
		"equal settings":         {[]*wire.Command{setting("1"), setting("2")}, "change; change"},
		"a retry":                {[]*wire.Command{setting("1"), setting("1")}, "change"},
	} {
		if got := listLogged(t, row.commands...); got != row.want {
			t.Errorf("%s: the changes are %q, want %q", name, got, row.want)
		}
	}
}

func TestOnlyWhatAClientMayHaveAskedForCounts(t *testing.T) {
	client := t.Context()
	mesh := WithAutomatic(client)
	push := &wire.Command_Manifest{Manifest: &wire.Manifest{Repo: "app"}}
	audit := &wire.AuditEntry{Operation: "addBlock"}

	for name, row := range map[string]struct {
		ctx    context.Context // nil for version 0.10.0
		cmd    *wire.Command
		counts bool
	}{
		"an anonymous push":     {client, &wire.Command{Op: push}, true},
		"a push of the mirror":  {mesh, &wire.Command{Op: push, Actor: "ann"}, false},
		"an enrolment":          {client, &wire.Command{Op: &wire.Command_Sites{}}, true},
		"a summary":             {mesh, &wire.Command{Op: &wire.Command_Sites{}}, false},
		"a block":               {client, &wire.Command{Op: &wire.Command_Settings{Settings: &wire.Settings{}}, Audit: audit}, true},
		"an applied file":       {mesh, &wire.Command{Op: &wire.Command_Settings{Settings: &wire.Settings{}}, Audit: audit}, true},
		"the use of an account": {client, &wire.Command{Op: &wire.Command_Settings{Settings: &wire.Settings{}}}, false},
		"a setting of 0.10.0":   {nil, &wire.Command{Op: &wire.Command_Settings{}, RequestId: "ABC"}, true},
		"an unknown operation":  {nil, &wire.Command{Version: 1}, true},
	} {
		if row.ctx != nil {
			row.cmd.RequestId = newRequestID(row.ctx, row.cmd)
		}
		if got := listLogged(t, row.cmd); (got != "") != row.counts {
			t.Errorf("%s: the changes are %q, want one: %t", name, got, row.counts)
		}
	}
}

// A new operation fails this test until listEffects knows it.
func TestOnlySettingsAndSitesCountAsConfiguration(t *testing.T) {
	operations := new(wire.Command).ProtoReflect().Descriptor().Oneofs().ByName("op").Fields()
	for i := range operations.Len() {
		cmd := new(wire.Command)
		cmd.ProtoReflect().Mutable(operations.Get(i))
		operation := string(operations.Get(i).Name())

		got := listLogged(t, cmd)
		if (got == string(ActionConfigure)) != slices.Contains([]string{"settings", "sites", "policy"}, operation) {
			t.Errorf("the operation %s has the changes %q", operation, got)
		}
	}

	if got := listLogged(t, &wire.Command{Op: &wire.Command_Unlink{Unlink: &wire.Unlink{UnlessPermanent: true}}}); got != "" {
		t.Errorf("the release of a cached blob has the changes %q, want none", got)
	}
}

func TestLogThatCannotBeReadMayHaveChanges(t *testing.T) {
	logs := newIdleCatalog(t, nil).logs
	for _, entries := range []*faultyWAL{{WAL: logs, firstErr: syscall.EIO}, {WAL: logs, lastErr: syscall.EIO}} {
		if got := (changeLog{entries: entries}).readChanges(Fork{Position: Position{Term: 2, Index: 5}}); got.IsEmpty() {
			t.Errorf("with %+v the changes are %+v, want them incomplete", entries, got)
		}
	}
}

func TestChangesEndAtAnUnreadableEntry(t *testing.T) {
	log := changeLog{entries: raft.NewInmemStore()}
	must(t, log.entries.StoreLogs([]*raft.Log{newPushEntry(1, 1), newPushEntry(1, 3)}))

	if got := log.readChanges(Fork{}); got.Images != 1 || !got.IsIncomplete {
		t.Errorf("the changes of a whole log with a gap are %+v, want the one after the gap, and incomplete", got)
	}
}

func TestCompactionHidesNoRevocation(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) {
		n := newSettledMesh(t, 1, 1).leader()
		set := func(key string) {
			details := fmt.Appendf(nil, `{"diff": [{"key": %q}]}`, key)
			ctx := WithAuditor(t.Context(), func(string, []Edit) (AuditEntry, func()) {
				return AuditEntry{Operation: "set", Details: details}, func() {}
			})
			_, err := n.Change(ctx, "ann", Change{Key: key, Value: []byte("value")})
			must(t, err)
		}
		pushAndDelete := func(actor, tag string) {
			must(t, n.push("r", tag, 1))
			_, err := n.DeleteTag(WithActor(t.Context(), actor), "r", tag)
			must(t, err)
		}

		set("shared")
		pushAndDelete("ann", "shared")
		time.Sleep(time.Second)
		must(t, n.push("r", "fork", 1))
		fork := Fork{Position: n.state.Last(), Time: n.LogTime()}

		set("compacted")
		pushAndDelete("ann", "compacted")
		pushAndDelete(RetentionActor, "expired")
		pushAndDelete("ann", "back")
		must(t, n.push("r", "back", 1))
		must(t, n.AppendAuditEntry(t.Context(), AuditEntry{Operation: "download", Details: []byte("{}")}))
		must(t, n.compactLog(t.Context(), 1))
		time.Sleep(time.Second)
		set("logged")
		pushAndDelete("ann", "logged")

		running, err := n.ListChanges(t.Context(), fork)
		must(t, err)
		n.stop()
		stopped, err := Recover(RecoverConfig{Dir: n.dir, ID: n.id, DryRun: true, Since: &fork, Log: testLog()})
		must(t, err)

		want := []string{"compacted=value", "deletion compacted", "deletion logged", "logged=value"}
		for _, changes := range []Changes{running, stopped.Changes} {
			var got []string
			for _, c := range changes.Logged {
				if len(c.Edits) > 0 {
					got = append(got, c.Edits[0].Key+"="+string(c.Edits[0].After))
				} else {
					got = append(got, string(c.Action)+" "+c.Tag)
				}
			}
			slices.Sort(got)
			if !slices.Equal(got, want) || !changes.IsIncomplete {
				t.Errorf("the changes are %q (incomplete: %t), want %q, and incomplete", got, changes.IsIncomplete, want)
			}
		}
	})
}
