package state

import (
	"fmt"
	"testing"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata/wire"
)

func TestCursorsChangeOnlyAtTheirRevision(t *testing.T) {
	r := newReplica(t)
	r.must(command(0, founderOfLevel(LevelZones)))
	version := r.SettingsVersion()
	first := command(0, &wire.Cursor{Key: "a", Value: []byte("1")})
	r.must(first)
	revision := r.Applied()
	if Needs(first) != LevelZones || r.SettingsVersion() != version {
		t.Errorf("a cursor needs level %d, and the settings went from version %d to %d", Needs(first), version, r.SettingsVersion())
	}
	for _, op := range []*wire.Cursor{{Key: "a", Value: []byte("2")}, {Key: "a", Revision: revision + 1}, {Key: "b", Value: []byte("2"), Revision: revision}} {
		if got := r.do(command(0, op))[0]; got.Err == nil || !got.Err.Is(oci.ErrConflict) {
			t.Errorf("%v: %v", op, got.Err)
		}
	}
	for _, op := range []*wire.Cursor{{Value: []byte("2")}, {Key: "b", Value: make([]byte, maxCursorSize+1)}} {
		if got := r.do(command(0, op))[0]; got.Err == nil {
			t.Errorf("the cursor %q of %d bytes was stored", op.Key, len(op.Value))
		}
	}
	if all, err := r.Cursors(); err != nil || len(all) != 1 || all[0].Key != "a" || string(all[0].Value) != "1" || all[0].Revision != revision {
		t.Errorf("cursors %v, %v", all, err)
	}
	r.must(command(0, &wire.Cursor{Key: "a", Revision: revision}))
	if got, err := r.Cursor("a"); err != nil || got.Revision != 0 {
		t.Errorf("after its deletion: %v, %v", got, err)
	}
}

// TestDeletedTagsAreRecorded: below level 7, the record must stay as released versions write it.
func TestDeletedTagsAreRecorded(t *testing.T) {
	var tags []string
	for i := range maxTagsPerChange + 4 {
		tags = append(tags, fmt.Sprint("v", i))
	}
	for level, want := range map[uint32]int{LevelHistory: maxTagsPerChange, LevelZones: len(tags)} {
		r := newReplica(t)
		r.must(command(0, founderOfLevel(level)), command(1, imageOf("a", "m", tags)), command(2, dropped("a", "m")))
		forwards, _, err := r.HistoryAfter(uint64(len(tags)), 10)
		must(t, err)
		backwards, _, err := r.History(t.Context(), 0, 1, nil)
		must(t, err)
		if len(forwards) != 1 || len(forwards[0].Tags) != want || len(backwards[0].Tags) != maxTagsPerChange {
			t.Errorf("level %d: forwards %v, backwards %v", level, forwards, backwards)
		}
	}
}
