package state

import (
	"bytes"
	"fmt"
	"io"
	"os"
	"regexp"
	"strconv"
	"strings"
	"testing"

	"github.com/flotilla-registry/flotilla/metadata/wire"
)

// What a backup becomes: its names and log time, and of all else what the mesh
// has that takes it.
func TestRewrite(t *testing.T) {
	old, own := populated(t), newReplica(t)
	old.must(command(5, pushed("late", "x")))
	first := joined("9", "z", "q")
	first.Cluster = &wire.Cluster{Id: "other", Epoch: 2, Replicas: 5, AllowSparse: true}
	own.must(command(0, first), command(0, joined("8", "y", "p")), command(0, &wire.Member{Id: "8", Removed: true}))
	r, err := newBackupRewriter(bytes.NewReader(old.stream()), own.db, progress{index: 77, term: 7})
	must(t, err)
	b, err := io.ReadAll(r)
	must(t, err)
	if len(b) == 0 {
		t.Fatal("nothing")
	}
	must(t, own.restore(b))
	if own.progress != (progress{index: 77, term: 7, now: old.progress.now}) || own.receipts.len() != 0 {
		t.Errorf("it stands at %+v with %d receipts", own.progress, own.receipts.len())
	}
	if c := own.Cluster(); c.ID != "other" || c.Epoch != 2 || c.Replicas != 5 || membersOf(own) != "9 epoch 2" {
		t.Errorf("it is %+v with %s", c, membersOf(own))
	}
	own.last = own.Applied()
	if got := own.do(command(0, joined("8", "y", "p")))[0]; got.Err == nil {
		t.Error("a member that was removed from the mesh returned")
	}
	for _, kind := range []byte{keyRepo, keyDigest} {
		if got, want := keysOf(t, own, kind), keysOf(t, old, kind); got != want || got == "" {
			t.Errorf("kind %#x: %q, want %q", kind, got, want)
		}
	}
}

func TestFoundingSettingsAndFactsDoNotReplaceTheConfiguration(t *testing.T) {
	t.Parallel()
	for want, inBackup := range map[string][]string{
		"!b=own !d=own user/own=own ~own=own": {},
		"!b=own !d=own user/own=own ~old=old": {"~old"},
		"!b=own !d=own user/old=old ~old=old": {"user/old", "~old"},
		"!b=own !d=own user/own=own ~a=old":   {"!a", "!b", "~a"},
		"!b=own !d=own user/old=old":          {"!c", "!e", "user/old"},
		"!b=own !d=own user/own=own ~b=old":   {"!bb", "!d", "~b"},
	} {
		old, own := newReplica(t), newReplica(t)
		old.applyInTurn(founderOfLevel(FeatureLevel))
		for _, key := range inBackup {
			old.applyInTurn(changes(setTo(key, "old")))
		}
		own.applyInTurn(founderOfLevel(FeatureLevel), changes(setTo("!b", "own"), setTo("!d", "own"), setTo("user/own", "own"), setTo("~own", "own")))
		stream, err := own.Rewrite(bytes.NewReader(old.stream()), Position{Term: 9, Index: 99})
		must(t, err)
		b, err := io.ReadAll(stream)
		must(t, err)
		must(t, own.restore(b))
		restored, err := listSettings(own.db, "")
		must(t, err)
		var keys []string
		for _, s := range restored {
			keys = append(keys, s.Key+"="+string(s.Value))
		}
		if got := strings.Join(keys, " "); got != want {
			t.Errorf("got %s, want %s", got, want)
		}
	}
}

func keysOf(t *testing.T, r *replica, prefix ...byte) string {
	var b strings.Builder
	must(t, scanPrefix(r.db, prefix, func(k, v []byte) (bool, error) {
		fmt.Fprintf(&b, "%q=%q ", k, v)
		return true, nil
	}))
	return b.String()
}

var declaredKind = regexp.MustCompile(`(?m)^\tkey[A-Z]\w* += 0x([0-9a-f]{2})$`)

// TestEveryKindIsRestored: a state with records of every kind is backed up and
// restored into another mesh. Each kind is then there as keyKinds says: a new one
// needs its line in that table, and a record in this test.
func TestEveryKindIsRestored(t *testing.T) {
	source, err := os.ReadFile("keys.go")
	must(t, err)
	declared := declaredKind.FindAllSubmatch(source, -1)
	if len(declared) < 8 {
		t.Fatalf("keys.go declares %d kinds where this test looks", len(declared))
	}
	fill := func(mesh, id string) *replica {
		first := joined(id, "n"+id, "k"+id)
		first.Level, first.Cluster = FeatureLevel, &wire.Cluster{Id: mesh, Epoch: 3, Replicas: 3}
		once := command(0, pushed(mesh, id))
		once.RequestId = "request" + id
		r := newReplica(t)
		r.must(command(0, first), once, command(0, changes(setTo("of", mesh))), command(0, imageOf(mesh, id, []string{"v1"}, id)))
		r.must(command(0, &wire.Sites{Changes: []*wire.SiteChange{{Key: "site/" + mesh, Value: []byte(mesh)}}}))
		r.must(command(0, &wire.Cursor{Key: mesh, Value: []byte(mesh)}))
		r.must(audited(0, mesh, true, 1))
		r.must(command(0, pulled(mesh, id, 0)), command(0, imageOf(mesh, "gone", nil)), command(0, dropped(mesh, "gone")))
		r.must(command(0, &wire.Expire{Fence: int64(id[0])}))
		return r
	}
	old, own := fill("old", "1"), fill("own", "2")
	was := map[byte]string{}
	for _, d := range declared {
		kind, err := strconv.ParseUint(string(d[1]), 16, 8)
		must(t, err)
		was[byte(kind)] = keysOf(t, own, byte(kind))
	}
	stream, err := own.Rewrite(bytes.NewReader(old.stream()), Position{Term: 9, Index: 99})
	must(t, err)
	b, err := io.ReadAll(stream)
	must(t, err)
	must(t, own.restore(b))
	for kind, ownWas := range was {
		backup, got := keysOf(t, old, kind), keysOf(t, own, kind)
		if backup == "" || ownWas == "" {
			t.Errorf("kind %#x: this test makes no record of it", kind)
		}
		right := false
		switch keyKinds[kind].restoreFrom {
		case fromRestore, fromNow:
			right = got != "" && got != backup && got != ownWas
		case fromBackup, fromBackupOrNow:
			right = got == backup
			if kind == keySite || kind == keyCursor { // gets a new revision
				right = strings.Contains(got, "old") && !strings.Contains(got, "own") && got != backup
			}
		case fromMesh:
			right = got == ownWas
		case fromBackupOrMesh:
			right = strings.Contains(got, "old") && !strings.Contains(got, "own")
		case fromNone:
			right = got == ""
		}
		if !right {
			t.Errorf("kind %#x: %q is there, of the backup's %q and the mesh's %q", kind, got, backup, ownWas)
		}
	}
}

// The command of level 8 verifies the metadata of each backup, and rejects a kind that it does not know.
func TestTheReleasedCommandKnowsEveryKind(t *testing.T) {
	for kind, description := range keyKinds {
		if description != (keyKind{}) && kind > 0x10 && kind != 0x20 {
			t.Errorf("the kind %#x is new", kind)
		}
	}
}

func TestRestoreAdoptsZoneSettings(t *testing.T) {
	t.Parallel()
	backup := Cluster{ID: "old", Replicas: 3, SurviveZone: true, MainZone: "a"}
	for mesh, want := range map[Cluster]Cluster{
		{ID: "new", Replicas: 2}:                {ID: "new", Replicas: 2, SurviveZone: true, MainZone: "a"},
		{ID: "new", Replicas: 2, MainZone: "b"}: {ID: "new", Replicas: 2, SurviveZone: true, MainZone: "b"},
		{ID: "new", Replicas: 1}:                {ID: "new", Replicas: 1, MainZone: "a"},
	} {
		old, own := populated(t), populated(t)
		must(t, old.db.Set([]byte{keyCluster}, encodeCluster(backup), nil))
		must(t, own.db.Set([]byte{keyCluster}, encodeCluster(mesh), nil))
		if got, err := ReadBackupCluster(old.stream()[:256]); err != nil || got != backup {
			t.Errorf("the backup has %+v, %v", got, err)
		}
		r, err := newBackupRewriter(bytes.NewReader(old.stream()), own.db, progress{index: 777, term: 7})
		must(t, err)
		stream, err := io.ReadAll(r)
		must(t, err)
		if got, err := ReadBackupCluster(stream); err != nil || got != want {
			t.Errorf("%+v became %+v, %v", mesh, got, err)
		}
	}
}
