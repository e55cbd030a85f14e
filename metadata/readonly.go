package metadata

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/hashicorp/raft"
	wal "github.com/hashicorp/raft-wal"

	"github.com/flotilla-registry/flotilla/internal/backoff"
	"github.com/flotilla-registry/flotilla/internal/durable"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata/internal/raftnet"
	"github.com/flotilla-registry/flotilla/metadata/internal/raftstore"
	"github.com/flotilla-registry/flotilla/metadata/state"
)

// A replica whose disk is read-only or completely full cannot take part in Raft, but its data is
// still good. It becomes read-only, at startup or later: Raft is shut down, every RPC is refused, and
// reads behave as on a node that is cut off. It casts no vote and acknowledges no entry, so the other
// members treat it as down. Only a new Open makes it writable again.

const (
	// minFreeBytes is the space without which Open does not try to write. Pebble needs it to flush its
	// WAL and to begin a new one.
	minFreeBytes = 8 << 20
	// stuckTimeout is how long Open and Close wait for stores that have failed. Pebble and Raft never
	// return from some failed writes.
	stuckTimeout = 3 * time.Second
)

// readOnlyState records whether the replica is read-only.
type readOnlyState struct {
	reason atomic.Pointer[oci.Error] // nil while the replica is writable
	begun  chan struct{}             // closed when reason is set
}

// begin marks the replica as read-only because a write failed with cause. It returns false if the replica was
// already read-only.
func (r *readOnlyState) begin(cause error) bool {
	reason := oci.ErrUnavailable.Because("this node's disk is full, with no room for its metadata: it serves what it holds, and refuses pushes until space is freed")
	if errors.Is(cause, syscall.EROFS) {
		reason = oci.ErrUnavailable.Because("this node's disk is read-only: it serves what it holds, and refuses pushes until the disk is repaired and mounted writable")
	}
	if !r.reason.CompareAndSwap(nil, reason.Wrap(oci.ErrDiskFull.Because("write the metadata").Wrap(cause))) {
		return false
	}
	close(r.begun)
	return true
}

// IsReadOnly reports whether this replica has left Raft because its disk is read-only or full.
func (c *Catalog) IsReadOnly() bool { return c.readOnly.reason.Load() != nil }

// checkNotReadOnly returns ErrUnavailable, caused by ErrDiskFull, if the replica is read-only.
func (c *Catalog) checkNotReadOnly() error {
	if reason := c.readOnly.reason.Load(); reason != nil {
		return reason
	}
	return nil
}

// CheckDisk returns ErrUnavailable with the reason while this replica is read-only, or while a write
// to its log is stalled.
func (c *Catalog) CheckDisk() error {
	c.pollDisk()
	if err := c.checkNotReadOnly(); err != nil {
		return err
	}
	if c.logs.IsStalled() {
		return errStalled
	}
	return nil
}

// HasRoom reports whether Open would find dir writable now, with room for a new segment of the log.
func HasRoom(dir string) bool {
	return durable.CheckRoom(dir, minFreeBytes+defaultLimits().segmentSize) == nil
}

// findUnwritableCause returns the error with which the disk refuses writes, or nil if the disk is writable or
// fails in another way. failure is a store's error, or nil. The disk is probed because failure may hide the
// cause: pebble flattens errors to text, and ext4 fails with EIO just before it turns read-only.
func (c *Catalog) findUnwritableCause(failure error) error {
	size := minFreeBytes
	switch {
	case errors.Is(failure, raftstore.ErrHung), errors.As(failure, new(*state.Unfit)):
		return nil
	case c.cfg.IsDiskReadOnly():
		return syscall.EROFS
	case durable.IsUnwritable(failure):
		return failure
	case errors.Is(failure, wal.ErrSealed): // the next segment could not be created
		size += c.limits.segmentSize
	}
	if err := durable.CheckRoom(c.cfg.Dir, size); durable.IsUnwritable(err) {
		return err
	}
	return nil
}

// onStoreFailure handles a fatal error of the log or the state. If the disk merely refuses writes, a
// running replica becomes read-only. Otherwise the process must end.
func (c *Catalog) onStoreFailure(err error) {
	isRunning := c.startedRaft.Load() != nil
	if isRunning && c.IsReadOnly() {
		return
	}
	if isRunning && !c.tasks.IsClosed() {
		if cause := c.findUnwritableCause(err); cause != nil {
			c.becomeReadOnly(cause)
			return
		}
	}
	c.failOnce.Do(func() {
		if u := (*state.Unfit)(nil); errors.As(err, &u) && isRunning {
			voters, _ := c.votersAndNonVoters()
			err = c.scheduleResync(u, voters)
		}
		if errors.Is(err, state.ErrReadFailed) && isRunning {
			err = fmt.Errorf("%w, because %w", ErrReopen, err)
		}
		c.log.Error("the metadata has failed: this node ends", "error", err)
		c.failed <- err
		c.cfg.Fatal(err)
	})
}

// becomeReadOnly takes a running replica out of Raft. It does not block, because it may run inside the
// failed write.
func (c *Catalog) becomeReadOnly(cause error) {
	if c.readOnly.begin(cause) {
		c.stopRaftForReadOnly()
	}
}

// stopRaftForReadOnly stops Raft and the application of entries. The transport stays open to refuse RPCs,
// which costs less traffic than the leader's attempts to reconnect would.
func (c *Catalog) stopRaftForReadOnly() {
	reason := c.checkNotReadOnly()
	c.log.Error("the metadata is read-only", "reason", reason)
	c.state.StopApplying(reason)
	c.shutDownRaft()
}

// watchForReadOnlyDisk polls the disk, so that an idle replica becomes read-only without waiting for a write
// to fail.
func (c *Catalog) watchForReadOnlyDisk(ctx context.Context) {
	for ctx.Err() == nil && !c.IsReadOnly() {
		c.pollDisk()
		backoff.Sleep(ctx, c.cfg.Timing.Tick)
	}
}

func (c *Catalog) pollDisk() {
	if c.cfg.IsDiskReadOnly() {
		c.becomeReadOnly(syscall.EROFS)
	}
}

// startCloseWatchdog calls Config.Fatal unless cancel is called within stuckTimeout. Close uses it on a
// read-only replica, whose failed write has not been reported as fatal.
func (c *Catalog) startCloseWatchdog() (cancel func() bool) {
	return time.AfterFunc(stuckTimeout, func() {
		c.failOnce.Do(func() {
			c.cfg.Fatal(fmt.Errorf("the metadata cannot be closed after a failed write: %w", c.checkNotReadOnly()))
		})
	}).Stop
}

// openReadOnlyStores opens the state and the log without writing, after the disk has refused a write with
// cause. It returns in-memory stores for Raft, which then serves only to report the voters and the term.
func (c *Catalog) openReadOnlyStores(cause error) (stores raftStores, err error) {
	if marker, err := readResyncMarker(c.cfg.Dir); marker != nil || err != nil || !Exists(c.cfg.Dir) {
		return stores, fmt.Errorf("the disk takes no writes, and holds no complete metadata: %w", errors.Join(cause, err))
	}
	c.readOnly.begin(cause)
	if c.logs, err = raftstore.OpenReadOnlyLog(c.raftDir(), raftnet.NewLogger(c.log), c.limits.forLog(), c.onStoreFailure); err != nil {
		return stores, errors.Join(cause, err)
	}
	if c.state, err = state.OpenInMemory(c.stateConfig(c.onStoreFailure)); err != nil {
		return stores, errors.Join(cause, err)
	}
	if err := c.checkEpoch(); err != nil {
		return stores, err
	}
	c.snaps = raftstore.ViewSnapshots(c.snapshotDir(), c.state, c.log)
	voters, err := c.readVotersFromDisk()
	if err == nil {
		err = c.replayInMemory(voters)
	}
	if err != nil {
		c.log.Warn("the last changes before this start may be missing", "error", err)
	}
	return c.newMemoryStores(voters)
}

// replayInMemory applies the committed log entries that the state lacks after a crash. It fails if the log
// does not continue from the state's last entry. If this node is the only voter, its whole log counts as
// committed.
func (c *Catalog) replayInMemory(voters []string) error {
	isBehindSnapshot, err := c.snaps.IsNewerThanState()
	if err != nil {
		return err
	}
	have := c.state.Last()
	if term := c.logs.TermAt(have.Index); isBehindSnapshot || (term != 0 && term != have.Term) {
		return errors.New("the raft log does not continue the state")
	}
	return c.replayCommitted(slices.Equal(voters, []string{c.cfg.ID}))
}

// newMemoryStores returns in-memory Raft stores that hold the term from disk and one configuration entry.
// That entry lists every member, as a voter if it is in voters.
func (c *Catalog) newMemoryStores(voters []string) (raftStores, error) {
	var conf raft.Configuration
	for _, m := range c.state.Members() {
		server := raft.Server{Suffrage: raft.Nonvoter, ID: raft.ServerID(m.ID), Address: raft.ServerAddress(m.ID)}
		if slices.Contains(voters, m.ID) {
			server.Suffrage = raft.Voter
		}
		conf.Servers = append(conf.Servers, server)
	}
	memory := raft.NewInmemStore()
	term, err := c.logs.GetUint64([]byte(raftstore.TermKey))
	return raftStores{logs: memory, stable: memory, snaps: raft.NewDiscardSnapshotStore()}, errors.Join(err,
		memory.SetUint64([]byte(raftstore.TermKey), term),
		memory.StoreLog(&raft.Log{Index: 1, Term: term, Type: raft.LogConfiguration, Data: raft.EncodeConfiguration(conf)}))
}

// writableMembers returns the live members, except those that refused this node's last heartbeat because they
// are read-only or abstain. The leader treats such members as down, and moves their votes and blobs to other
// members.
func (c *Catalog) writableMembers() []string {
	return slices.DeleteFunc(slices.Clone(c.cfg.Alive()), c.trans.IsMemberReadOnly)
}
