package edge

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/internal/backoff"
	"github.com/flotilla-registry/flotilla/internal/oci"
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

func (s *staleStore) Version() uint64 {
	if !s.isSynced {
		return s.Store.Version() - 1
	}
	return s.Store.Version()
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

// farStore is a store whose changes take a round trip.
type farStore struct {
	settings.Store
	roundTrip time.Duration
}

func (s farStore) Change(ctx context.Context, actor string, changes ...settings.Change) (bool, error) {
	time.Sleep(s.roundTrip)
	return s.Store.Change(ctx, actor, changes...)
}

// syncCounter is a catalog that counts its calls of Sync.
type syncCounter struct {
	Catalog
	syncs *atomic.Int64
}

func (c syncCounter) Sync(ctx context.Context) error {
	c.syncs.Add(1)
	return c.Catalog.Sync(ctx)
}

func TestATagSwitchesWithoutFurtherRoundTripsOnlyRightAfterItsList(t *testing.T) {
	t.Parallel()
	const ms = time.Millisecond
	for name, row := range map[string]struct {
		commit, confirmation time.Duration
		wantConfirmations    int64
		wantSyncs            int64
	}{
		"confirmed during the commit": {200 * ms, 150 * ms, 1, 0},
		"confirmed just after it":     {200 * ms, 399 * ms, 1, 0},
		"confirmed much later":        {200 * ms, 401 * ms, 2, 1},
		"after an election":           {10 * time.Second, 12 * time.Second, 2, 1},
	} {
		t.Run(name, func(t *testing.T) {
			simnet.RunSimulated(t, func(t *testing.T) {
				m := newTestMesh(t)
				list, opts := m.copyList("a:v=1")
				opts.IsCaughtUp = true
				var confirmations, syncs atomic.Int64
				m.cfg.Ledger = NewLedgerStore(farStore{m.cfg.Ledger.store, row.commit})
				m.cfg.Catalog = syncCounter{m.catalog, &syncs}
				m.cfg.Confirm = func(ctx context.Context, _ string, _ digest.Digest, _ oci.WalkFilter) error {
					confirmations.Add(1)
					backoff.Sleep(ctx, row.confirmation)
					return ctx.Err()
				}

				_, err := m.Apply(t.Context(), list, opts)

				m.must(err)
				m.expectTags("a:v=1")
				if confirmations.Load() != row.wantConfirmations || syncs.Load() != row.wantSyncs {
					t.Errorf("the switch has taken %d confirmations and %d syncs, want %d and %d",
						confirmations.Load(), syncs.Load(), row.wantConfirmations, row.wantSyncs)
				}
			})
		})
	}
}

func TestConfirmationsThatAdvanceAreNotRepeated(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) {
		const roundTrip = 200 * time.Millisecond
		m := newTestMesh(t)
		list, opts := m.copyList("a:v=1 b:v=2 c:v=3 d:v=4")
		var confirmations atomic.Int64
		m.cfg.Ledger = NewLedgerStore(farStore{m.cfg.Ledger.store, roundTrip})
		m.cfg.Confirm = func(ctx context.Context, _ string, _ digest.Digest, _ oci.WalkFilter) error {
			backoff.Sleep(ctx, time.Duration(confirmations.Add(1))*roundTrip*9/10)
			return ctx.Err()
		}

		_, err := m.Apply(t.Context(), list, opts)

		m.must(err)
		m.expectTags("a:v=1 b:v=2 c:v=3 d:v=4")
		if n := confirmations.Load(); n != 4 {
			t.Errorf("four images have taken %d confirmations, want one each", n)
		}
	})
}
