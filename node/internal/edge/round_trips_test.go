package edge

import (
	"context"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
)

// farDeletions is a catalog whose deletions take a second each.
type farDeletions struct{ Catalog }

func (c farDeletions) DeleteTagged(ctx context.Context, repo string, d digest.Digest, tags []string) (bool, error) {
	time.Sleep(time.Second)
	return c.Catalog.DeleteTagged(ctx, repo, d, tags)
}

func (c farDeletions) UnlinkBlob(ctx context.Context, repo string, d digest.Digest) (bool, error) {
	time.Sleep(time.Second)
	return c.Catalog.UnlinkBlob(ctx, repo, d)
}

func TestExpiredImagesAreDeletedTogether(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) {
		m := newTestMesh(t)
		m.applyInTurn("a:v=1; a:v=2; a:v=3; a:v=4; a:v=5")
		m.cfg.Catalog = farDeletions{m.catalog}

		began := time.Now()
		m.must(m.deleteExpired(t.Context(), m.now().Add(droppedTTL)))

		if took := time.Since(began) / time.Second; took != 2 {
			t.Errorf("the expiry of three images takes %d round trips, want 2", took)
		}
		m.expectContent("4 v=5")
	})
}

// staleStore lists old records until it is synced.
type staleStore struct {
	settings.Store
	old      []settings.Record
	isSynced bool
}

func (s *staleStore) Sync(ctx context.Context) error {
	s.isSynced = true
	return s.Store.Sync(ctx)
}

func (s *staleStore) List(prefix string) ([]settings.Record, error) {
	if !s.isSynced {
		return s.old, nil
	}
	return s.Store.List(prefix)
}

func TestAListIsNotAcceptedOverANewerOneThatTheReplicaLacks(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) {
		m := newTestMesh(t)
		m.applyInTurn("#1 a:v=1")
		store := m.cfg.Ledger.store
		old, err := store.List(ledgerTable().Prefix)
		m.must(err)
		older, opts := m.copyList("#2 a:v=2")
		m.applyInTurn("#3 a:v=3")
		m.cfg.Ledger = NewLedgerStore(&staleStore{Store: store, old: old})
		opts.IsCaughtUp = true

		result, err := m.Apply(t.Context(), older, opts)

		if err != nil || !result.IsOlder {
			t.Errorf("the list gives %+v and %v, want it to count as older", result, err)
		}
		m.expectTags("a:v=3")
	})
}
