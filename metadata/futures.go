package metadata

import (
	"context"
	"reflect"
	"time"

	"github.com/hashicorp/raft"
)

// awaitFuture runs call and waits for its future, or until ctx ends. Neither call nor the future
// takes a context, so both run on a separate goroutine, which ends with Raft's shutdown at the latest.
func (c *Catalog) awaitFuture(ctx context.Context, call func() raft.Future) error {
	answer := make(chan error, 1)
	c.futures.Go(func() { answer <- failOnShutdown(call(), c.raftShutdown).Error() })
	select {
	case err := <-answer:
		return err
	case <-ctx.Done():
		return ctx.Err()
	}
}

// failOnShutdown makes f fail with raft.ErrRaftShutdown once shutdown is closed. Raft never completes
// the futures that are queued when it shuts down, or that it queues afterwards. Its future types have
// the exported field ShutdownCh for this, but are unexported themselves, and Raft leaves the field nil
// in the futures that it returns. Only Error reads the field, so the caller must be the only one to wait.
func failOnShutdown(f raft.Future, shutdown chan struct{}) raft.Future {
	if future := reflect.Indirect(reflect.ValueOf(f)); future.Kind() == reflect.Struct {
		if field := future.FieldByName("ShutdownCh"); field.CanSet() {
			field.Set(reflect.ValueOf(shutdown))
		}
	}
	return f
}

// awaitRaftFutures lets pending Raft futures complete before a shutdown. A leader without a quorum
// completes them when its lease ends. With a hung disk it never does, so the wait is bounded.
func (c *Catalog) awaitRaftFutures() {
	answered := make(chan struct{})
	go func() {
		c.futures.Wait()
		close(answered)
	}()
	select {
	case <-answered:
	case <-time.After(c.cfg.Timing.Election + 5*time.Second):
		c.log.Warn("Raft did not answer every call before shutdown")
	}
}
