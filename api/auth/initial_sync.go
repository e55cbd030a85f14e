package auth

import (
	"context"
	"errors"
	"time"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

// initialSyncTimeout limits one sync attempt. After a failure, reads do not trigger another attempt
// for initialSyncRetryDelay.
const (
	initialSyncTimeout    = 2 * time.Second
	initialSyncRetryDelay = 5 * time.Second
)

// initialSync tracks whether this node's settings have been current at least once since the process
// started. From then on, the node either receives every change, or is not among the live nodes that
// a change waits for.
type initialSync struct {
	attemptLock chan struct{} // held during a sync attempt
	lastAttempt time.Time     // guarded by attemptLock
	done        chan struct{} // closed after the first successful sync
}

func newInitialSync() *initialSync {
	return &initialSync{attemptLock: make(chan struct{}, 1), done: make(chan struct{})}
}

func (p *initialSync) isDone() bool {
	select {
	case <-p.done:
		return true
	default:
		return false
	}
}

// Prove returns nil once this node's settings are recent enough to authorize a request. A process
// that has just started has the settings from its last run, or none if it is joining. It must not
// grant access that has since been revoked, so it first syncs with the mesh.
//
// If the sync fails, write requests (change is set) fail with ErrUnavailable. Reads use the stored
// settings, so that a disconnected site keeps serving pulls after a restart.
func (a *Authority) Prove(ctx context.Context, change bool) error {
	if a.initialSync.isDone() { // succeed even if ctx is cancelled
		return nil
	}
	select {
	case a.initialSync.attemptLock <- struct{}{}:
	case <-ctx.Done():
		return oci.ErrUnavailable.Wrap(context.Cause(ctx))
	}
	defer func() { <-a.initialSync.attemptLock }()
	if a.initialSync.isDone() {
		return nil
	}
	hasStoredSettings := a.meshID() != ""
	if !change && hasStoredSettings && a.now().Sub(a.initialSync.lastAttempt) < initialSyncRetryDelay {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, initialSyncTimeout)
	defer cancel()
	err := a.settings.Sync(ctx)
	a.initialSync.lastAttempt = a.now()
	switch {
	case err == nil:
		close(a.initialSync.done)
		return nil
	case !change && hasStoredSettings:
		return nil
	case errors.Is(err, oci.ErrDiskFull): // the disk takes no writes, which the client should be told
		return err
	}
	return oci.ErrUnavailable.Because("this node has not received the current accounts and access policy yet").Wrap(err)
}
