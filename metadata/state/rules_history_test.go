package state

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"slices"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/metadata/wire"
)

// by is a command that an account asked for.
func by(account string, c *wire.Command) *wire.Command {
	c.Actor = account
	return c
}

// memberAtLevel is the announcement of a mesh's only member when it knows a level.
func memberAtLevel(level uint32) *wire.Member {
	m := joined("1", "n1", "k1")
	m.Level = level
	return m
}

// formatHistory writes the history down, oldest first.
func formatHistory(t *testing.T, r *replica) (lines []string) {
	t.Helper()
	names := map[digest.Digest]string{"": "-", digest.Digest(sha("m")): "m", digest.Digest(sha("n")): "n"}
	all, more, err := r.History(t.Context(), 0, -1, nil)
	if err != nil || more {
		t.Fatal(more, err)
	}
	for _, c := range slices.Backward(all) {
		lines = append(lines, fmt.Sprint(c.Number, " ", c.Time.Sub(time.Unix(0, epoch)).Minutes(), " ", c.By, " ", c.Kind, " ", c.Repository, c.Tags, " ", names[c.Before], ">", names[c.Digest]))
	}
	return lines
}

// TestHistory: every change of a tag is kept with its time, its account and what
// the tag named before, and so are deletions.
func TestHistory(t *testing.T) {
	r := newReplica(t)
	r.must(command(0, founderOfLevel(LevelHistory)),
		by("ann", command(1, imageOf("a", "m", []string{"v1", "v2"}))),
		by("bob", command(2, imageOf("a", "n", []string{"v1"}))),
		by("eve", command(3, imageOf("a", "n", []string{"v1"}))), // the same again
		by("eve", command(4, imageOf("a", "m", nil))),
		by("bob", command(5, untagged("a", "v2"))),
		by("ann", command(6, imageOf("a", "n", []string{"v3"}))),
		command(7, dropped("a", "n")))
	want := []string{
		"1 1 ann 1 a[v1] ->m", "2 1 ann 1 a[v2] ->m", "3 2 bob 1 a[v1] m>n",
		"4 5 bob 2 a[v2] m>-", "5 6 ann 1 a[v3] ->n", "6 7  3 a[v1 v3] n>-",
	}
	if got := formatHistory(t, r); !slices.Equal(got, want) {
		t.Errorf("history\n%q, want\n%q", got, want)
	}
	r.do(command(8, untagged("a", "v1")), command(8, dropped("a", "n")))
	if got := formatHistory(t, r); len(got) != len(want) {
		t.Errorf("what was refused is in the history: %q", got)
	}
	page, more, err := r.History(t.Context(), 6, 2, func(_ string, tags []string) bool { return slices.Contains(tags, "v1") })
	if err != nil || more || len(page) != 2 || page[0].Number != 3 || page[1].Number != 1 {
		t.Errorf("a page of v1 before change 6: %+v %v %v", page, more, err)
	}
}

// TestTagDetails: a tag is as new as the last push that named it, and one from before
// the upgrade is as new as that.
func TestTagDetails(t *testing.T) {
	r := newReplica(t)
	r.must(command(0, founderOfLevel(LevelHistory-1)), by("ann", command(1, imageOf("a", "m", []string{"old", "v1", "v2"}))), command(2, untagged("a", "v2")))
	if got := formatHistory(t, r); len(got) > 0 || keysOf(t, r, keyHistoryStart) != "" {
		t.Errorf("below its level there is a history: %q", got)
	}
	r.must(command(60, memberAtLevel(LevelHistory)), by("bob", command(70, imageOf("a", "m", []string{"v1"}))), command(80, imageOf("b", "n", []string{"x", "y"})))
	want := []TagDetails{{"old", digest.Digest(sha("m")), time.Unix(0, minute(60)), ""}, {"v1", digest.Digest(sha("m")), time.Unix(0, minute(70)), "bob"}}
	if got, more, err := r.TagDetails("a", Page{N: -1}); err != nil || more || !slices.Equal(got, want) {
		t.Errorf("details %v %v %v, want %v", got, more, err, want)
	}
	if got, more, err := r.TagDetails("a", Page{N: 1}); err != nil || !more || !slices.Equal(got, want[:1]) {
		t.Errorf("first page %v %v %v", got, more, err)
	}
	if got, more, err := r.TagDetails("a", Page{Last: "old", N: 1}); err != nil || more || !slices.Equal(got, want[1:]) {
		t.Errorf("second page %v %v %v", got, more, err)
	}
	r.must(command(90, pushed("c", "blob")))
	all, more, err := r.Summaries(t.Context(), Page{N: -1}, nil)
	newest := TagDetails{"y", digest.Digest(sha("n")), time.Unix(0, minute(80)), ""}
	if wanted := []RepositorySummary{{Name: "a", Tags: 2, Newest: want[1]}, {Name: "b", Tags: 2, Newest: newest}, {Name: "c"}}; err != nil || more || !slices.Equal(all, wanted) {
		t.Errorf("repositories %v %v %v, want %v", all, more, err, wanted)
	}
}

// TestNewestTags: pages of tags by time hold each tag once, also where many were set by
// one push, and count what they leave out.
func TestNewestTags(t *testing.T) {
	r := newReplica(t)
	r.must(command(0, founderOfLevel(LevelHistory)), command(1, imageOf("b", "other", []string{"no"})))
	var want []string
	for i := range 9 {
		tags := []string{fmt.Sprint("c", i), fmt.Sprint("b", i), fmt.Sprint("a", i)}
		r.must(by("ann", command(2+i*7%9, imageOf("a", fmt.Sprint("m", i), tags))))
	}
	all, _, err := r.TagDetails("a", Page{N: -1})
	must(t, err)
	slices.SortFunc(all, compareNewestFirst)
	for _, one := range all {
		want = append(want, one.Name)
	}
	for _, n := range []int{1, 2, 4, 26, 27, 100} {
		var got []string
		after := TagDetails{}
		for {
			items, _, counts, err := r.NewestTags(t.Context(), "a", TagQuery{After: after, N: n})
			total := counts.Tags
			if err != nil || total != 27 || len(items) > n {
				t.Fatalf("pages of %d: %v of %d, %v", n, items, total, err)
			}
			if len(items) == 0 {
				break
			}
			for _, one := range items {
				got = append(got, one.Name)
			}
			after = items[len(items)-1]
		}
		if !slices.Equal(got, want) {
			t.Errorf("in pages of %d: %v, want %v", n, got, want)
		}
	}
	items, _, counts, err := r.NewestTags(t.Context(), "a", TagQuery{N: 2, Contains: "B"})
	total := counts.Tags
	if err != nil || total != 9 || len(items) != 2 || items[0].By != "ann" || items[0].Digest == "" {
		t.Errorf("%v of %d, %v", items, total, err)
	}
}

// TestRestoredMarks: tags out of a backup from before level 6 are as new as the
// restore, however long the mesh has had that level.
func TestRestoredMarks(t *testing.T) {
	old, own := newReplica(t), newReplica(t)
	old.must(command(0, founderOfLevel(LevelHistory-1)), command(1, imageOf("a", "m", []string{"v1"})))
	own.must(command(10, founderOfLevel(LevelHistory)), command(500, imageOf("b", "n", []string{"v1"})))
	restore := func(backup []byte) {
		t.Helper()
		stream, err := own.Rewrite(bytes.NewReader(backup), Position{Term: 9, Index: own.Applied() + 100})
		must(t, err)
		b, err := io.ReadAll(stream)
		must(t, err)
		must(t, own.restore(b))
		own.last = own.Applied()
	}
	setAt := func(want int) {
		t.Helper()
		if got, _, err := own.TagDetails("a", Page{N: -1}); err != nil || len(got) != 1 || !got[0].Set.Equal(time.Unix(0, minute(want))) {
			t.Errorf("%v %v, want minute %d", got, err, want)
		}
	}
	restore(old.stream())
	setAt(500)
	if got := formatHistory(t, own); len(got) > 0 {
		t.Errorf("the history of other names is left: %q", got)
	}
	own.must(command(600, imageOf("a", "n", []string{"v1"})))
	setAt(600)
	again := own.stream()
	own.must(command(700, imageOf("a", "m", []string{"v1"})))
	restore(again)
	setAt(600)
	own.must(command(800, imageOf("a", "m", []string{"v1"})))
	if got := formatHistory(t, own); !slices.Equal(got, []string{"1 600  1 a[v1] m>n", "2 800  1 a[v1] n>m"}) {
		t.Errorf("a restored history goes on as %q", got)
	}
}

// TestHistoryIsBounded: what is old goes, but for the newest changes; and what is
// too much goes, however new.
func TestHistoryIsBounded(t *testing.T) {
	if testing.Short() {
		t.Skip("applies many entries")
	}
	r := newReplica(t)
	r.must(command(0, founderOfLevel(LevelHistory)))
	tags := make([]string, historyTrimBatch)
	for i := range tags {
		tags[i] = fmt.Sprint("v", i)
	}
	move := func(minutes, times int) {
		t.Helper()
		for range times {
			r.must(command(minutes, imageOf("a", fmt.Sprint("image", r.lastChange), tags)))
		}
	}
	kept := func(what string, least, most int) {
		t.Helper()
		n := 0
		must(t, scanPrefix(r.db, []byte{keyChange}, func(_, _ []byte) (bool, error) { n++; return true, nil }))
		if n < least || n > most {
			t.Errorf("%s: %d changes, want %d to %d", what, n, least, most)
		}
	}
	const days = 24 * 60
	fillHistory(t, r, 0, minHistory+1024)
	move(0, 1)
	move(29*days, 1)
	kept("after 29 days", minHistory+1024+2*historyTrimBatch, minHistory+1024+2*historyTrimBatch)
	move(31*days, 20)
	kept("after 31 days", minHistory, minHistory+historyTrimBatch)
	fillHistory(t, r, 31*days, maxHistory-minHistory+2048)
	move(31*days, 40)
	kept("too many on one day", maxHistory, maxHistory+historyTrimBatch)
	newest := r.lastChange
	if oldest, last, err := r.HistoryAfter(0, 1); err != nil || last != newest || len(oldest) != 1 || oldest[0].Number+maxHistory+historyTrimBatch <= newest {
		t.Errorf("read forwards, the history is %+v to %d, %v", oldest, last, err)
	}
	r.restart()
	if r.lastChange != newest {
		t.Errorf("after a restart the newest change is %d, not %d", r.lastChange, newest)
	}
}

// fillHistory adds changes as if that many had been applied at a time.
func fillHistory(t testing.TB, r *replica, minutes, n int) {
	t.Helper()
	b := r.db.NewBatch()
	for range n {
		r.lastChange++
		must(t, b.Set(changeKey(r.lastChange), changeRecord{tagStamp: tagStamp{at: minute(minutes)}, kind: TagSet, repo: "b"}.encode(), nil))
	}
	must(t, b.Commit(nil))
}

// Replicas of different versions must trim at the same entry.
func TestHistoryIsTrimmedAtEvery64thChange(t *testing.T) {
	const lastBeforeTrim = 79*64 - 1
	r := newReplica(t)
	r.applyInTurn(founderOfLevel(LevelHistory), imageOf("a", "m", numberedTags(lastBeforeTrim-1)))
	afterTTL := int(historyTTL/int64(time.Minute)) + 10

	for i, wantFirst := range []bool{true, false} {
		r.must(command(afterTTL, untagged("a", fmt.Sprint("t", i))))
		if hasFirst, err := get(r.db, changeKey(1), nil); hasFirst != wantFirst || err != nil {
			t.Errorf("after change %d, the first is kept: %t, %v; want %t", r.lastChange, hasFirst, err, wantFirst)
		}
	}
}

// Replicas of different versions must drop the same records.
func TestTrimDropsExactlyTheRecordsBeyondTheLimits(t *testing.T) {
	const (
		first = 11
		month = 30 * 24 * time.Hour
	)
	r := newReplica(t)
	r.applyInTurn(founderOfLevel(LevelHistory))
	for _, row := range []struct {
		name          string
		length        uint64 // of the history, of which only the beginning is stored
		firstAge, age time.Duration
		wantDropped   uint64
	}{
		{"the shortest history", 5000, month + 1, month + 1, 0},
		{"one old record more", 5001, month + 1, month + 1, 1},
		{"the longest history", 50_000, 0, 0, 0},
		{"one new record more", 50_001, 0, 0, 1},
		{"records at the end of their time", 6000, month, month, 0},
		{"one record past its time", 6000, month + 1, month, 1},
		{"many records past their time", 6000, month + 1, month + 1, 128},
		{"old records behind a new one", 6000, 0, month + 1, 0},
	} {
		trial := r.beginTx(r.db)
		trial.lastChange = first + row.length - 1
		age := row.firstAge
		for number := uint64(first); number < first+200; number++ {
			change := changeRecord{tagStamp: tagStamp{at: trial.progress.now - int64(age)}}
			must(t, trial.batch.Set(changeKey(number), change.encode(), nil))
			age = row.age
		}

		must(t, trial.trimHistory())

		var oldest uint64
		must(t, scanPrefix(trial.batch, []byte{keyChange}, func(rest, _ []byte) (_ bool, err error) {
			oldest, err = parseChangeNumber(rest)
			return false, err
		}))
		if oldest != first+row.wantDropped {
			t.Errorf("%s: the oldest record after a trim is %d, want %d", row.name, oldest, first+row.wantDropped)
		}
		if exists, err := get(trial.batch, []byte{keyHistoryStart}, nil); !exists || err != nil {
			t.Errorf("%s: the record before the history exists after a trim: %t, %v; want true", row.name, exists, err)
		}
		must(t, trial.batch.Close())
	}
}

func TestTrimAndReplayStopAtAMalformedChange(t *testing.T) {
	whole := changeRecord{kind: TagSet, repo: "a", current: "A", tags: []string{"v"}}.encode()
	r := newReplica(t)
	r.applyInTurn(founderOfLevel(LevelHistory))
	for _, row := range []struct {
		name       string
		key, value []byte
		lastChange uint64
	}{
		{"an empty record that would be dropped", changeKey(2), nil, 6000},
		{"an empty record that would be kept", changeKey(2), nil, minHistory + 1},
		{"a key that is too long", append(changeKey(2), 0), whole, 6000},
	} {
		trial := r.beginTx(r.db)
		trial.lastChange = row.lastChange
		must(t, trial.batch.Set(changeKey(1), whole, nil))
		must(t, trial.batch.Set(row.key, row.value, nil))

		if _, err := replayHistory(trial.batch); !errors.Is(err, ErrRecord) {
			t.Errorf("replaying %s gives %v, want %v", row.name, err, ErrRecord)
		}
		if err := trial.trimHistory(); !errors.Is(err, ErrRecord) {
			t.Errorf("trimming %s gives %v, want %v", row.name, err, ErrRecord)
		}
		must(t, trial.batch.Close())
	}
}
