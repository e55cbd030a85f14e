package metadata

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/hashicorp/raft"

	"github.com/flotilla-registry/flotilla/internal/backoff"
	"github.com/flotilla-registry/flotilla/internal/durable"
	"github.com/flotilla-registry/flotilla/metadata/internal/raftnet"
	"github.com/flotilla-registry/flotilla/metadata/internal/raftstore"
	"github.com/flotilla-registry/flotilla/metadata/internal/repair"
	"github.com/flotilla-registry/flotilla/metadata/state"
)

// raftStores holds the storage that Raft works on.
type raftStores struct {
	logs   raft.LogStore
	stable raft.StableStore
	snaps  raft.SnapshotStore
}

// openRaftStores opens the log, state and snapshots, read-only if the disk takes no writes.
func (c *Catalog) openRaftStores() (raftStores, error) {
	if err := checkNoPendingRecovery(c.cfg.Dir); err != nil {
		return raftStores{}, err
	}
	_ = durable.RemoveCopy(filepath.Join(c.cfg.Dir, recoveringFile)) // any copy is of a finished recovery
	err := c.findUnwritableCause(nil)
	if err != nil && c.freeRepairSpace() {
		err = c.findUnwritableCause(nil)
	}
	if err == nil {
		err = c.repairAndOpenStores(c.onStoreFailure)
	}
	if err == nil {
		c.commitMark, err = openCommitMark(c.cfg.Dir)
	}
	if err == nil && c.wait != nil {
		return c.newWaitingRaftStores()
	}
	if !durable.IsUnwritable(err) {
		return raftStores{logs: c.logs, stable: selfVoteGuard{c.logs, c}, snaps: c.snaps}, err
	}
	_ = c.closeStores() // the disk may refuse a last write
	return c.openReadOnlyStores(err)
}

// Exists reports whether dir contains metadata. The directory alone proves nothing, because it may
// be an empty mount point.
func Exists(dir string) bool { return state.Find(filepath.Join(dir, "state")) == nil }

// IsMissing reports whether dir certainly holds no Raft log, no mark of one, and no state. Unlike the opposite of Exists,
// it is false if dir cannot be read.
func IsMissing(dir string) bool {
	_, err := os.Stat(filepath.Join(dir, "raft"))
	_, hasMark := raftstore.ReadMark(filepath.Join(dir, "raft"))
	return !hasMark && errors.Is(err, fs.ErrNotExist) && errors.Is(state.Find(filepath.Join(dir, "state")), fs.ErrNotExist)
}

func (c *Catalog) raftDir() string { return filepath.Join(c.cfg.Dir, "raft") }

// openStores opens the log, the state and the snapshots, which repairStores has made whole.
func (c *Catalog) openStores(found *repair.Findings, fatal func(error)) (err error) {
	if c.logs, err = raftstore.OpenLog(c.raftDir(), raftnet.NewLogger(c.log), c.limits.forLog(), fatal); err != nil {
		return err
	}
	if c.cfg.wrapLog != nil {
		c.logs.WAL = c.cfg.wrapLog(c.logs.WAL)
	}
	c.logs.OnAppend, c.logs.OnStableWrite = c.observeAppend, c.observeStableWrite
	c.logs.OnStall = c.logStall
	if c.state, err = state.Open(c.stateConfig(fatal)); err != nil {
		return err
	}
	c.logs.SyncState, c.logs.Applied, c.logs.LastDispatched = c.state.Sync, c.state.Applied, c.lastDispatchedCommand
	if r := c.resync.Load(); r != nil {
		c.state.ShowMeanwhile(&state.Roster{Cluster: r.Cluster, Members: r.Members})
	}
	if c.snaps, err = raftstore.OpenSnapshots(c.snapshotDir(), c.state, c.log); err != nil {
		return err
	}
	c.logs.OnOverwrite = func(cause error) { c.refuseCurrentLeader(cause, false) }
	c.snaps.CheckCoversApplied = func(end state.Position) error {
		err := c.checkSnapshotCoversApplied(end)
		if errors.As(err, new(*state.Unfit)) {
			c.refuseCurrentLeader(err, true)
		}
		return err
	}
	if err := c.logs.RenewMark(found.Term, found.SoleVoter); err != nil {
		return fmt.Errorf("open raft log: %w", err)
	}
	c.spentTerm.Store(found.Term)
	if err := raftstore.Resume(c.state, c.logs, c.snaps); err != nil {
		return state.Damaged(err)
	}
	if err := c.replayCommitted(found.SoleVoter == c.cfg.ID); err != nil {
		return state.Damaged(err)
	}
	if err := c.checkEpoch(); err != nil {
		return err
	}
	if found.SoleVoter == c.cfg.ID {
		if err := c.snaps.DetachNewest(filepath.Join(c.cfg.Dir, "state")); err != nil {
			c.log.Warn("the snapshot still shares files with the database; the next start copies them", "error", err)
		}
	}
	c.state.Serve()
	c.logs.MarkVerified()
	return nil
}

// replayCommitted applies the committed entries that the state lacks. All entries of a sole voter are committed.
func (c *Catalog) replayCommitted(isSoleVoter bool) error {
	if !isSoleVoter {
		return replayToCommitMark(c.cfg.Dir, c.state, c.logs)
	}
	last, err := c.logs.LastIndex()
	if err != nil {
		return err
	}
	return replayLog(c.state, c.logs, last)
}

func (c *Catalog) stateConfig(fatal func(error)) state.Config {
	return state.Config{
		Dir: filepath.Join(c.cfg.Dir, "state"), Log: c.log, Fatal: fatal,
		OnMembers: func() {
			backoff.Wake(c.membersChanged)
			backoff.Wake(c.reconcileDue)
		},
		OnNamed: c.cfg.OnNamed, OnBlobs: c.cfg.OnBlobs, OnLinkChange: c.cfg.OnLinkChange, LinkAge: c.cfg.Timing.LinkAge,
		OnSites: c.cfg.OnSites, OnTags: c.cfg.OnTags,
	}
}

// checkEpoch returns an error if the epoch in the stored metadata differs from Config.Epoch, which the node
// presents to its peers.
func (c *Catalog) checkEpoch() error {
	if mesh := c.state.Cluster(); mesh.ID != "" && c.cfg.Epoch != 0 && mesh.Epoch != c.cfg.Epoch {
		return fmt.Errorf("the metadata is of epoch %s of the mesh, and this node of epoch %s: one of them is from before a recovery", mesh.Epoch, c.cfg.Epoch)
	}
	return nil
}

// readVotersFromDisk returns the voters according to the local snapshots and log.
func (c *Catalog) readVotersFromDisk() ([]string, error) {
	metas, err := raftstore.ViewSnapshots(c.snapshotDir(), nil, c.log).ListMeta()
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	return (&recovery{logs: c.logs}).readVoters(metas)
}

func (c *Catalog) closeStores() (err error) {
	if c.state != nil {
		err = c.state.Close()
	}
	if c.logs != nil {
		err = errors.Join(err, c.logs.Close())
	}
	c.state = nil
	c.logs = nil
	c.wait = nil
	return err
}
