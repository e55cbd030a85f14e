package metadata

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/hashicorp/raft"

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
func (c *Catalog) openOrResyncStores(fatal func(error)) (*snapshotStore, error) {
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
func (c *Catalog) openStores(fatal func(error)) (*snapshotStore, error) {
	var err error
	if c.logs, err = openLogStore(c.raftDir(), newRaftLogger(c.log), c.limits, fatal); err != nil {
		return nil, err
	}
	if c.cfg.wrapLog != nil {
		c.logs.walStore = c.cfg.wrapLog(c.logs.walStore)
	}
	c.logs.onAppend, c.logs.onStableWrite = c.observeAppend, c.observeStableWrite
	c.logs.toleratesStall = func() bool { return !c.IsOneOfSeveralVoters() }
	if c.state, err = state.Open(c.stateConfig(fatal)); err != nil {
		return nil, err
	}
	c.logs.syncState, c.logs.applied, c.logs.lastDispatched = c.state.Sync, c.state.Applied, c.lastDispatchedCommand
	if r := c.resync.Load(); r != nil {
		if term, err := c.logs.GetUint64([]byte(termKey)); err == nil && term == 0 && r.Floor.Term > 0 {
			return nil, errors.New("this node has lost its Raft term and vote; " + adviceRejoinAsNew)
		}
		c.state.ShowMeanwhile(&state.Roster{Cluster: r.Cluster, Members: r.Members})
	}
	snaps, err := newSnapshotStore(c.snapshotDir(), c.state, c.log)
	if err != nil {
		return nil, err
	}
	snaps.checkCoversApplied = c.checkSnapshotCoversApplied
	if err := checkAndRepairStores(c.state, c.logs, snaps); err != nil {
		return nil, state.Damaged(err)
	}
	if err := replayToCommitMark(c.cfg.Dir, c.state, c.logs); err != nil {
		return nil, state.Damaged(err)
	}
	if err := c.checkEpoch(); err != nil {
		return nil, err
	}
	c.state.Serve()
	c.logs.verified.Store(true)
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
	metas, err := (&snapshotStore{dir: c.snapshotDir(), log: c.log}).listSnapshots()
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
	c.state, c.logs = nil, nil
	return err
}

// checkAndRepairStores makes the state, log and snapshots consistent before Raft starts, or returns
// an error. With inconsistent stores, Raft could resume at an index that the state has already
// passed, so new entries would be skipped. The node could also help elect a leader that lacks an
// entry which it acknowledged.
func checkAndRepairStores(s *state.State, logs *logStore, snaps *snapshotStore) error {
	if err := snaps.restoreIfNewer(); err != nil {
		return fmt.Errorf("restore the newest snapshot: %w", err)
	}
	metas, err := snaps.listSnapshots()
	if err != nil {
		return fmt.Errorf("list snapshots: %w", err)
	}
	var newest snapshotMeta
	if len(metas) > 0 {
		newest = metas[0]
	}
	first, err := logs.FirstIndex()
	if err != nil {
		return fmt.Errorf("read raft log: %w", err)
	}
	end, err := logs.LastIndex()
	if err != nil {
		return fmt.Errorf("read raft log: %w", err)
	}
	emptied, err := logs.appliedWhenEmptied()
	if err != nil {
		return fmt.Errorf("read raft log: %w", err)
	}
	// A snapshot may contain commands beyond its index.
	have, last := s.Last(), max(end, newest.Index, newest.Applied)
	endTerm := logs.termAt(end)
	switch term := logs.termAt(have.Index); {
	case term != 0 && term != have.Term:
		return state.Overwritten(endTerm, "entry %d is of term %d in the raft log, and of term %d in the state", have.Index, term, have.Term)
	case have.Index > last && (endTerm > have.Term || emptied >= have.Index):
		return state.Overwritten(max(endTerm, have.Term), "the raft log ends at entry %d, but the state holds entry %d", last, have.Index)
	case have.Index > last:
		return fmt.Errorf("the raft log ends at entry %d, but the state holds entry %d: the log was lost or replaced; %s", last, have.Index, adviceRejoinAsNew)
	case end > 0 && first > newest.Index+1:
		return fmt.Errorf("the raft log begins at entry %d, but the newest snapshot that can be read ends at entry %d: a snapshot was lost; %s", first, newest.Index, adviceRejoinAsNew)
	case end > 0 && end < newest.Index:
		return deleteAllLogEntries(logs, end)
	}
	return repairLog(s, logs, snaps, newest, first, end)
}

// adviceRejoinAsNew tells the operator what to do with a node that may have lost acknowledged
// entries.
const adviceRejoinAsNew = "restore the whole data folder, or run flotilla remove for this node on another one and start it with an empty data folder"

// deleteAllLogEntries deletes all entries up to end, the log's last index. Raft must not be running. This is
// needed if the process exited after receiving a snapshot but before emptying the log: the log then ends
// before the snapshot, and would reject the entries that follow the snapshot.
func deleteAllLogEntries(logs *logStore, end uint64) error {
	first, err := logs.FirstIndex()
	if err == nil {
		err = logs.DeleteRange(first, end)
	}
	if err != nil {
		return fmt.Errorf("empty raft log: %w", err)
	}
	return nil
}
