package state

import (
	"fmt"
	"maps"
	"slices"
	"testing"

	"github.com/flotilla-registry/flotilla/metadata/wire"
)

// audited returns a command that only appends an entry with details of the given size.
func audited(minutes int, account string, byAdmin bool, size int) *wire.Command {
	c := command(minutes, changes())
	c.Op = &wire.Command_AuditOnly{AuditOnly: &wire.AuditOnly{}}
	c.Audit = &wire.AuditEntry{Account: account, Operation: "test", ByAdmin: byAdmin, Details: make([]byte, size)}
	return c
}

// wantAuditEntries compares the number of entries of each account, and checks that the usage agrees with them.
func (r *replica) wantAuditEntries(t *testing.T, want map[string]int) {
	t.Helper()
	got, sum := map[string]int{}, AuditUsage{}
	_, _, err := r.AuditTrail(t.Context(), AuditQuery{N: 1, Match: func(e AuditEntry) bool {
		got[e.Account]++
		sum = AuditUsage{sum.Entries + 1, sum.Bytes + e.size()}
		return false
	}})
	must(t, err)
	usage, _, err := r.MeasureAuditTrail()
	if err != nil || !maps.Equal(got, want) || usage != sum {
		t.Errorf("entries %v, want %v; usage %v of %v: %v", got, want, usage, sum, err)
	}
}

func TestAuditEntryIsCommittedWithItsChange(t *testing.T) {
	for level, want := range map[uint32]map[string]int{LevelZones: {}, LevelLifecycle: {"accepted": 1}} {
		r := newReplica(t)
		r.must(command(0, founderOfLevel(level)))
		accepted, conflicting := command(0, changes(setTo("a", "1"))), command(0, changes(&wire.Setting{Key: "a", Revision: new(uint64)}))
		accepted.RequestId, accepted.Audit = "retried", audited(0, "accepted", true, 1).Audit
		conflicting.Audit = audited(0, "conflicting", true, 1).Audit
		if results := r.do(accepted, accepted, conflicting); results[1].Err != nil || results[2].Err == nil {
			t.Errorf("level %d: a retry gives %v, and a conflict %v", level, results[1].Err, results[2].Err)
		}
		r.wantAuditEntries(t, want)
	}
	r := newReplica(t)
	r.must(command(0, founderOfLevel(LevelLifecycle)))
	oversized := command(0, changes(setTo("a", "1")))
	oversized.Audit = audited(0, "ann", true, MaxAuditDetailsSize+1).Audit
	if r.do(oversized)[0].Err == nil || r.allSettings(t) != newReplica(t).allSettings(t) {
		t.Error("a change was committed without its entry")
	}
	if Needs(audited(0, "ann", true, 1)) != LevelLifecycle {
		t.Error("a member below level 8 could get an operation that it does not know")
	}
}

func TestManySmallChangesDisplaceOnlyTheirOwnEntries(t *testing.T) {
	r := newReplica(t)
	r.must(command(0, founderOfLevel(LevelLifecycle)), audited(0, "root", true, 1), audited(0, "ann", false, 1))
	const extra = 100
	for range (maxAuditLaneEntries + extra) / 100 {
		r.must(slices.Repeat([]*wire.Command{audited(1, "eve", false, 1)}, 100)...)
	}
	r.wantAuditEntries(t, map[string]int{"root": 1, "ann": 1, "eve": maxAuditLaneEntries - 1})
	if _, dropped, _ := r.MeasureAuditTrail(); dropped != extra+1 {
		t.Errorf("%d entries count as dropped", dropped)
	}

	r.restart()
	const twoYears = 2 * 365 * 24 * 60
	r.must(audited(twoYears, "eve", false, 1))
	r.wantAuditEntries(t, map[string]int{"root": 1, "eve": maxAuditLaneEntries})
}

func TestAuditTrailIsBoundedInBytes(t *testing.T) {
	const size, perLane = MaxAuditDetailsSize - 100, maxAuditLaneBytes / MaxAuditDetailsSize
	r, want := newReplica(t), map[string]int{}
	r.must(command(0, founderOfLevel(LevelLifecycle)))
	for i := range perLane {
		r.must(audited(0, fmt.Sprint("admin", i), true, size))
		want[fmt.Sprint("admin", i)] = 1
	}
	const share = perLane / auditSharesPerLane
	for i := range share + 2 {
		r.must(audited(1, "busy", true, size))
		if i < share {
			delete(want, fmt.Sprint("admin", i))
		}
	}
	want["busy"] = share
	r.wantAuditEntries(t, want)

	all := func(AuditEntry) bool { return true }
	first, more, err := r.AuditTrail(t.Context(), AuditQuery{N: 100, Match: all})
	if err != nil || !more || len(first) != 2 || first[0].Number != perLane+share+2 {
		t.Fatalf("a page of large entries has %d, more is %v: %v", len(first), more, err)
	}
	if next, _, err := r.AuditTrail(t.Context(), AuditQuery{Before: first[1].Number, N: 1, Match: all}); err != nil || len(next) != 1 || next[0].Number != first[1].Number-1 {
		t.Errorf("the next page has %d entries: %v", len(next), err)
	}
}
