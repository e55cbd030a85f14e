package state

import (
	"fmt"
	"reflect"
	"strings"
	"testing"

	"github.com/flotilla-registry/flotilla/metadata/wire"
)

func out(id string, v bool) *wire.Standing      { return &wire.Standing{Id: id, Out: &v} }
func gone(id string) *wire.Member               { return &wire.Member{Id: id, Removed: true} }
func voteless(id string, v bool) *wire.Standing { return &wire.Standing{Id: id, NoVote: &v} }
func drained(id string, v bool) *wire.Standing  { return &wire.Standing{Id: id, Draining: &v} }

// TestMemberRules has a row for each rule about who owns blobs and who outlives
// a recovery: what is done, and what of it stays.
func TestMemberRules(t *testing.T) {
	three := []any{founded(joined("1", "n", "k"), false), joined("2", "m", "l"), joined("3", "o", "m")}
	idle := joined("4", "p", "n")
	idle.Weight = 0
	light := joined("4", "p", "n")
	light.Weight = 1
	moved := joined("2", "m", "l")
	moved.Address = "h:2"
	r := newReplica(t)
	for _, row := range []struct {
		name string
		ops  []any
		says string // of the last; "" is done
		want string // members: o is out, d draining, n has no vote; then the epoch
	}{
		{"out", []any{out("2", true)}, "", "1 2o 3 epoch 3"},
		{"out and in", []any{out("2", true), out("2", false)}, "", "1 2 3 epoch 3"},
		{"draining", []any{drained("2", true)}, "", "1 2d 3 epoch 3"},
		{"out while draining", []any{drained("2", true), out("2", true)}, "", "1 2od 3 epoch 3"},
		{"in again, draining still", []any{drained("2", true), out("2", true), out("2", false)}, "", "1 2d 3 epoch 3"},
		{"an announcement changes neither", []any{drained("2", true), out("2", true), moved}, "", "1 2od 3 epoch 3"},
		{"no vote, whatever else changes", []any{voteless("2", true), out("2", true), moved, out("2", false)}, "", "1 2n 3 epoch 3"},
		{"a vote again", []any{drained("2", true), voteless("2", true), voteless("2", false)}, "", "1 2d 3 epoch 3"},
		{"a stranger", []any{out("9", true)}, "no member", "1 2 3 epoch 3"},
		{"no id", []any{out("", true)}, "malformed", "1 2 3 epoch 3"},
		{"a removed one", []any{&wire.Member{Id: "2", Removed: true}, out("2", true)}, "no member", "1 3 epoch 3"},
		{"the last owner", []any{out("1", true), drained("2", true), drained("3", true)}, "no other member", "1o 2d 3 epoch 3"},
		{"the last owner beside one that owns nothing", []any{idle, out("1", true), drained("2", true), out("3", true)}, "no other member", "1o 2d 3 4 epoch 3"},
		{"the last owner again", []any{drained("1", true), drained("2", true), out("3", false)}, "", "1d 2d 3 epoch 3"},
		{"the last owner dies beside one that drains", []any{drained("2", true), out("3", true), gone("1")}, "cancel the drain", "1 2d 3o epoch 3"},
		{"and beside one that is out and drains", []any{drained("2", true), out("2", true), gone("3"), gone("1")}, "cancel the drain", "1 2od epoch 3"},
		{"and that is taken back", []any{drained("2", true), out("3", true), drained("2", false), gone("1")}, "", "2 3o epoch 3"},
		{"the last owner dies beside those that are out", []any{out("2", true), out("3", true), gone("1")}, "", "2o 3o epoch 3"},
		{"the last owner dies beside one of no weight", []any{idle, gone("2"), gone("3"), gone("1")}, "", "4 epoch 3"},
		{"the last owner dies beside a draining one of no weight", []any{idle, drained("4", true), gone("2"), gone("3"), gone("1")}, "", "4d epoch 3"},
		{"and beside a draining one of the least weight", []any{light, drained("4", true), gone("2"), gone("3"), gone("1")}, "cancel the drain", "1 4d epoch 3"},
		{"a change while no member owns", []any{out("2", true), out("3", true), gone("1"), voteless("2", true)}, "", "2on 3o epoch 3"},
		{"a removal while no member owns", []any{out("2", true), out("3", true), gone("1"), drained("2", true), gone("3")}, "", "2od epoch 3"},
		{"a stranger's removal while no member owns", []any{out("2", true), out("3", true), gone("1"), drained("2", true), gone("9")}, "", "2od 3o epoch 3"},
		{"the longest id", []any{out(strings.Repeat("9", maxIDLen), true)}, "no member", "1 2 3 epoch 3"},
		{"an id that is too long", []any{out(strings.Repeat("9", maxIDLen+1), true)}, "malformed", "1 2 3 epoch 3"},
		{"who drains leaves", []any{drained("2", true), gone("2")}, "", "1 3 epoch 3"},
		{"recovery", []any{&wire.Recover{Epoch: 4, Keep: []string{"2"}}}, "", "2 epoch 4"},
		{"recovery keeps standing", []any{drained("2", true), &wire.Recover{Epoch: 4, Keep: []string{"1", "2"}}}, "", "1 2d epoch 4"},
		{"recovery of the same epoch", []any{&wire.Recover{Epoch: 3, Keep: []string{"2"}}}, "came first", "1 2 3 epoch 3"},
		{"recovery twice", []any{&wire.Recover{Epoch: 4, Keep: []string{"2"}}, &wire.Recover{Epoch: 4, Keep: []string{"2"}}}, "came first", "2 epoch 4"},
		{"recovery of an epoch of its own", []any{&wire.Recover{Epoch: 1<<32 | 7, Keep: []string{"2"}}}, "", "2 epoch 2-00000007"},
		{"recovery to the past", []any{&wire.Recover{Epoch: 2, Keep: []string{"2"}}}, "came first", "1 2 3 epoch 3"},
		{"recovery of a stranger", []any{&wire.Recover{Epoch: 4, Keep: []string{"2", "9"}}}, "no member", "1 2 3 epoch 3"},
		{"recovery of nobody", []any{&wire.Recover{Epoch: 4}}, "no member", "1 2 3 epoch 3"},
		{"the buried of a recovery return", []any{&wire.Recover{Epoch: 4, Keep: []string{"2"}}, joined("1", "n", "k")}, "was removed", "2 epoch 4"},
		{"their names are free", []any{&wire.Recover{Epoch: 4, Keep: []string{"2"}}, joined("5", "n", "k")}, "", "2 5 epoch 4"},
	} {
		t.Run(row.name, func(t *testing.T) {
			r.wipe()
			for _, op := range append(three[:3:3], row.ops[:len(row.ops)-1]...) {
				r.must(command(0, op))
			}
			got := r.do(command(0, row.ops[len(row.ops)-1]))[0].Err
			if (got == nil) != (row.says == "") || (got != nil && !strings.Contains(got.Error(), row.says)) {
				t.Errorf("got %v, want %q", got, row.says)
			}
			if got := membersOf(r); got != row.want {
				t.Errorf("members %q, want %q", got, row.want)
			}
			before := r.sum()
			r.restart()
			if r.sum() != before || membersOf(r) != row.want {
				t.Errorf("after a restart: %q", membersOf(r))
			}
		})
	}
}

func membersOf(r *replica) string {
	var b strings.Builder
	for _, m := range r.Members() {
		b.WriteString(m.ID)
		if m.Out {
			b.WriteString("o")
		}
		if m.Draining {
			b.WriteString("d")
		}
		if m.NoVote {
			b.WriteString("n")
		}
		b.WriteString(" ")
	}
	return b.String() + fmt.Sprint("epoch ", r.Cluster().Epoch)
}

// A member's record is the bytes that the level wrote which brought its last
// field, so that replicas of two versions hold the same.
func TestMemberRecord(t *testing.T) {
	m := memberRecord{Member: Member{ID: "1", Name: "n", Key: []byte("k"), Zone: "z", Weight: 7, Level: 4, Address: "h:1"}}
	const plain = "\x00\x01n\x01k\x01z\x07\x04\x03h:1"
	drains, voteless := m, m
	drains.Draining, voteless.NoVote = true, true
	for _, row := range []struct {
		m     memberRecord
		bytes string
	}{{m, plain}, {drains, plain + "\x00\x01"}, {voteless, plain + "\x00\x00\x01"}} {
		if got := string(row.m.encode()); got != row.bytes {
			t.Errorf("%+v is %q, want %q", row.m, got, row.bytes)
		}
		got, err := decodeMember("1", []byte(row.bytes))
		if err != nil || !reflect.DeepEqual(got, row.m) {
			t.Errorf("%q is %+v (%v)", row.bytes, got, err)
		}
	}
}

// A recovery of a node that belongs to no mesh has nothing to begin with.
func TestRecoverNothing(t *testing.T) {
	r := newReplica(t)
	if err := r.do(command(0, &wire.Recover{Epoch: 1, Keep: []string{"1"}}))[0].Err; err == nil {
		t.Error("an epoch of no mesh began")
	}
}

func TestRecoveryNeedsAFoundedMesh(t *testing.T) {
	r := newReplica(t)
	r.must(command(0, joined("1", "n", "k")))

	if err := r.do(command(0, &wire.Recover{Epoch: 1, Keep: []string{"1"}}))[0].Err; err == nil {
		t.Error("a member without a mesh has begun an epoch, want a refusal")
	}
}

func TestDamagedMemberRecordStopsTheReplica(t *testing.T) {
	r := newReplica(t)
	r.must(command(0, founderOfLevel(LevelZones)))
	must(t, r.db.Set(memberKey("2"), []byte{0}, nil))

	r.do(command(0, out("9", true)))

	if len(r.fatal) == 0 {
		t.Error("a change was decided on a damaged member record, want a fatal error")
	}
}
