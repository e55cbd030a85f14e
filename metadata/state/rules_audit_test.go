package state

import (
	"errors"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2"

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

// Replicas of different versions must write the same records.
func TestAuditRecordsKeepTheirStoredForm(t *testing.T) {
	r := newReplica(t)
	trial := r.beginTx(r.db)
	defer trial.batch.Close()
	trial.progress.now = 7

	must(t, trial.appendAuditEntry(&wire.AuditEntry{Account: "ann", Operation: "op", ByAdmin: true, Details: []byte("d")}))

	got := map[string]string{}
	must(t, scanPrefix(trial.batch, []byte{0x0e}, func(rest, value []byte) (bool, error) {
		got[string(rest)] = string(value)
		return true, nil
	}))
	const number = "\x00\x00\x00\x00\x00\x00\x00\x01"
	want := map[string]string{
		"e" + number:             "\x07\x01\x03ann\x02op\x01d",
		"il\x01" + number:        "",
		"ia\x01\x03ann" + number: "",
		"ul\x01":                 "\x01\x06",
		"ua\x01\x03ann":          "\x01\x06",
	}
	if !maps.Equal(got, want) {
		t.Errorf("an entry is stored as %q, want %q", got, want)
	}
}

func TestAuditEntryIsReadBackWithItsAccountCutToTheLimit(t *testing.T) {
	account := strings.Repeat("a", 128)
	r := newReplica(t)
	r.must(command(0, founderOfLevel(LevelLifecycle)), audited(1, account+"b", true, 2))

	got, _, err := r.AuditTrail(t.Context(), AuditQuery{N: 2, Match: func(AuditEntry) bool { return true }})

	want := []AuditEntry{{Number: 1, Time: time.Unix(0, minute(1)), Account: account, Operation: "test", ByAdmin: true, Details: []byte{0, 0}}}
	if err != nil || !reflect.DeepEqual(got, want) {
		t.Errorf("the trail is read as %+v, %v; want %+v", got, err, want)
	}
}

func TestAuditEntryIsLimitedInItsOperationAndDetails(t *testing.T) {
	for _, row := range []struct {
		operation, details int // sizes in bytes
		want               bool
	}{
		{128, 1 << 20, true},
		{0, 0, false},
		{129, 0, false},
		{1, 1<<20 + 1, false},
	} {
		e := &wire.AuditEntry{Operation: strings.Repeat("o", row.operation), Details: make([]byte, row.details)}
		if got := isValidAuditEntry(e); got != row.want {
			t.Errorf("an operation of %d bytes with details of %d is valid: %t, want %t", row.operation, row.details, got, row.want)
		}
	}
}

// smallAuditEntrySize is the size of the entries of beginAuditTrail.
const smallAuditEntrySize = int64(len("ann") + len("test"))

// beginAuditTrail gives r the entries 1 of ann, 2 of bob, and 3 and 4 of eve, all at minute 0. It then replaces the usage
// of their lane and of eve, so that one more entry of eve brings them to the given values.
func beginAuditTrail(t *testing.T, r *replica, laneUsage, ownUsage AuditUsage) {
	r.wipe()
	r.must(command(0, founderOfLevel(LevelLifecycle)))
	for _, account := range []string{"ann", "bob", "eve", "eve"} {
		r.must(audited(0, account, false, 0))
	}

	writer := r.beginTx(r.db)
	defer writer.batch.Close()
	lane, own := AuditEntry{Account: "eve"}.groups()
	for group, usage := range map[auditGroup]AuditUsage{lane: laneUsage, own: ownUsage} {
		must(t, writer.setAuditUsage(group, AuditUsage{usage.Entries - 1, usage.Bytes - smallAuditEntrySize}))
	}
	must(t, r.db.Apply(writer.batch, pebble.NoSync))
}

func TestFullAuditLaneDropsTheOldestEntryOfTheLaneOrOfAnAccountBeyondItsShare(t *testing.T) {
	const year = 365 * 24 * time.Hour
	few := AuditUsage{Entries: 3, Bytes: 100}
	full := AuditUsage{Entries: 10_001, Bytes: 100}
	beyondShare := AuditUsage{Entries: 1001, Bytes: 100}

	r := newReplica(t)
	for _, row := range []struct {
		name      string
		lane, own AuditUsage // with the new entry
		age       time.Duration
		want      []uint64
	}{
		{"a lane at both limits", AuditUsage{10_000, 32 << 20}, beyondShare, 0, []uint64{5, 4, 3, 2, 1}},
		{"one entry too many", full, few, 0, []uint64{5, 4, 3, 2}},
		{"one byte too many", AuditUsage{5, 32<<20 + 1}, few, 0, []uint64{5, 4, 3, 2}},
		{"more bytes too many than one entry has", AuditUsage{5, 32<<20 + smallAuditEntrySize + 1}, few, 0, []uint64{5, 4, 3}},
		{"an account at its share", full, AuditUsage{1000, 32 << 20 / 10}, 0, []uint64{5, 4, 3, 2}},
		{"an entry beyond the share", full, beyondShare, 0, []uint64{5, 4, 2, 1}},
		{"a byte beyond the share", full, AuditUsage{3, 32<<20/10 + 1}, 0, []uint64{5, 4, 2, 1}},
		{"entries at the end of their protection", full, beyondShare, year, []uint64{5, 4, 2, 1}},
		{"entries past their protection", full, beyondShare, year + 1, []uint64{5, 4, 3, 2}},
	} {
		beginAuditTrail(t, r, row.lane, row.own)
		next := audited(0, "eve", false, 0)
		next.Now += int64(row.age)

		r.must(next)

		entries, _, err := r.AuditTrail(t.Context(), AuditQuery{N: 10, Match: func(AuditEntry) bool { return true }})
		must(t, err)
		var got []uint64
		for _, e := range entries {
			got = append(got, e.Number)
		}
		if !slices.Equal(got, row.want) {
			t.Errorf("%s: the entries %v are left, want %v", row.name, got, row.want)
		}

		_, ann := AuditEntry{Account: "ann"}.groups()
		wantUsage := slices.Contains(row.want, 1)
		if hasUsage, err := get(r.db, ann.usageKey(), nil); hasUsage != wantUsage || err != nil {
			t.Errorf("%s: the account of entry 1 has a record of its usage: %t, %v; want %t", row.name, hasUsage, err, wantUsage)
		}
	}
}

func TestFullAuditLaneDropsNothingIfARecordIsDamaged(t *testing.T) {
	oldest := AuditEntry{Time: time.Unix(0, epoch), Account: "ann", Operation: "test"}.encode()
	r := newReplica(t)
	for name, damage := range map[string]func() error{
		"a truncated entry": func() error { return r.db.Set(auditEntryKey(1), oldest[:len(oldest)-1], pebble.NoSync) },
		"a missing entry":   func() error { return r.db.Delete(auditEntryKey(1), pebble.NoSync) },
		"a truncated usage": func() error { return r.db.Set(auditLane(false).usageKey(), []byte{1}, pebble.NoSync) },
	} {
		beginAuditTrail(t, r, AuditUsage{10_001, 100}, AuditUsage{3, 100})
		must(t, damage())
		trial := r.beginTx(r.db)

		if _, err := trial.execute(audited(0, "eve", false, 0)); !errors.Is(err, ErrRecord) {
			t.Errorf("appending beside %s gives %v, want %v", name, err, ErrRecord)
		}
		must(t, trial.batch.Close())
	}
}

func TestFailedReadOfTheOldestAuditEntryIsNotReportedAsDamage(t *testing.T) {
	r := newReplica(t)
	beginAuditTrail(t, r, AuditUsage{10_001, 100}, AuditUsage{3, 100})
	flaky := openFlakyDB(t)
	flaky.copyFrom(t, r)

	flaky.failEachRead(t, "the oldest entry", func() (string, error) {
		e, err := getOldestAuditEntry(flaky.DB, auditLane(false))
		if errors.Is(err, ErrRecord) {
			t.Errorf("a failed read gives %v, want the error of the disk", err)
		}
		return describe(e, err)
	})
}
