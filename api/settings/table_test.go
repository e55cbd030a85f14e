package settings_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/flotilla-registry/flotilla/api/settings"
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
