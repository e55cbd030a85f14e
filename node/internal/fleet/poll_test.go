package fleet

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/node/internal/offer"
)

// gatedCatalog lets a test decide when and how each call of Sync ends.
type gatedCatalog struct {
	Catalog
	calls chan chan error // one for each call that has begun; it takes the call's result
}

func (g gatedCatalog) Sync(ctx context.Context) error {
	result := make(chan error, 1)
	g.calls <- result
	select {
	case err := <-result:
		return err
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// syncScene is a Centre in a synctest bubble, where a test can tell that a poll is waiting.
type syncScene struct {
	*testing.T
	centre  *Centre
	catalog gatedCatalog
}

func newSyncScene(t *testing.T) syncScene {
	s := syncScene{t, New(), gatedCatalog{calls: make(chan chan error, maxSyncingPolls)}}
	s.centre.Connect(Config{Catalog: s.catalog})
	s.centre.published.Store(&publication{evaluation: newEvaluation(), tagChanges: s.centre.tagChanges.Load()})
	return s
}

// startPoll returns once the poll waits for a sync.
func (s syncScene) startPoll(ctx context.Context, pollStart syncCount) <-chan error {
	result := make(chan error, 1)
	go func() {
		e, err := s.centre.syncWithConcurrencyLimit(ctx, pollStart)
		if err == nil && e == nil {
			err = errors.New("no evaluation")
		}
		result <- err
	}()
	synctest.Wait()
	return result
}

// finishSync ends the running sync, which must be the only one.
func (s syncScene) finishSync(err error) {
	s.Helper()
	synctest.Wait()
	if n := len(s.catalog.calls); n != 1 {
		s.Fatalf("%d syncs have begun, want 1", n)
	}
	<-s.catalog.calls <- err
}

func (s syncScene) wantResult(want error, polls ...<-chan error) {
	s.Helper()
	synctest.Wait()
	for i, poll := range polls {
		if len(poll) == 0 {
			s.Errorf("poll %d is still waiting, want the result %v", i, want)
		} else if err := <-poll; !errors.Is(err, want) {
			s.Errorf("poll %d: %v, want %v", i, err, want)
		}
	}
}

func TestShareSync(t *testing.T) {
	t.Parallel()
	for name, row := range map[string]func(s syncScene, start syncCount){
		"concurrent polls share one sync": func(s syncScene, start syncCount) {
			first, second := s.startPoll(s.Context(), start), s.startPoll(s.Context(), start)
			s.finishSync(nil)
			s.wantResult(nil, first, second)
		},
		"later polls share the next sync": func(s syncScene, start syncCount) {
			early := s.startPoll(s.Context(), start)
			late, later := s.startPoll(s.Context(), s.centre.countSyncs()), s.startPoll(s.Context(), s.centre.countSyncs())
			s.finishSync(nil)
			s.wantResult(nil, early)
			if len(late)+len(later) > 0 {
				s.Fatal("a poll relied on a sync that began before it")
			}
			s.finishSync(nil)
			s.wantResult(nil, late, later)
		},
		"cancelled polls leave, and the others stay": func(s syncScene, start syncCount) {
			ctx, cancel := context.WithCancel(s.Context())
			starter, joiner, other := s.startPoll(ctx, start), s.startPoll(ctx, start), s.startPoll(s.Context(), start)
			cancel()
			s.wantResult(context.Canceled, starter, joiner)
			s.finishSync(nil)
			s.wantResult(nil, other)
		},
		"a failure is shared, but not cached": func(s syncScene, start syncCount) {
			errNoLeader := errors.New("no leader")
			first, second := s.startPoll(s.Context(), start), s.startPoll(s.Context(), start)
			s.finishSync(errNoLeader)
			s.wantResult(errNoLeader, first, second)
			next := s.startPoll(s.Context(), start)
			s.finishSync(nil)
			s.wantResult(nil, next)
		},
		"a sync that hangs times out": func(s syncScene, start syncCount) {
			poll := s.startPoll(s.Context(), start)
			<-s.catalog.calls
			time.Sleep(sharedSyncTimeout)
			s.wantResult(context.DeadlineExceeded, poll)
		},
		"polls end when the node stops": func(s syncScene, start syncCount) {
			poll := s.startPoll(s.Context(), start)
			close(s.centre.stopping)
			s.wantResult(errStopping, poll)
			s.finishSync(nil)
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := newSyncScene(t)
				row(s, s.centre.countSyncs())
				synctest.Wait()
				if syncs, slots := len(s.catalog.calls), len(s.centre.syncSlots); syncs > 0 || slots > 0 {
					t.Errorf("%d needless syncs, %d slots still taken", syncs, slots)
				}
			})
		})
	}
}

func TestAPollCatchesUpWithTheLeaderOnlyBeforeItAnswers(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newTestMesh(t, 0)
		m.addSite("shop", "**")
		centre := m.newHookedCentre(func(string) {})
		shop, err := centre.findSite("shop")
		m.must(err)
		replaced := *shop
		replaced.SecretHash = "of an earlier machine"
		current := newEvaluation().listFor(shop).hash

		for name, row := range map[string]struct {
			polling         *site
			have            string
			pinErr, want    error
			isDue, isSynced bool
		}{
			"the current list":   {polling: shop, have: current},
			"another list":       {polling: shop, have: "other", isDue: true, isSynced: true},
			"a pin without list": {polling: shop, pinErr: errors.New("too many tags"), want: oci.ErrUnavailable, isSynced: true},
			"a replaced machine": {polling: &replaced, have: current, want: errRevoked},
		} {
			e := newEvaluation()
			e.pins = []*offer.Result{{Pin: offer.Pin{SitePin: admin.SitePin{Site: "*"}}, Err: row.pinErr}}
			centre.published.Store(&publication{evaluation: e, tagChanges: centre.tagChanges.Load(), settingsChanges: centre.settingsChanges.Load()})

			// The next sync counts as one that began before the poll.
			start := centre.countSyncs() + 1
			_, _, _, isDue, err := centre.currentListForPoll(t.Context(), row.polling, row.have, "", "", start)

			if isSynced := centre.countSyncs() > start; isDue != row.isDue || isSynced != row.isSynced || !errors.Is(err, row.want) {
				t.Errorf("%s: a list is due: %t, %v, after a sync: %t; want %t, %v and %t", name, isDue, err, isSynced, row.isDue, row.want, row.isSynced)
			}
		}
	})
}
