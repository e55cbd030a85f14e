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
	"net/url"
	"os"
	"strconv"
	"time"

	"github.com/hashicorp/raft"
	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/backoff"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/progress"
	"github.com/flotilla-registry/flotilla/metadata/state"
)

// A backup is a snapshot stream of the whole state (state/snapshot_stream.go), including any secrets
// in the settings. Restoring it copies the repositories and settings into another mesh, which keeps
// its own identity and members.

// Backup is a point-in-time stream of the state. The caller must close it.
type Backup struct {
	io.ReadCloser
	Size int64 // length of the stream, in bytes

	checkpoint *state.Checkpoint
}

// createBackup returns a backup of the local state as it is now.
func (c *Catalog) createBackup() (*Backup, error) {
	stream, checkpoint, err := c.snaps.StreamState()
	if err != nil {
		return nil, err
	}
	return &Backup{ReadCloser: stream, Size: checkpoint.Size, checkpoint: checkpoint}, nil
}

// OmitSetting leaves one setting out of the stream, and corrects Size. Call it once, before the first Read.
func (b *Backup) OmitSetting(name string) error {
	stream, size, err := b.checkpoint.StreamWithoutSetting(name)
	if err != nil {
		return wrapReadError("settings", err)
	}
	b.ReadCloser = filteredStream{ReadCloser: stream, whole: b.ReadCloser}
	b.Size = size
	return nil
}

// filteredStream reads the checkpoint that whole keeps open.
type filteredStream struct {
	io.ReadCloser
	whole io.Closer
}

// Close implements io.Closer.
func (s filteredStream) Close() error { return errors.Join(s.ReadCloser.Close(), s.whole.Close()) }

// Wanted is like Catalog.Wanted, but reads from the backup.
func (b *Backup) Wanted(after digest.Digest, n int) ([]Want, error) {
	all, err := b.checkpoint.Wanted(after, n)
	return all, wrapReadError("wanted blobs", err)
}

// VisitUnlinked calls visit, in the order of the digests, with the blobs that the backup's manifests
// reference and Wanted omits. A Size is the size that a manifest claims, or -1.
func (b *Backup) VisitUnlinked(visit func(Want) error) error {
	return b.checkpoint.VisitUnlinked(visit)
}

// ReadBackupCluster returns the settings of the mesh that made a backup. head is the start of its stream,
// of which 4 KiB suffice. The result is unverified until Restore has accepted the stream.
func ReadBackupCluster(head []byte) (Cluster, error) { return state.ReadBackupCluster(head) }

// ReadBackupBlobs returns the blobs that the images of a backup need, except those that its mesh had lost.
func ReadBackupBlobs(stream io.Reader) (needed []digest.Digest, _ error) {
	blobs, err := state.ReadBackupBlobs(stream)
	for _, blob := range blobs {
		if !blob.Lost {
			needed = append(needed, blob.Digest)
		}
	}
	return needed, err
}

// Backup returns a backup that contains everything committed before the call. The mesh keeps serving
// while it is read.
func (c *Catalog) Backup(ctx context.Context) (*Backup, error) {
	ctx, leave, err := c.tasks.enter(ctx)
	if err != nil {
		return nil, err
	}
	defer leave()
	if err := c.catchUpAcrossElection(ctx); err != nil {
		return nil, fmt.Errorf("back up: %w", err)
	}
	b, err := c.createBackup()
	if err != nil {
		return nil, fmt.Errorf("back up: %w", oci.ErrUnavailable.Because("this node cannot make a backup").Wrap(err))
	}
	return b, nil
}

// StateHash returns the hexadecimal SHA-256 of this replica's state in backup format, and the index
// of its last command. Replicas at the same index have the same hash. It reads the whole state and
// is meant for consistency checks.
func (c *Catalog) StateHash(ctx context.Context) (index uint64, hash string, err error) {
	ctx, leave, err := c.tasks.enter(ctx)
	if err != nil {
		return 0, "", err
	}
	defer leave()
	index, hash, err = c.hashState(ctx)
	return index, hash, wrapReadError("whole state", err)
}

func (c *Catalog) hashState(ctx context.Context) (index uint64, hash string, err error) {
	progress.BeginWait(ctx, "measuring the metadata", progress.MaxWait)
	b, err := c.createBackup() // read a checkpoint, so that hashing blocks nothing
	if err != nil {
		return 0, "", err
	}
	defer func() { err = errors.Join(err, b.Close()) }()
	index, err = b.checkpoint.Applied()
	if err != nil {
		return 0, "", err
	}
	sum := sha256.New()
	progress.Begin(ctx, "hashing the metadata")
	for done := int64(0); err == nil; done += 1 << 20 {
		progress.Set(ctx, done, b.Size)
		if err = ctx.Err(); err == nil {
			_, err = io.CopyN(sum, b, 1<<20)
		}
	}
	if err != io.EOF {
		return 0, "", err
	}
	return index, hex.EncodeToString(sum.Sum(nil)), nil
}

// Restore loads a backup into this mesh, which must pass CheckRestorable. The backup's settings
// replace those of the mesh, unless it has none. All of r is verified before anything changes.
// Restore returns when every live member has the new state, or has had a minute to get it. placed is
// the log time from before the backup's blobs were uploaded, or all marked as used again.
//
// ErrOverdue means that placed is too long ago (see commitDeadline), so some blobs may be gone.
// Nothing has changed; upload them again. ErrDenied means that the mesh has repositories, or that
// the backup is corrupt or incompatible. After ErrUnavailable the restore may or may not have taken
// effect; if not, call Restore again.
func (c *Catalog) Restore(ctx context.Context, r io.Reader, placed time.Time) error {
	return c.restore(ctx, r, restoreOptions{deadline: c.commitDeadline(placed)})
}

// restoreOptions go with a backup to the leader.
type restoreOptions struct {
	deadline int64                 // log time after which the restore is rejected; 0 means no deadline
	takeOver *state.BucketTakeOver // nil for an ordinary restore
}

func (o restoreOptions) formatQuery() string {
	query := url.Values{"by": {strconv.FormatInt(o.deadline, 10)}}
	if o.takeOver != nil {
		text, _ := json.Marshal(o.takeOver) // it has only strings and bytes
		query.Set("bucket", string(text))
	}
	return query.Encode()
}

func parseRestoreOptions(query url.Values) (o restoreOptions, err error) {
	o.deadline, _ = strconv.ParseInt(query.Get("by"), 10, 64)
	if query.Has("bucket") {
		err = json.Unmarshal([]byte(query.Get("bucket")), &o.takeOver)
	}
	return o, err
}

func (c *Catalog) restore(ctx context.Context, r io.Reader, options restoreOptions) error {
	index, err := c.restoreViaLeader(ctx, r, options)
	if errors.Is(err, errNotLeader) {
		err = oci.ErrUnavailable.Because("another member leads the mesh now").Wrap(err)
	}
	if err != nil {
		return fmt.Errorf("restore: %w", err)
	}
	ctx, cancel := context.WithTimeout(ctx, writeTimeout)
	defer cancel()
	_ = c.state.WaitApplied(ctx, index) // the loop below waits only for the other members
	for !c.awaitAppliedByLiveMembers(ctx, index) && !c.tasks.IsClosed() && ctx.Err() == nil {
		backoff.Sleep(ctx, 100*time.Millisecond)
	}
	return nil
}

// restoreViaLeader runs the restore on the leader, and returns the log index of the restored state.
func (c *Catalog) restoreViaLeader(ctx context.Context, r io.Reader, options restoreOptions) (uint64, error) {
	if err := c.CheckRestorable(); err != nil {
		return 0, err
	}
	switch leader := c.leader(); leader {
	case "":
		return 0, oci.ErrUnavailable.Because("no leader is known")
	case c.cfg.ID:
		return c.restoreAsLeader(ctx, r, options)
	default:
		var out indexMessage
		err := c.post(ctx, leader, "/metadata/restore?"+options.formatQuery(), r, &out)
		return out.Index, err
	}
}

// serveRestore handles a restore that another member forwards to the leader.
func (c *Catalog) serveRestore(w http.ResponseWriter, r *http.Request) {
	options, err := parseRestoreOptions(r.URL.Query())
	if err != nil {
		writePeerError(w, err)
		return
	}
	index, err := c.restoreAsLeader(r.Context(), r.Body, options)
	if err != nil {
		writePeerError(w, err)
		return
	}
	w.Header().Set("Content-Type", "application/json")
	_ = json.NewEncoder(w).Encode(indexMessage{index}) // if the caller is gone, it can check the result itself
}

// restoreAsLeader makes this node, which must be the leader, the only voter, and then restores the
// backup. Raft replaces the leader's state before the followers', and a node elected in between
// would lack the restored data. With a single voter no other node can be elected, even after a
// crash. The other voters are promoted again afterwards.
func (c *Catalog) restoreAsLeader(ctx context.Context, r io.Reader, options restoreOptions) (uint64, error) {
	if c.raft.State() != raft.Leader {
		return 0, errNotLeader.WithDetail(c.leader())
	}
	if err := c.CheckRestorable(); err != nil {
		return 0, err
	}
	b, err := c.receiveBackup(r) // before tasks.enter, so that Close does not wait for a slow sender
	if err != nil {
		return 0, err
	}
	b.restoreOptions = options
	ctx, leave, err := c.tasks.enter(ctx)
	if err != nil {
		b.discard()
		return 0, err
	}
	defer leave()

	ended := make(chan struct{})
	c.restoreEnded.Store(&ended)
	defer close(ended)
	defer c.restoreEnded.CompareAndSwap(&ended, nil)

	voting, cancel := context.WithTimeout(ctx, writeTimeout)
	defer cancel()
	if err := c.becomeSoleVoter(voting); err != nil {
		c.demotions.clear()
		b.discard()
		return 0, err
	}
	type answer struct {
		index uint64
		err   error
	}
	answers := make(chan answer, 1)
	c.futures.Go(func() { // runs to completion even if the caller gives up
		defer b.discard()
		index, err := c.replaceState(b)
		c.demotions.clear()
		answers <- answer{index, err}
	})
	select {
	case a := <-answers:
		return a.index, a.err
	case <-ctx.Done():
		return 0, oci.ErrUnavailable.Because("the restore is still running").Wrap(ctx.Err())
	}
}

// CheckRestorable returns nil if the mesh exists, and has no repositories but those that
// Config.Replaceable gives up. It reads the local replica.
func (c *Catalog) CheckRestorable() error {
	held, err := c.findIrreplaceableRepository()
	switch {
	case err != nil:
		return oci.ErrUnavailable.Wrap(err)
	case held != "":
		return oci.ErrDenied.Because("the mesh holds repositories, such as %s: a whole backup is restored into a new mesh; name a new one with --server, or select repositories with --repo", held)
	case c.state.Cluster().ID == "":
		return oci.ErrUnavailable.Because("this node belongs to no mesh yet")
	}
	return nil
}

// findIrreplaceableRepository returns a repository that a restore must not discard, or "".
func (c *Catalog) findIrreplaceableRepository() (repo string, err error) {
	isReplaceable := func(string) bool { return false }
	if c.cfg.Replaceable != nil {
		if isReplaceable, err = c.cfg.Replaceable(c); err != nil {
			return "", err
		}
	}
	repos, _, err := c.state.Repositories(context.Background(), Page{N: 1}, func(repo string) bool { return !isReplaceable(repo) })
	if len(repos) == 0 {
		return "", err
	}
	return repos[0], err
}

// backupFile is a received and verified backup in a temporary file.
type backupFile struct {
	restoreOptions
	path    string
	discard func()
}

// receiveBackup copies r to a temporary file and verifies it.
func (c *Catalog) receiveBackup(r io.Reader) (*backupFile, error) {
	if err := c.CheckUpgraded(); err != nil {
		return nil, err
	}

	path, discard, err := c.snaps.ReserveTempFile("restore")
	if err != nil {
		return nil, oci.ErrUnavailable.Wrap(err)
	}
	b := &backupFile{path: path, discard: discard}
	if err := b.writeAndVerify(r, c.state.Level()); err != nil {
		b.discard()
		if errors.Is(err, state.ErrStream) || errors.Is(err, state.ErrRecord) {
			return nil, oci.ErrDenied.Because("%v", err)
		}
		return nil, err
	}
	return b, nil
}

// writeAndVerify writes r to b.path, and checks that it is intact and compatible with a mesh of the
// given feature level.
func (b *backupFile) writeAndVerify(r io.Reader, level uint32) error {
	f, err := os.OpenFile(b.path, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return oci.ErrUnavailable.Wrap(err)
	}
	backupLevel, err := state.StreamLevel(io.TeeReader(r, f))
	if err = errors.Join(err, f.Close()); err != nil {
		return err
	}
	// A level 1 backup lacks the indexes that level 2 requires. Later levels only add records, so
	// they accept older backups.
	if backupLevel > level || (backupLevel < state.LevelHealing && level >= state.LevelHealing) {
		return oci.ErrDenied.Because("the backup has feature level %d, but this mesh is at level %d: "+
			"restore it into a mesh of the version that made it", backupLevel, level)
	}
	return nil
}

// soleVoterPollInterval is how often becomeSoleVoter reads Raft's configuration, which announces no change.
const soleVoterPollInterval = 10 * time.Millisecond

// becomeSoleVoter has all other voters demoted, and waits for that. This node must be the leader.
func (c *Catalog) becomeSoleVoter(ctx context.Context) error {
	var requestedAt time.Time
	for ; ; backoff.Sleep(ctx, soleVoterPollInterval) {
		switch {
		case ctx.Err() != nil:
			return oci.ErrUnavailable.Because("the other voters did not become non-voters in time").Wrap(ctx.Err())
		case c.raft.State() != raft.Leader:
			return errNotLeader.WithDetail(c.leader())
		case c.isSoleVoter():
			return nil
		case time.Since(requestedAt) < c.cfg.Timing.Tick:
			continue
		}

		requestedAt = time.Now()
		for _, m := range c.state.Members() { // include non-voters, so that none is promoted as a replacement
			if m.ID != c.cfg.ID {
				c.demotions.add(m.ID, time.Now().Add(demotionTTL))
			}
		}
		backoff.Wake(c.reconcileDue)
	}
}

// replaceState makes Raft restore b as the new state, and returns its log index. It blocks proposals
// and configuration changes meanwhile.
func (c *Catalog) replaceState(b *backupFile) (uint64, error) {
	c.reconfigureMu.Lock()
	defer c.reconfigureMu.Unlock()
	c.restoring.Store(true)
	defer c.restoring.Store(false)
	for c.pendingProposals.Load() > 0 { // every proposal ends, at the latest when leadership is lost
		time.Sleep(time.Millisecond)
	}
	term := c.raft.CurrentTerm()
	if !c.isCaughtUpLeader() || !c.isSoleVoter() {
		return 0, oci.ErrUnavailable.Because("this node is no longer the leader and only voter")
	}
	if err := c.CheckRestorable(); err != nil { // check again, now that no proposal is in flight
		return 0, err
	}
	if late, err := c.state.Overdue(b.deadline); err != nil {
		return 0, oci.ErrUnavailable.Wrap(err)
	} else if late {
		return 0, oci.ErrOverdue.Because("the blobs of the backup were uploaded too long ago: restore it again")
	}
	// Use an index beyond that of every replica, so that none ignores the snapshot as old.
	at := state.Position{Term: term, Index: c.raft.LastIndex() + 1}
	size, err := c.withBackupAsSnapshot(b, at, func(r io.Reader) (int64, error) { return io.Copy(io.Discard, r) })
	if err != nil {
		return 0, oci.ErrUnavailable.Wrap(err)
	}
	_, err = c.withBackupAsSnapshot(b, at, func(r io.Reader) (int64, error) {
		meta := &raft.SnapshotMeta{Version: raft.SnapshotVersionMax, Index: at.Index, Size: size}
		// Pass no timeout: Raft would count the restore itself against it, and might then skip the
		// entry from which the leader learns its commit index. The call still returns if the node
		// loses leadership or shuts down.
		return size, c.raft.Restore(meta, &leaderOnlyReader{Reader: r, c: c, term: term}, 0)
	})
	if err != nil {
		return 0, oci.ErrUnavailable.Because("the restore was interrupted, and may take effect when the leader runs again: see its log, then run flotilla images").Wrap(err)
	}
	backoff.Wake(c.barrierDue)
	return at.Index, nil
}

// leaderOnlyReader fails once this node is no longer the leader of term. Raft reads it on the
// goroutine that also learns of new leaders, so leadership cannot change between the check and the
// restore.
type leaderOnlyReader struct {
	io.Reader
	c    *Catalog
	term uint64
}

func (a *leaderOnlyReader) Read(p []byte) (int, error) {
	if !a.c.isLeaderInTerm(a.term) {
		return 0, errNotLeader
	}
	return a.Reader.Read(p)
}

// withBackupAsSnapshot calls use with b converted to a snapshot stream for this mesh.
func (c *Catalog) withBackupAsSnapshot(b *backupFile, at state.Position, use func(io.Reader) (int64, error)) (int64, error) {
	f, err := os.Open(b.path)
	if err != nil {
		return 0, err
	}
	defer f.Close()
	var r io.Reader
	if b.takeOver != nil {
		r, err = c.state.RewriteForTakeOver(f, at, *b.takeOver)
	} else {
		r, err = c.state.Rewrite(f, at)
	}
	if err != nil {
		return 0, err
	}
	return use(r)
}
