package auth_test

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/flotilla-registry/flotilla/api/auth"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

func TestReadsRetryTheFirstSyncUntilItSucceeds(t *testing.T) {
	n := newNode(t, newAgreed(), morning(), nil)
	for _, step := range []struct {
		name      string
		after     time.Duration
		syncErr   error
		wantSyncs int64
	}{
		{"the first read", 0, oci.ErrUnavailable, 1},
		{"a read within the delay", 5*time.Second - 1, nil, 1},
		{"a read after the delay", 1, nil, 2},
		{"a read after the success", time.Hour, nil, 2},
	} {
		n.clock.pass(step.after)
		n.fail(step.syncErr)

		wantErr(t, step.name, n.Prove(t.Context(), false), nil)

		if got := n.syncs.Load(); got != step.wantSyncs {
			t.Errorf("after %s, the node has tried %d syncs, want %d", step.name, got, step.wantSyncs)
		}
	}
}

// slowReplica finishes a Sync only once answer is closed.
type slowReplica struct {
	*replica
	answer chan struct{}
}

func (r slowReplica) Sync(ctx context.Context) error {
	<-r.answer
	return r.replica.Sync(ctx)
}

func TestRequestsShareTheFirstSync(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		slow := slowReplica{newAgreed().replica(), make(chan struct{})}
		n := newNode(t, slow.agreed, morning(), func(cfg *auth.Config) { cfg.Settings = slow })
		for range 2 {
			go func() { wantErr(t, "a change that waits", n.Prove(t.Context(), true), nil) }()
		}
		synctest.Wait()

		gone, leave := context.WithCancel(t.Context())
		leave()
		wantErr(t, "a read that stops waiting", n.Prove(gone, false), oci.ErrUnavailable)

		close(slow.answer)
		synctest.Wait()
		if got := slow.syncs.Load(); got != 1 {
			t.Errorf("two waiting requests caused %d syncs, want 1", got)
		}
	})
}

func TestFullDiskIsNotReportedAsAnOutage(t *testing.T) {
	n := newNode(t, newAgreed(), morning(), nil)
	n.fail(oci.ErrDiskFull)

	if err := n.Prove(t.Context(), true); !errors.Is(err, oci.ErrDiskFull) || errors.Is(err, oci.ErrUnavailable) {
		t.Errorf("a change with a full disk: got %v, want only %v", err, oci.ErrDiskFull)
	}
}
