package metadata

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"strconv"
	"time"

	"github.com/hashicorp/raft"
	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/oci"
	"github.com/flotilla-registry/flotilla/metadata/state"
)

// A backup is the stream of the whole state (stream.go), secrets among the
// settings included. It is restored into another mesh: names and settings are
// taken over, while that mesh stays what it is and has the members that it has.

// Backup is the state at one moment, as a stream. The caller closes it.
type Backup struct {
	io.ReadCloser
	Size int64 // of the stream

	at *state.Checkpoint
}

// Wanted is Catalog.Wanted at the moment of the backup.
func (b *Backup) Wanted(after digest.Digest, n int) ([]Want, error) {
	all, err := b.at.Wanted(after, n)
	return all, wrapRead("wanted blobs", err)
}

// Backup takes all that was committed before the call. The mesh keeps working
// meanwhile.
func (c *Catalog) Backup(ctx context.Context) (*Backup, error) {
	ctx, leave, err := c.tasks.enter(ctx)
	if err != nil {
		return nil, err
	}
	defer leave()
	if err := c.certain(ctx); err != nil {
		return nil, fmt.Errorf("back up: %w", err)
	}
	b, err := c.snaps.backup()
	if err != nil {
		return nil, fmt.Errorf("back up: %w", oci.ErrUnavailable.Because("this node cannot make a backup").Wrap(err))
	}
	return b, nil
}

// StateHash returns the SHA-256 of this replica's whole state, as a backup
// would hold it, in hexadecimal, and the index of the last command in it.
// Replicas at the same index have the same hash. It reads the whole state, and
// is meant for checks of that.
func (c *Catalog) StateHash(ctx context.Context) (index uint64, hash string, err error) {
	ctx, leave, err := c.tasks.enter(ctx)
	if err != nil {
		return 0, "", err
	}
	defer leave()
	index, hash, err = c.hashState(ctx)
	return index, hash, wrapRead("whole state", err)
}

func (c *Catalog) hashState(ctx context.Context) (index uint64, hash string, err error) {
	b, err := c.snaps.backup() // so that nothing waits for the end of it
	if err != nil {
		return 0, "", err
	}
	defer func() { err = errors.Join(err, b.Close()) }()
	index, err = b.at.Applied()
	if err != nil {
		return 0, "", err
	}
	sum := sha256.New()
	for err == nil {
		if err = ctx.Err(); err == nil {
			_, err = io.CopyN(sum, b, 1<<20)
		}
	}
	if err != io.EOF {
		return 0, "", err
	}
	return index, hex.EncodeToString(sum.Sum(nil)), nil
}

// Restore takes the names of a backup into this mesh, which must hold none yet,
// and its settings in place of those that the mesh has; a backup without any
// leaves these. The whole of r is proved before anything changes. When it
// returns, every member that seems alive has them, or was given a minute to.
// Placed is the log time from before the blobs of the backup were placed, or all
// marked used again.
//
// ErrOverdue says that this was too long ago (see Catalog.namedBy), so that some may
// be gone. Nothing was changed: they are to be placed again.
// ErrDenied where this mesh has repositories, or the backup is damaged or does
// not suit. After ErrUnavailable the names may have been taken in or not; if
// not, it can be called again.
func (c *Catalog) Restore(ctx context.Context, r io.Reader, placed time.Time) error {
	index, err := c.restore(ctx, r, c.namedBy(placed))
	if errors.Is(err, errNotLeader) {
		err = oci.ErrUnavailable.Because("another member leads the mesh now").Wrap(err)
	}
	if err != nil {
		return fmt.Errorf("restore: %w", err)
	}
	ctx, cancel := context.WithTimeout(ctx, writeTime)
	defer cancel()
	_ = c.state.WaitApplied(ctx, index) // everywhere asks the others only
	for !c.everywhere(ctx, index) && !c.tasks.isEnded() && ctx.Err() == nil {
		wait(ctx, 100*time.Millisecond)
	}
	return nil
}

// wait returns after d, or when ctx ends.
func wait(ctx context.Context, d time.Duration) {
	select {
	case <-ctx.Done():
	case <-time.After(d):
	}
}

// restore has the leader restore, and returns the index of the state that came
// of it.
func (c *Catalog) restore(ctx context.Context, r io.Reader, by int64) (uint64, error) {
	if err := c.acceptsBackup(); err != nil {
		return 0, err
	}
	switch leader := c.leader(); leader {
	case "":
		return 0, oci.ErrUnavailable.Because("no leader is known")
	case c.cfg.ID:
		return c.restoreHere(ctx, r, by)
	default:
		var out indexMessage
		err := c.post(ctx, leader, "/metadata/restore?by="+strconv.FormatInt(by, 10), r, &out)
		return out.Index, err
	}
}

// serveRestore is restore for another member.
func (c *Catalog) serveRestore(w http.ResponseWriter, r *http.Request) {
	by, _ := strconv.ParseInt(r.URL.Query().Get("by"), 10, 64) // an older member says nothing
	index, err := c.restoreHere(r.Context(), r.Body, by)
	if err != nil {
		refuse(w, err)
		return
	}
	w.Header().Set("Content-Type", "application/json")
	_ = json.NewEncoder(w).Encode(indexMessage{index}) // the asker is gone: it can look
}

// restoreHere restores if this node leads, after making it the only voter. Raft
// replaces the leader's state first and that of the others later, and a node
// that was elected in between would have none of the restored names. With a
// single voter no other can be elected, even after a crash. The other voters
// get their votes back afterwards.
func (c *Catalog) restoreHere(ctx context.Context, r io.Reader, by int64) (uint64, error) {
	if c.raft.State() != raft.Leader {
		return 0, errNotLeader.WithDetail(c.leader())
	}
	if err := c.acceptsBackup(); err != nil {
		return 0, err
	}
	b, err := c.receiveBackup(r) // not a task: Close does not wait for a slow sender
	if err != nil {
		return 0, err
	}
	b.namedBy = by
	ctx, leave, err := c.tasks.enter(ctx)
	if err != nil {
		b.discard()
		return 0, err
	}
	defer leave()
	voting, cancel := context.WithTimeout(ctx, writeTime)
	defer cancel()
	if err := c.voteAlone(voting); err != nil {
		c.leaving.end()
		b.discard()
		return 0, err
	}
	type answer struct {
		index uint64
		err   error
	}
	answers := make(chan answer, 1)
	c.futures.Go(func() { // runs to its end, also when the caller has gone
		defer b.discard()
		index, err := c.replaceState(b)
		c.leaving.end()
		answers <- answer{index, err}
	})
	select {
	case a := <-answers:
		return a.index, a.err
	case <-ctx.Done():
		return 0, oci.ErrUnavailable.Because("the restore is still running").Wrap(ctx.Err())
	}
}

// acceptsBackup returns nil if no name of this mesh would be lost.
func (c *Catalog) acceptsBackup() error {
	held, err := c.state.HoldsNames()
	switch {
	case err != nil:
		return oci.ErrUnavailable.Wrap(err)
	case held:
		return oci.ErrDenied.Because("this mesh holds repositories: a backup is restored into a mesh that has none")
	case c.state.Cluster().ID == "":
		return oci.ErrUnavailable.Because("this node belongs to no mesh yet")
	}
	return nil
}

// backupFile is a backup that was received and proved.
type backupFile struct {
	name    string
	namedBy int64 // until when, in log time, it may be taken in; 0: at any time
	discard func()
}

// receiveBackup spools r and proves it.
func (c *Catalog) receiveBackup(r io.Reader) (*backupFile, error) {
	dir, err := c.snaps.spare("restore")
	if err != nil {
		return nil, oci.ErrUnavailable.Wrap(err)
	}
	b := &backupFile{name: filepath.Join(c.snaps.dir, dir, streamFile), discard: func() { c.snaps.discard(dir) }}
	if err := b.receive(r, c.state.Level()); err != nil {
		b.discard()
		if errors.Is(err, state.ErrStream) || errors.Is(err, state.ErrRecord) {
			return nil, oci.ErrDenied.Because("%v", err)
		}
		return nil, err
	}
	return b, nil
}

func (b *backupFile) receive(r io.Reader, level uint32) error {
	f, err := os.OpenFile(b.name, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return oci.ErrUnavailable.Wrap(err)
	}
	had, err := state.StreamLevel(io.TeeReader(r, f))
	if err = errors.Join(err, f.Close()); err != nil {
		return err
	}
	// Level 2 keeps indexes of what level 1 holds too; beyond it a level only adds.
	if had > level || had < state.LevelHealing && level >= state.LevelHealing {
		return oci.ErrDenied.Because("the backup is of feature level %d, this mesh of %d", had, level)
	}
	return nil
}

// voteAlone returns once this node, which leads, is the only voter.
func (c *Catalog) voteAlone(ctx context.Context) error {
	for ; ; wait(ctx, c.cfg.Timing.Tick) {
		switch {
		case ctx.Err() != nil:
			return oci.ErrUnavailable.Because("the other voters did not become non-voters in time").Wrap(ctx.Err())
		case c.raft.State() != raft.Leader:
			return errNotLeader.WithDetail(c.leader())
		case c.soleVoter():
			return nil
		}
		for _, m := range c.state.Members() { // all of them, so that no non-voter is promoted instead
			if m.ID != c.cfg.ID {
				c.leaving.add(m.ID, time.Now().Add(leaveTime))
			}
		}
		wake(c.voting)
	}
}

// replaceState has raft take b for the state. Until it returns nothing is
// proposed and raft's configuration stays.
func (c *Catalog) replaceState(b *backupFile) (uint64, error) {
	c.changing.Lock()
	defer c.changing.Unlock()
	c.restoring.Store(true)
	defer c.restoring.Store(false)
	for c.queued.Load() > 0 { // each ends, if only with this node's leadership
		time.Sleep(time.Millisecond)
	}
	term := c.raft.CurrentTerm()
	if !c.knowsAll() || !c.soleVoter() {
		return 0, oci.ErrUnavailable.Because("this node is no longer the leader and only voter")
	}
	if err := c.acceptsBackup(); err != nil { // with nothing under way
		return 0, err
	}
	if late, err := c.state.Overdue(b.namedBy); err != nil {
		return 0, oci.ErrUnavailable.Wrap(err)
	} else if late {
		return 0, oci.ErrOverdue.Because("the blobs of the backup were uploaded too long ago: restore it again")
	}
	// Beyond all that any replica holds: none may take it for an older state.
	at := state.Position{Term: term, Index: c.raft.LastIndex() + 1}
	size, err := c.rewrite(b, at, func(r io.Reader) (int64, error) { return io.Copy(io.Discard, r) })
	if err != nil {
		return 0, oci.ErrUnavailable.Wrap(err)
	}
	_, err = c.rewrite(b, at, func(r io.Reader) (int64, error) {
		meta := &raft.SnapshotMeta{Version: raft.SnapshotVersionMax, Index: at.Index, Size: size}
		// With a time, raft would count the restore itself in it, and then may
		// not append the entry by which this leader knows what is committed. A
		// node that leads no more, or ends, says so.
		return size, c.raft.Restore(meta, &asLeader{Reader: r, c: c, term: term}, 0)
	})
	if err != nil {
		return 0, oci.ErrUnavailable.Because("the restore was interrupted, and may take effect when the leader runs again: see its log, then run flotilla images").Wrap(err)
	}
	wake(c.pulses)
	return at.Index, nil
}

// asLeader yields bytes only while this node has led term without a break.
// Raft reads it where it would also hear of another leader, so that nothing
// comes between the look and the restore.
type asLeader struct {
	io.Reader
	c    *Catalog
	term uint64
}

func (a *asLeader) Read(p []byte) (int, error) {
	if !a.c.leads(a.term) {
		return 0, errNotLeader
	}
	return a.Reader.Read(p)
}

// rewrite calls use with the stream that b becomes in this mesh.
func (c *Catalog) rewrite(b *backupFile, at state.Position, use func(io.Reader) (int64, error)) (int64, error) {
	f, err := os.Open(b.name)
	if err != nil {
		return 0, err
	}
	defer f.Close()
	r, err := c.state.Rewrite(f, at)
	if err != nil {
		return 0, err
	}
	return use(r)
}
