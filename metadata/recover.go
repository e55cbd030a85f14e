package metadata

import (
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"time"

	"github.com/hashicorp/raft"
	"google.golang.org/protobuf/proto"

	"github.com/flotilla-registry/flotilla/metadata/state"
	"github.com/flotilla-registry/flotilla/metadata/wire"
	"github.com/flotilla-registry/flotilla/node/durable"
)

// After the permanent loss of most voters no leader can be elected, and only an
// operator can know that they will not return. Recovery begins a new epoch with
// what one node has on disk: all of its log counts, committed or not, and the
// node is the only voter. What the others had agreed on without it is lost.
//
// Nodes of two epochs never talk to each other, not even of two that began with
// the same one (Epoch). They refuse each other's connections; a snapshot of
// another epoch is not accepted; and metadata is not opened by a node of
// another epoch (Config.Epoch), nor after a recovery that was interrupted. So a
// member that is kept comes back without metadata (SetAside), keeps its UUID
// and its blobs, and gets the names from the recovered node.

// RecoverConfig says which node to recover, and which members to keep.
type RecoverConfig struct {
	Dir    string   // Config.Dir of a node that does not run
	ID     string   // its UUID
	Keep   []string // UUIDs of the members that stay beside it; the others are removed
	DryRun bool     // only look
	Verify bool     // a dry run reads all metadata to find damage, as a recovery does
	Log    *slog.Logger

	atStep func(step string) // tests end the process, so to speak, at a step
}

// Recovered is what a folder holds, and what Recover makes, or would make, of
// it.
type Recovered struct {
	Cluster      Cluster   // in a dry run still of the old epoch
	Index, Term  uint64    // of the last entry that the node's log held
	LogTime      time.Time // of the last command: what others agreed on later is lost
	Voters       []string  // UUIDs, as the log knew them
	Kept, Buried []Member
	Unfinished   bool // a recovery was begun here: only repeating it helps
}

// recoveringFile exists from the first change of a recovery to the last. In
// between, the node would be the only voter of the old epoch, beside other
// nodes that have more recent metadata.
const recoveringFile = "recovering"

func checkRecovered(dir string) error {
	_, err := os.Stat(filepath.Join(dir, recoveringFile))
	switch {
	case err == nil:
		return errors.New("a recovery of this node was begun and not finished: repeat it")
	case errors.Is(err, fs.ErrNotExist):
		return nil
	}
	return err
}

// Recover makes the folder of a stopped node the beginning of a new epoch with
// that node as its only voter. One that was interrupted can be repeated. The
// caller then has the node greet others as of Recovered.Cluster.Epoch.
func Recover(cfg RecoverConfig) (Recovered, error) {
	if cfg.Log == nil {
		cfg.Log = slog.New(slog.DiscardHandler)
	}
	r := &recovery{cfg: cfg, log: cfg.Log.With("part", "metadata")}
	out, err := r.run()
	if err = state.Damaged(err); errors.As(err, new(*state.Unfit)) {
		advice := "leave this node out of --voters, and add it again with an empty data folder"
		if r.state != nil { // it still knows its mesh
			advice = "name another node first in --voters, on all nodes"
		}
		err = fmt.Errorf("%w; %s; if there is no other node, restore a backup", err, advice)
	}
	if err != nil {
		return Recovered{}, fmt.Errorf("recover: %w", err)
	}
	return out, nil
}

// SetAside renames the metadata folder of a stopped node and returns its new
// name, so that the node comes back as a member without metadata of a mesh that
// was recovered without it. "" says that there was none.
func SetAside(dir string) (string, error) {
	for n := 1; ; n++ {
		to := asideName(dir, n)
		if _, err := os.Lstat(to); err == nil {
			continue
		}
		err := os.Rename(dir, to)
		if errors.Is(err, fs.ErrNotExist) {
			return "", nil
		}
		if err == nil {
			err = durable.SyncFolder(filepath.Dir(to))
		}
		if err != nil {
			return "", fmt.Errorf("set metadata aside: %w", err)
		}
		return to, nil
	}
}

// Aside returns where SetAside has last moved the metadata of dir, or "".
func Aside(dir string) string {
	last := ""
	for n := 1; ; n++ {
		name := asideName(dir, n)
		if _, err := os.Lstat(name); err != nil {
			return last
		}
		last = name
	}
}

func asideName(dir string, n int) string { return fmt.Sprintf("%s.aside-%d", filepath.Clean(dir), n) }

// recovery is the stores of a stopped node, and how far their log goes.
type recovery struct {
	cfg RecoverConfig
	log *slog.Logger

	state       *state.State
	logs        *logStore
	snaps       *snapshotStore
	failed      error // of the disk
	index, term uint64
}

func (r *recovery) run() (out Recovered, err error) {
	if err := state.Find(filepath.Join(r.cfg.Dir, "state")); err != nil {
		return out, fmt.Errorf("%s holds no metadata: %w", r.cfg.Dir, err)
	}
	defer func() { err = errors.Join(err, r.close()) }()
	if err := r.open(); err != nil {
		return out, err
	}
	if r.cfg.Verify || !r.cfg.DryRun {
		if err := r.state.Verify(); err != nil {
			return out, err
		}
	}
	if out, err = r.look(); err != nil || r.cfg.DryRun {
		return out, err
	}
	if err := r.begin(); err != nil {
		return out, err
	}
	if err := r.newEpoch(out); err != nil {
		return out, err
	}
	if err := r.voteAlone(); err != nil {
		return out, err
	}
	out.Cluster = r.state.Cluster()
	return out, r.end()
}

func (r *recovery) step(name string) {
	if r.cfg.atStep != nil {
		r.cfg.atStep(name)
	}
}

// open opens the stores; the state first, since the log would wait for another
// process that has it. For a dry run nothing may be written.
func (r *recovery) open() (err error) {
	fatal := func(err error) { r.failed = errors.Join(r.failed, err) }
	open := state.Open
	if r.cfg.DryRun {
		open = state.OpenReadOnly
	}
	if r.state, err = open(state.Config{Dir: filepath.Join(r.cfg.Dir, "state"), Log: r.log, Fatal: fatal}); err != nil {
		return err
	}
	if r.logs, err = openLog(filepath.Join(r.cfg.Dir, "raft"), newRaftLog(r.log), usualBounds(), fatal); err != nil {
		return err
	}
	dir := filepath.Join(r.cfg.Dir, "snapshots")
	if r.cfg.DryRun {
		r.snaps = &snapshotStore{dir: dir, state: r.state, log: r.log, opened: make(map[string]*sharedCheckpoint)}
		return nil
	}
	r.logs.before, r.logs.applied = r.state.Sync, r.state.Applied
	if r.snaps, err = newSnapshotStore(dir, r.state, r.log); err != nil {
		return err
	}
	return checkStores(r.state, r.logs, r.snaps)
}

func (r *recovery) close() error {
	errs := []error{r.failed}
	if r.state != nil {
		errs = append(errs, r.state.Close())
	}
	if r.logs != nil {
		errs = append(errs, r.logs.Close())
	}
	return errors.Join(errs...)
}

// begin makes the state what look saw. From here on the node cannot start
// before the recovery is done.
func (r *recovery) begin() error {
	if err := durable.WriteFile(filepath.Join(r.cfg.Dir, recoveringFile), nil); err != nil {
		return err
	}
	r.step("begun")
	err := r.eachEntry(r.state.Applied(), r.apply)
	r.step("applied")
	return err
}

func (r *recovery) apply(l *raft.Log) error {
	r.state.ApplyBatch([]state.Entry{entryOf(l)}) // the result was answered before, if it was needed
	return r.state.Failure()
}

// newEpoch appends the entry that begins it, as a leader of the last term
// would, and applies it.
func (r *recovery) newEpoch(found Recovered) error {
	op := &wire.Recover{Epoch: uint64(found.Cluster.Epoch.Next())}
	for _, m := range found.Kept {
		op.Keep = append(op.Keep, m.ID)
	}
	data, err := proto.Marshal(&wire.Command{Version: 1, Op: &wire.Command_Recover{Recover: op}})
	if err != nil {
		return err
	}
	r.index++
	l := &raft.Log{Index: r.index, Term: r.term, Type: raft.LogCommand, Data: data}
	if err := r.logs.StoreLog(l); err != nil {
		return err
	}
	r.step("appended")
	if err := r.apply(l); err != nil {
		return err
	}
	if r.state.Cluster().Epoch != Epoch(op.Epoch) {
		return errors.New("the new epoch was refused")
	}
	r.step("decided")
	return nil
}

// voteAlone makes a snapshot by which this node is the only voter, and empties
// the log: others get all from the snapshot, and so nothing of the old epoch.
func (r *recovery) voteAlone() error {
	voter := raft.Server{ID: raft.ServerID(r.cfg.ID), Address: raft.ServerAddress(r.cfg.ID)}
	conf := raft.Configuration{Servers: []raft.Server{voter}}
	if err := takeSnapshot(r.state, r.snaps, state.Position{Term: r.term, Index: r.index}, conf, r.index); err != nil {
		return err
	}
	r.step("snapshot")
	if err := emptyLog(r.logs, r.index); err != nil {
		return err
	}
	r.step("emptied")
	return nil
}

func (r *recovery) end() error {
	if err := r.close(); err != nil {
		return err
	}
	r.state, r.logs = nil, nil
	if err := os.Remove(filepath.Join(r.cfg.Dir, recoveringFile)); err != nil {
		return err
	}
	return durable.SyncFolder(r.cfg.Dir)
}
