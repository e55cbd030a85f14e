package metadata

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"syscall"
	"time"

	"github.com/flotilla-registry/flotilla/internal/backoff"
	"github.com/flotilla-registry/flotilla/internal/durable"
	"github.com/flotilla-registry/flotilla/metadata/internal/repair"
	"github.com/flotilla-registry/flotilla/metadata/state"
)

// repairAndOpenStores is the only way to writable stores. It tries a second time if the replay of the log finds them
// unfit, or if the files that a repair has set aside leave no room for the new ones.
func (c *Catalog) repairAndOpenStores(fatal func(error)) error {
	attempt := func(distrust error) error {
		found, err := c.repairStores(distrust, fatal)
		if err != nil {
			return err
		}
		if found.Action == repair.Wait {
			return c.openWaitingStores(found, fatal)
		}
		return c.openStores(found, fatal)
	}
	err := attempt(nil)
	isDiskFull := errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT)
	switch {
	case errors.As(err, new(*state.Unfit)) && c.logs != nil:
		_ = c.closeStores() // they are about to be replaced
		return attempt(err)
	case isDiskFull && c.freeRepairSpace():
		_ = c.closeStores() // the disk may refuse a last write
		return attempt(nil)
	}
	return err
}

// freeRepairSpace deletes the files that repairs have set aside, and reports whether there were any. A sole voter keeps
// them during a resync, because no other member is known to have a copy.
func (c *Catalog) freeRepairSpace() bool {
	if marker, _ := readResyncMarker(c.cfg.Dir); marker != nil && c.reclaimer.record != nil {
		return false
	}
	return repair.FreeSpace(c.cfg.Dir)
}

// repairStores examines the closed stores and repairs them. If that needs the leader, or an earlier resync is not
// finished, the catalog enters resync mode.
func (c *Catalog) repairStores(distrust error, fatal func(error)) (*repair.Findings, error) {
	if err := os.MkdirAll(c.raftDir(), 0o700); err != nil {
		return nil, fmt.Errorf("make raft folder: %w", err)
	}
	marker, err := readResyncMarker(c.cfg.Dir)
	if err != nil {
		return nil, err
	}
	if marker != nil && !marker.Emptied {
		distrust = &state.Unfit{Err: errors.New(marker.Why), Floor: marker.Floor}
	}
	cfg := repair.Config{
		Dir: c.cfg.Dir, ID: c.cfg.ID, SeedFile: c.cfg.SeedFile, IsMember: c.cfg.IsMember, HasPeers: c.cfg.HasPeers,
		IsResyncing: marker != nil, Distrust: distrust, KeepsOldFiles: marker != nil && marker.KeepsOldFiles,
		Limits: c.limits.forLog(), Fatal: fatal, Now: c.cfg.Now(), Log: c.log, OnStep: c.cfg.onRepairStep,
	}
	if record := c.reclaimer.record; record != nil {
		cfg.SoleVoterTerm = record.Term
	}
	found, err := repair.Examine(cfg)
	if err != nil {
		return nil, err
	}
	if c.reclaimer.record != nil && marker == nil && found.SoleVoter != c.cfg.ID && !found.IsUnreadable() { // an earlier release has left it behind
		c.reclaimer.record = nil
		if err := c.reclaimer.file.Remove(); err != nil {
			return nil, err
		}
	}
	if found.Action == repair.Refetch {
		if err := found.SaveRemains(); err != nil {
			return nil, fmt.Errorf("save the readable part of the metadata: %w", err)
		}
		_ = os.Remove(filepath.Join(c.cfg.Dir, commitMarkFile)) // the next applied command replaces it too
		marker = extendResyncMarker(marker, found, c.reclaimer.record)
		if err := marker.write(c.cfg.Dir); err != nil {
			return nil, err
		}
	}
	if found.Action == repair.Mend && found.IsStateDamaged() && readCommitMark(c.cfg.Dir).index == 0 { // only a leader can then complete the state
		if err := durable.RemoveWithCopy(filepath.Join(c.cfg.Dir, caughtUpFile)); err != nil {
			return nil, err
		}
	}
	if err := found.Repair(); err != nil || marker == nil {
		return found, err
	}
	marker.Emptied = true
	marker.KeepsOldFiles = false
	marker.IsTailLost = marker.IsTailLost || (found.Term == 0 && marker.Floor.Term > 0)
	c.resync.Store(marker)
	return found, marker.write(c.cfg.Dir)
}

// Repairs describes the repairs of this replica in the last week, and the losses that it has recorded.
func (c *Catalog) Repairs() (repairs, losses []string) {
	for _, r := range repair.ListReports(c.cfg.Dir, c.cfg.Now()) {
		repairs = append(repairs, fmt.Sprintf("at %s UTC, this node %s, because %s; the old files are in %s",
			r.At.UTC().Format(time.DateTime), r.Repair, r.Problem, r.Dir))
	}
	for _, loss := range c.listLosses() {
		losses = append(losses, loss.Describe(c.cfg.Dir))
	}
	return repairs, losses
}

// expireRepairsLoop deletes the files that repairs have set aside, once they are replaced and no longer reported.
func (c *Catalog) expireRepairsLoop(ctx context.Context) {
	for ; ctx.Err() == nil && !c.IsReadOnly(); backoff.Sleep(ctx, time.Hour) {
		if c.resync.Load() != nil {
			continue
		}
		if err := repair.DeleteExpired(c.cfg.Dir, c.cfg.Now()); err != nil {
			c.log.Warn("cannot delete the old files of a repair", "error", err)
		}
	}
}
