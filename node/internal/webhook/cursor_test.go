package webhook

import (
	"encoding/json"
	"slices"
	"testing"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/deploy/test/simnet"
)

func TestReplayMovesTheCursorBackOnceAndNeverForward(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newMesh(t)
		a := m.newNode("a")

		for id, row := range map[string]struct {
			stored       cursor
			done, offset int
		}{
			"past-the-replay":         {cursor{Edits: 1, Done: 9, Offset: 3}, 5, 0},
			"within-its-first-change": {cursor{Edits: 1, Done: 5, Offset: 3}, 5, 0},
			"before-the-replay":       {cursor{Edits: 1, Done: 4, Offset: 3}, 4, 3},
			"already-moved-back":      {cursor{Edits: 2, Done: 9, Offset: 3}, 9, 3},
		} {
			h := &hook{record: record{ID: id, Edits: 2, Rewind: rewind{Edits: 2, Done: 5}}}
			value, err := json.Marshal(row.stored)
			m.must(err)
			m.must(m.catalog.SetCursor(t.Context(), cursorPrefix+id, value, 0))

			got, _, err := a.store.loadCursor(h)

			if err != nil || int(got.Done) != row.done || got.Offset != row.offset {
				t.Errorf("the cursor %s is loaded as change %d and offset %d, %v; want %d and %d", id, got.Done, got.Offset, err, row.done, row.offset)
			}
		}
	})
}

func TestOnlyCursorsOfRemovedWebhooksAreDeleted(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newMesh(t)
		a := m.newNode("a")
		a.add(admin.Webhook{Name: "a", URL: "https://a.invalid"})
		h, err := a.store.find(a.cfg.Settings, "a")
		m.must(err)
		want := []string{"other/reader", cursorPrefix + h.ID}
		for _, key := range append(want, cursorPrefix+"removed") {
			m.must(m.catalog.SetCursor(t.Context(), key, []byte("{}"), 0))
		}

		m.must(a.deleteOrphanedCursors(t.Context()))

		cursors, err := m.catalog.Cursors()
		m.must(err)
		var got []string
		for _, c := range cursors {
			got = append(got, c.Key)
		}
		slices.Sort(got)
		if !slices.Equal(got, want) {
			t.Errorf("after the cleanup, the cursors are %q, want %q", got, want)
		}
	})
}
