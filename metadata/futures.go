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
	c.futures.Go(func() { answer <- c.failOnShutdown(call()).Error() })
	select {
	case err := <-answer:
		return err
	case <-ctx.Done():
		return ctx.Err()
	}
}

// failOnShutdown makes f fail with raft.ErrRaftShutdown once c.raftShutdown is closed. Otherwise a future
// that is queued during or after Raft's shutdown would never complete. Raft's futures have a ShutdownCh field
// for this purpose, but Raft leaves it nil and their types are unexported, so it is set by reflection. Only
// f.Error reads the field, so the caller must be the only goroutine that waits on f.
func (c *Catalog) failOnShutdown(f raft.Future) raft.Future {
	future := reflect.Indirect(reflect.ValueOf(f))
	if future.Kind() != reflect.Struct {
		return f
	}
	cached, ok := c.shutdownFields.Load(future.Type())
	if !ok { // the search through embedded structs would cost a twentieth of every write
		field, _ := future.Type().FieldByName("ShutdownCh")
		cached, _ = c.shutdownFields.LoadOrStore(future.Type(), field.Index)
	}
	if index := cached.([]int); index != nil {
		future.FieldByIndex(index).Set(reflect.ValueOf(c.raftShutdown))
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
