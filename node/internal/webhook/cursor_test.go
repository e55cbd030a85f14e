package webhook

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/metadata"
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

// storedCursor is a catalog that returns one cursor for every key, together with err.
type storedCursor struct {
	Catalog
	cursor cursor
	err    error
}

func (c storedCursor) Cursor(key string) (metadata.Setting, error) {
	value, err := json.Marshal(c.cursor)
	return metadata.Setting{Key: key, Value: value, Revision: 1}, errors.Join(c.err, err)
}

func TestEditClearsTheFailureOfACursorAndKeepsItsProgress(t *testing.T) {
	t.Parallel()
	since := time.Unix(1000, 0).UTC()
	failing := cursor{Edits: 1, Done: 9, Offset: 3, Unreported: 2, Error: "refused", FailingSince: since, IsDisabled: true, RefusedSince: since, EventRefusal: 400}
	s := &store{cfg: Config{Catalog: storedCursor{cursor: failing}}}

	for edits, want := range map[int]cursor{1: failing, 2: {Edits: 2, Done: 9, Offset: 3, Unreported: 2}} {
		if got, _, err := s.loadCursor(&hook{record: record{Edits: edits}}); err != nil || got != want {
			t.Errorf("after %d edits, the cursor is %+v, %v; want %+v", edits, got, err, want)
		}
	}
}

func TestUnreadableCursorIsAnError(t *testing.T) {
	t.Parallel()
	s := &store{cfg: Config{Catalog: storedCursor{err: oci.ErrUnavailable}}}

	if got, _, err := s.loadCursor(&hook{}); !errors.Is(err, oci.ErrUnavailable) {
		t.Errorf("an unreadable cursor is loaded as %+v, %v; want %v", got, err, oci.ErrUnavailable)
	}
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

// cleanupStore holds one webhook and a list of cursors. It records each call, and fails the one that failingCall names.
type cleanupStore struct {
	Catalog
	cursors     []metadata.Setting
	failingCall string
	isDamaged   bool // the webhook's record cannot be decoded
	calls       []string
}

func (c *cleanupStore) record(call string) error {
	c.calls = append(c.calls, call)
	if call == c.failingCall {
		return oci.ErrUnavailable
	}
	return nil
}

func (c *cleanupStore) Cursors() ([]metadata.Setting, error) { return c.cursors, c.record("cursors") }

func (c *cleanupStore) SetCursor(_ context.Context, key string, value []byte, revision uint64) error {
	if value != nil {
		return c.record("write " + key)
	}
	return c.record(fmt.Sprint("delete ", key, "@", revision))
}

// cleanupSettings is the settings.Store of a cleanupStore.
type cleanupSettings struct {
	settings.EmptyStore
	store *cleanupStore
}

func (s cleanupSettings) List(string) ([]settings.Record, error) {
	if err := s.store.record("webhooks"); err != nil {
		return nil, err
	}
	if s.store.isDamaged {
		return []settings.Record{{Key: settingsPrefix + "a", Value: []byte(`{"name":"a","id":"id","events":1}`)}}, nil
	}
	// The sender skips a webhook with an unknown event, but the webhook still owns its cursor.
	return []settings.Record{{Key: settingsPrefix + "a", Value: []byte(`{"name":"a","id":"id","events":["future"]}`)}}, nil
}

func TestCleanupReadsTheCursorsFirstAndStopsAtAnError(t *testing.T) {
	t.Parallel()
	cursors := []metadata.Setting{
		{Key: "webhook/i", Revision: 3},
		{Key: "webhook/id", Revision: 4},
		{Key: "webhook/id2", Revision: 5},
		{Key: "webhooks/id", Revision: 6},
	}
	all := []string{"cursors", "webhooks", "delete webhook/i@3", "delete webhook/id2@5"}

	for name, row := range map[string]struct {
		store cleanupStore
		want  []string
	}{
		"no cursors":          {cleanupStore{}, all[:1]},
		"one orphan":          {cleanupStore{cursors: cursors[:1]}, all[:3]},
		"two orphans":         {cleanupStore{cursors: cursors}, all},
		"unreadable cursors":  {cleanupStore{cursors: cursors, failingCall: all[0]}, all[:1]},
		"unreadable webhooks": {cleanupStore{cursors: cursors, failingCall: all[1]}, all[:2]},
		"a damaged webhook":   {cleanupStore{cursors: cursors, isDamaged: true}, all[:2]},
		"a failed deletion":   {cleanupStore{cursors: cursors, failingCall: all[2]}, all[:3]},
	} {
		cfg := Config{Catalog: &row.store, Settings: cleanupSettings{store: &row.store}}
		s := &Service{cfg: cfg, store: newStore(cfg)}

		err := s.deleteOrphanedCursors(t.Context())

		if fails := row.store.failingCall != "" || row.store.isDamaged; (err != nil) != fails || !slices.Equal(row.store.calls, row.want) {
			t.Errorf("a cleanup with %s calls %q and returns %v; want %q, and an error: %t", name, row.store.calls, err, row.want, fails)
		}
	}
}
