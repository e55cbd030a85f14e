package metadata

import (
	"context"
	"errors"
	"time"

	"github.com/hashicorp/raft"
)

// limitLogSizeLoop limits the log by bytes, since Raft limits only the number of entries. When the
// log exceeds maxLogBytes, it compacts it to half that size.
func (c *Catalog) limitLogSizeLoop(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-c.readOnly.begun:
			return
		case <-c.logs.SizeCheckDue():
		}
		if _, all := c.logs.CountNewestWithin(c.limits.maxLogBytes); all {
			continue
		}
		half, _ := c.logs.CountNewestWithin(c.limits.maxLogBytes / 2)
		if err := c.compactLog(ctx, half); err != nil {
			c.log.Info("could not shorten the Raft log; retrying", "error", err)
			select { // for example, a configuration change is in progress
			case <-ctx.Done():
				return
			case <-time.After(5 * time.Second):
				c.logs.RequestSizeCheck()
			}
		}
	}
}

// compactLog makes Raft take a snapshot that leaves at most keep entries in the log.
func (c *Catalog) compactLog(ctx context.Context, keep uint64) error {
	setTrailingLogs := func(n uint64) error {
		return c.reloadRaftConfig(func(conf *raft.ReloadableConfig) { conf.TrailingLogs = n })
	}
	if err := setTrailingLogs(min(keep, c.limits.trailingLogs)); err != nil {
		return err
	}
	err := c.awaitFuture(ctx, func() raft.Future { return c.raft.Snapshot() })
	return errors.Join(err, setTrailingLogs(c.limits.trailingLogs))
}

// stateSyncInterval limits how long applied entries are durable only in the log.
const stateSyncInterval = 5 * time.Second

// syncStateLoop syncs the state to disk periodically until ctx ends. The state is then a second copy of what
// the log holds, also after a power cut.
func (c *Catalog) syncStateLoop(ctx context.Context) {
	for synced := uint64(0); ; {
		select {
		case <-ctx.Done():
			return
		case <-time.After(stateSyncInterval):
		}
		c.pollDisk() // pebble never returns from a failed sync
		if at := c.state.Applied(); at != synced && !c.IsReadOnly() && c.state.Sync() == nil {
			synced = at
		}
	}
}
