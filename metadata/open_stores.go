package metadata

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/hashicorp/raft"

	"github.com/flotilla-registry/flotilla/metadata/internal/raftnet"
	"github.com/flotilla-registry/flotilla/metadata/internal/raftstore"
	"github.com/flotilla-registry/flotilla/metadata/state"
	"github.com/flotilla-registry/flotilla/node/durable"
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
	err := c.findUnwritableCause(nil)
	if err == nil {
		c.snaps, err = c.openOrResyncStores(c.onStoreFailure)
	}
	if err == nil {
		c.commitMark, err = openCommitMark(c.cfg.Dir)
	}
	if !durable.IsUnwritable(err) {
		return raftStores{logs: c.logs, stable: c.logs, snaps: c.snaps}, err
	}
	_ = c.closeStores() // the disk may refuse a last write
	return c.openReadOnlyStores(err)
}

// openOrResyncStores opens the log, state and snapshots. If they are corrupt or have diverged from
// the mesh, it discards them and starts a resync (resync.go).
func (c *Catalog) openOrResyncStores(fatal func(error)) (*raftstore.Snapshots, error) {
	if err := os.MkdirAll(c.raftDir(), 0o700); err != nil {
		return nil, fmt.Errorf("make raft folder: %w", err)
	}
	if err := c.startPendingResync(fatal); err != nil {
		return nil, err
	}
	snaps, err := c.openStores(fatal)
	u := (*state.Unfit)(nil)
	if !errors.As(err, &u) {
		return snaps, err
	}
	voters, err := c.readVotersFromDisk()
	if err != nil {
		return nil, errors.Join(u, err)
	}
	decided := c.scheduleResync(u, voters)
	if err := c.closeStores(); err != nil {
		return nil, errors.Join(decided, err)
	}
	if r, err := readResyncMarker(c.cfg.Dir); r == nil || r.Emptied || err != nil {
		return nil, errors.Join(decided, err)
	}
	if err := c.startPendingResync(fatal); err != nil {
		return nil, err
	}
	return c.openStores(fatal)
}

// Exists reports whether dir contains metadata. The directory alone proves nothing, because it may
// be an empty mount point.
func Exists(dir string) bool { return state.Find(filepath.Join(dir, "state")) == nil }

// IsMissing reports whether dir certainly holds no Raft log and no state. Unlike the opposite of Exists,
// it is false if dir cannot be read.
func IsMissing(dir string) bool {
	_, err := os.Stat(filepath.Join(dir, "raft"))
	return errors.Is(err, fs.ErrNotExist) && errors.Is(state.Find(filepath.Join(dir, "state")), fs.ErrNotExist)
}

func (c *Catalog) raftDir() string { return filepath.Join(c.cfg.Dir, "raft") }

// openStores opens the log, the state and the snapshots, and checks that they are consistent.
func (c *Catalog) openStores(fatal func(error)) (*raftstore.Snapshots, error) {
	var err error
	if c.logs, err = raftstore.OpenLog(c.raftDir(), raftnet.NewLogger(c.log), c.limits.forLog(), fatal); err != nil {
		return nil, err
	}
	if c.cfg.wrapLog != nil {
		c.logs.WAL = c.cfg.wrapLog(c.logs.WAL)
	}
	c.logs.OnAppend, c.logs.OnStableWrite = c.observeAppend, c.observeStableWrite
	c.logs.ToleratesStall = func() bool { return !c.IsOneOfSeveralVoters() }
	if c.state, err = state.Open(c.stateConfig(fatal)); err != nil {
		return nil, err
	}
	c.logs.SyncState, c.logs.Applied, c.logs.LastDispatched = c.state.Sync, c.state.Applied, c.lastDispatchedCommand
	if r := c.resync.Load(); r != nil {
		if term, err := c.logs.GetUint64([]byte(raftstore.TermKey)); err == nil && term == 0 && r.Floor.Term > 0 {
			return nil, errors.New("this node has lost its Raft term and vote; " + raftstore.AdviceRejoinAsNew)
		}
		c.state.ShowMeanwhile(&state.Roster{Cluster: r.Cluster, Members: r.Members})
	}
	snaps, err := raftstore.OpenSnapshots(c.snapshotDir(), c.state, c.log)
	if err != nil {
		return nil, err
	}
	snaps.CheckCoversApplied = c.checkSnapshotCoversApplied
	if err := raftstore.CheckAndRepair(c.state, c.logs, snaps); err != nil {
		return nil, state.Damaged(err)
	}
	if err := replayToCommitMark(c.cfg.Dir, c.state, c.logs); err != nil {
		return nil, state.Damaged(err)
	}
	if err := c.checkEpoch(); err != nil {
		return nil, err
	}
	c.state.Serve()
	c.logs.MarkVerified()
	return snaps, nil
}

func (c *Catalog) stateConfig(fatal func(error)) state.Config {
	return state.Config{
		Dir: filepath.Join(c.cfg.Dir, "state"), Log: c.log, Fatal: fatal,
		OnMembers: func() {
			wake(c.membersChanged)
			wake(c.reconcileDue)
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
	return err
}
