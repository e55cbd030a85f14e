package state

import (
	"testing"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata/wire"
)

// TestLateNames has a row for each name that may come too late. All that comes
// before it, and the name, happen at minute 0.
func TestLateNames(t *testing.T) {
	const before = LevelNamedBy - 1
	link := func(by int) any { return namedIn(minute(by), pushed("a", "blob")) }
	body := func(by int) any {
		m := placed(imageOf("a", "m", []string{"v1"}))
		m.NamedBy = minute(by)
		return m
	}
	fence := func(by int) any { return &wire.Expire{Fence: minute(by)} }
	higher := joined("1", "n1", "k1")
	higher.Level = LevelNamedBy
	other := joined("2", "n2", "k2")
	other.Level = LevelNamedBy
	r := newReplica(t)
	for _, row := range []struct {
		name   string
		before []any
		op     any
		want   *oci.Error
		size   int64
	}{
		{"a link in time", []any{founderOfLevel(LevelNamedBy)}, link(1), nil, 4},
		{"a link in the last moment", []any{founderOfLevel(LevelNamedBy)}, link(0), nil, 4},
		{"a link too late", []any{founderOfLevel(LevelNamedBy)}, link(-1), oci.ErrOverdue, 0},
		{"a link too late, long before Unix time", []any{founderOfLevel(LevelNamedBy)}, namedIn(-1, pushed("a", "blob")), oci.ErrOverdue, 0},
		{"a link at any time", []any{founderOfLevel(LevelNamedBy)}, pushed("a", "blob"), nil, 4},
		{"a link too late, of a blob that is linked", []any{founderOfLevel(LevelNamedBy), pushed("a", "blob")}, link(-1), oci.ErrOverdue, 0},
		{"a link too late, of a blob that is lost", []any{founderOfLevel(LevelNamedBy), pushed("a", "blob"), lost("blob", 1)}, link(-1), oci.ErrOverdue, 0},
		{"a link behind the fence", []any{founderOfLevel(LevelHistory), fence(2)}, link(2), oci.ErrOverdue, 0},
		{"a body behind the fence", []any{founderOfLevel(LevelHistory), fence(2)}, body(2), oci.ErrOverdue, 0},
		{"a link before the fence", []any{founderOfLevel(LevelHistory), fence(2)}, link(3), nil, 4},
		{"a fence does not go back", []any{founderOfLevel(LevelHistory), fence(3), fence(1)}, link(2), oci.ErrOverdue, 0},
		{"a mount", []any{founderOfLevel(LevelNamedBy), pushed("a", "blob")}, mounted("b", "blob", "a"), nil, 4},
		{"a body in time", []any{founderOfLevel(LevelNamedBy)}, body(0), nil, 0},
		{"a body too late", []any{founderOfLevel(LevelNamedBy)}, body(-1), oci.ErrOverdue, 0},
		{"a body in its entry", []any{founderOfLevel(LevelNamedBy)}, imageOf("a", "m", nil), nil, 0},
		{"a link too late, before the level", []any{founderOfLevel(before)}, link(-1), nil, 4},
		{"a body too late, before the level", []any{founderOfLevel(before)}, body(-1), nil, 0},
		{"a link too late, while one member has not the level", []any{founderOfLevel(before), other}, link(-1), nil, 4},
		{"a link too late, once the last member has the level", []any{founderOfLevel(before), other, higher}, link(-1), oci.ErrOverdue, 0},
	} {
		t.Run(row.name, func(t *testing.T) { r.check(t, row.before, row.op, row.want, row.size) })
	}
}

// TestLateRetry: a request that came too late stays refused, however often it is
// repeated; another, for bytes that were placed anew, goes through.
func TestLateRetry(t *testing.T) {
	r := newReplica(t)
	r.must(command(0, founderOfLevel(LevelNamedBy)))
	late := command(5, namedIn(minute(4), pushed("a", "blob")))
	late.RequestId = "late"
	first := r.do(late)[0]
	sameError(t, "first", first.Err, oci.ErrOverdue)
	late.Now = minute(3) // by a leader whose clock is behind
	sameError(t, "again", r.do(late)[0].Err, oci.ErrOverdue)
	if got := r.logTime.Load(); got != minute(5) {
		t.Errorf("log time is %d minutes", (got-epoch)/6e10)
	}
	anew := command(5, namedIn(minute(6), pushed("a", "blob")))
	anew.RequestId = "anew"
	sameError(t, "anew", r.do(anew)[0].Err, nil)
	sameError(t, "the first once more", r.do(late)[0].Err, oci.ErrOverdue)
	if b, ok, err := r.Blob("a", digest.FromString("blob")); !ok || err != nil || b.Size != 4 {
		t.Errorf("%+v %v %v", b, ok, err)
	}
}

// TestLevelThree: while a member of level 3 remains, the state equals the one that it derives
// from the log, though it knows nothing of names that come too late.
func TestLevelThree(t *testing.T) {
	newer := joined("2", "two", "k2")
	newer.Level = FeatureLevel
	sum := func(by int64) string {
		r := newReplica(t)
		large := placed(imageOf("a", "large", []string{"v1"}, "blob"))
		large.NamedBy = by
		link := command(1, namedIn(by, pushed("a", "blob")))
		link.RequestId = "link"
		r.must(command(0, founderOfLevel(3)), command(0, newer), link, command(2, large), command(3, &wire.Untag{Repo: "a", Tag: "v1"}))
		return r.sum()
	}
	if sum(minute(-1)) != sum(0) {
		t.Error("members of level 3 and of level 4 made different states of one log")
	}
}

func TestOverdueGoesByTheTimeOfTheLog(t *testing.T) {
	r := newReplica(t)
	r.must(command(5, founderOfLevel(FeatureLevel)))

	for deadline, want := range map[int64]bool{minute(4): true, minute(6): false} {
		if got, err := r.Overdue(deadline); got != want || err != nil {
			t.Errorf("at minute 5, the deadline %d is overdue: %t, %v; want %t", deadline, got, err, want)
		}
	}
}
