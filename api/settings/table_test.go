package settings_test

import (
	"errors"
	"fmt"
	"log/slog"
	"math"
	"slices"
	"strings"
	"testing"

	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

func TestOnlyAllRowsFailsForARowThatCannotBeDecoded(t *testing.T) {
	table := settings.Table[int]{Prefix: "n/", Noun: "numbers"}
	store := &memoryStore{records: map[string]settings.Record{
		"n/a": {Key: "n/a", Value: []byte("1"), Revision: 7},
		"n/c": {Key: "n/c", Value: []byte("3"), Revision: 8},
		"o/a": {Key: "o/a", Value: []byte("other"), Revision: 9},
	}}
	want := []settings.Row[int]{{ID: "a", Revision: 7, Value: 1}, {ID: "c", Revision: 8, Value: 3}}
	if got, err := table.AllRows(store); !slices.Equal(got, want) || err != nil {
		t.Errorf("AllRows of a whole table returns %v, %v; want %v", got, err, want)
	}

	store.records["n/b"] = settings.Record{Key: "n/b", Value: []byte(`"2"`)}
	if got, err := table.Rows(store); !slices.Equal(got, want) || err != nil {
		t.Errorf("Rows beside a damaged row returns %v, %v; want %v", got, err, want)
	}
	if got, err := table.AllRows(store); got != nil || !strings.Contains(fmt.Sprint(err), "numbers (n/b)") {
		t.Errorf("AllRows beside a damaged row returns %v, %v; want only an error that names the row", got, err)
	}
}

func TestCompileSkipsAndLogsOnlyUnreadableRows(t *testing.T) {
	var log strings.Builder
	table := settings.Table[int]{Prefix: "n/", Log: slog.New(slog.NewTextHandler(&log, nil))}
	store := newStore("n/a", `"hunter2"`, "n/b", "2", "n/c", "-3", "n/d", "4")
	got, err := settings.Compile(table, store, func(row settings.Row[int]) (string, error) {
		if row.Value < 0 {
			return "negative", errInjected
		}
		return fmt.Sprint(row.ID, row.Value), nil
	})
	if want := []string{"b2", "d4"}; !slices.Equal(got, want) || err != nil {
		t.Errorf("Compile returns %q, %v; want %q", got, err, want)
	}

	for text, want := range map[string]bool{"n/a": true, "n/b": false, "n/c": true, "n/d": false, "hunter2": false} {
		if got := strings.Contains(log.String(), text); got != want {
			t.Errorf("the log of Compile mentions %s: %t, want %t:\n%s", text, got, want, &log)
		}
	}
}

func TestTableNeverTakesAFailedReadForAnEmptyTable(t *testing.T) {
	table := settings.Table[int]{Prefix: "n/", Max: 2}
	store := newStore("n/a", "1")
	store.failures = map[string]error{"list n/": errInjected}
	p := settings.NewPlan(store)
	_, rowsErr := table.Rows(p)
	_, allRowsErr := table.AllRows(p)
	for method, err := range map[string]error{
		"Rows":    rowsErr,
		"AllRows": allRowsErr,
		"Put":     table.Put(p, "b", 2),
		"Delete":  table.Delete(p, "a"),
	} {
		if !errors.Is(err, errInjected) {
			t.Errorf("%s on a failing store returns %v, want %v", method, err, errInjected)
		}
	}

	store.failures = nil
	if got, err := p.List("n/"); formatRecords(got) != "n/a=1@1" || err != nil {
		t.Errorf("after the failures the plan lists %q, %v; want only the stored row", formatRecords(got), err)
	}
}

func TestTableChangesOnlyTheNamedRowWithinItsLimit(t *testing.T) {
	// The row ab cannot be decoded, and still counts.
	const stored = "n/a=1 n/ab=damaged o/c=3"
	type step struct {
		id         string
		isDeletion bool
	}
	for _, tc := range []struct {
		name        string
		max         int
		steps       []step
		wantErr     error
		wantContent string
	}{
		{"last free row", 3, []step{{id: "c"}}, nil, "n/a=1 n/ab=damaged n/c=9 o/c=3"},
		{"full table", 2, []step{{id: "c"}}, oci.ErrDenied, stored},
		{"overfull table", 1, []step{{id: "c"}}, oci.ErrDenied, stored},
		{"longer ID in a full table", 2, []step{{id: "abc"}}, oci.ErrDenied, stored},
		{"two rows for one place", 3, []step{{id: "c"}, {id: "d"}}, oci.ErrDenied, stored},
		{"first row of a full table", 2, []step{{id: "a"}}, nil, "n/a=9 n/ab=damaged o/c=3"},
		{"last row of an overfull table", 1, []step{{id: "ab"}}, nil, "n/a=1 n/ab=9 o/c=3"},
		{"deletion of the first row", 2, []step{{"a", true}}, nil, "n/ab=damaged o/c=3"},
		{"deletion of the last row", 2, []step{{"ab", true}}, nil, "n/a=1 o/c=3"},
		{"deletion that makes room", 2, []step{{"a", true}, {id: "c"}}, nil, "n/ab=damaged n/c=9 o/c=3"},
		{"deletion and return", 2, []step{{"a", true}, {id: "a"}}, nil, "n/a=9 n/ab=damaged o/c=3"},
		{"deletion of an absent row", 2, []step{{"c", true}}, nil, stored},
	} {
		table := settings.Table[int]{Prefix: "n/", Max: tc.max}
		store := newStore("n/a", "1", "n/ab", "damaged", "o/c", "3")
		_, err := settings.Update(t.Context(), store, "", func(p *settings.Plan) (err error) {
			for _, s := range tc.steps {
				if s.isDeletion {
					err = errors.Join(err, table.Delete(p, s.id))
				} else {
					err = errors.Join(err, table.Put(p, s.id, 9))
				}
			}
			return err
		})

		if !errors.Is(err, tc.wantErr) || store.content() != tc.wantContent {
			t.Errorf("%s: Update returns %v and leaves %q, want %v and %q", tc.name, err, store.content(), tc.wantErr, tc.wantContent)
		}
		if tc.wantContent == stored && store.countCalls("change") > 0 {
			t.Errorf("%s: the store receives %q, want no change", tc.name, store.calls)
		}
	}
}

func TestTableOverwritesNoConcurrentChange(t *testing.T) {
	table := settings.Table[int]{Prefix: "n/", Max: 3}
	for _, tc := range []struct {
		name          string
		stage         func(*settings.Plan) error
		concurrentKey string
		wantAttempts  int
	}{
		{"Put of a stored row", func(p *settings.Plan) error { return table.Put(p, "a", 9) }, "n/a", 2},
		{"Put of a new row", func(p *settings.Plan) error { return table.Put(p, "b", 9) }, "n/b", 2},
		{"Delete", func(p *settings.Plan) error { return table.Delete(p, "a") }, "n/a", 2},
		{"Put beside another row", func(p *settings.Plan) error { return table.Put(p, "a", 9) }, "n/b", 1},
	} {
		store := newStore("n/a", "1")
		store.beforeCommit = func() { store.write(tc.concurrentKey, "5") }
		_, err := settings.Update(t.Context(), store, "", tc.stage)
		if got := store.countCalls("change"); got != tc.wantAttempts || err != nil {
			t.Errorf("%s during a write of %s returns %v after %d attempts, want %d", tc.name, tc.concurrentKey, err, got, tc.wantAttempts)
		}
	}
}

// A change without a value would delete the row.
func TestValueThatCannotBeEncodedLeavesTheRow(t *testing.T) {
	table := settings.Table[float64]{Prefix: "n/", Max: 1}
	store := newStore("n/a", "1")
	_, err := settings.Update(t.Context(), store, "", func(p *settings.Plan) error { return table.Put(p, "a", math.NaN()) })
	if err == nil || store.content() != "n/a=1" {
		t.Errorf("Put of NaN returns %v and leaves %q, want an error and the stored row", err, store.content())
	}
}
