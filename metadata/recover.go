package metadata

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"math"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"github.com/hashicorp/raft"
	"google.golang.org/protobuf/proto"

	"github.com/flotilla-registry/flotilla/internal/durable"
	"github.com/flotilla-registry/flotilla/metadata/internal/raftnet"
	"github.com/flotilla-registry/flotilla/metadata/internal/raftstore"
	"github.com/flotilla-registry/flotilla/metadata/internal/repair"
	"github.com/flotilla-registry/flotilla/metadata/state"
	"github.com/flotilla-registry/flotilla/metadata/wire"
)

// After the permanent loss of most voters no leader can be elected, and only an operator can know
// that they will not return. Recovery starts a new epoch from one node's disk. Its whole log is
// applied, committed or not, and it becomes the only voter. Whatever the others committed without it
// is lost.
//
// Nodes of different epochs never communicate, even if both were recovered from the same epoch (see
// Epoch). They reject each other's connections and snapshots. Open rejects metadata of another epoch
// (Config.Epoch) and of an interrupted recovery. A member that stays therefore discards its metadata
// (SetAside), keeps its UUID and blobs, and gets the metadata from the recovered node.

// RecoverConfig says which node to recover, and which members to keep.
type RecoverConfig struct {
	Dir    string   // Config.Dir of a stopped node
	ID     string   // UUID of that node
	Keep   []string // UUIDs of the other members to keep; the rest are removed
	DryRun bool     // report what would happen, without writing
	Verify bool     // check all metadata for corruption in a dry run too
	Loss   *Loss    // what the metadata is known to lack, or nil; recorded unless DryRun is set
	After  Epoch    // an epoch that the new one must follow, besides that of the metadata; may be 0
	Log    *slog.Logger

	// Since, unless nil, asks for Recovered.Changes.
	Since *Fork
	// Audit, unless nil, enters the audit trail together with the new epoch.
	Audit *AuditEntry

	onStep func(step string) // test hook that simulates a crash at a step
}

// Recovered describes the metadata that Recover found, and the result of the recovery or dry run.
type Recovered struct {
	Cluster      Cluster   // has the old epoch in a dry run
	Index, Term  uint64    // position of the last entry in the node's log
	LogTime      time.Time // time of the last command; later commits by other nodes are lost
	Voters       []string  // UUIDs of the voters before the recovery
	Kept, Buried []Member
	LastCommand  state.Position // position of the last command; the entries after it are Raft's own
	Unfinished   bool           // an earlier recovery was interrupted and must be repeated

	// LogDamage, unless "", says why the log cannot be used. The other fields then describe the database and the entries
	// that continue it, and a recovery records a loss.
	LogDamage string

	// Changes are those in the log that are newer than RecoverConfig.Since.
	Changes Changes
	// HasRival says that the node has lately met a running side of a split, which it could join.
	HasRival   bool
	RivalEpoch Epoch // of that side; 0 if it is unknown
}

// recoveringFile is a marker file that exists while a recovery modifies the directory. It keeps a
// half-recovered node from starting: that node could be the only voter of the old epoch, alongside
// nodes with newer metadata. It holds the index at which the recovery will take its snapshot.
const recoveringFile = "recovering"

func checkNoPendingRecovery(dir string) error {
	path := filepath.Join(dir, recoveringFile)
	_, err := durable.StatWithCopy(path)
	switch {
	case err == nil && isFileMissing(path) && hasRecoverySnapshot(dir): // an earlier release has finished it, and left the copy
		return nil
	case err == nil:
		return errors.New("a recovery of this node was begun and not finished: repeat it")
	case errors.Is(err, fs.ErrNotExist):
		return nil
	}
	return err
}

// hasRecoverySnapshot reports whether the snapshots have reached the index in the copy of recoveringFile.
func hasRecoverySnapshot(dir string) bool {
	text, _, readErr := durable.ReadWithCopy(filepath.Join(dir, recoveringFile), func([]byte) bool { return false })
	index, parseErr := strconv.ParseUint(string(text), 10, 64)
	metas, listErr := raftstore.ViewSnapshots(filepath.Join(dir, "snapshots"), nil, slog.New(slog.DiscardHandler)).ListMeta()
	return errors.Join(readErr, parseErr, listErr) == nil && len(metas) > 0 && metas[0].Index >= index
}

func isFileMissing(path string) bool {
	_, err := os.Lstat(path)
	return errors.Is(err, fs.ErrNotExist)
}

// Recover starts a new epoch in the directory of a stopped node, with that node as the only voter.
// An interrupted recovery can be repeated. The caller must then make the node present
// Recovered.Cluster.Epoch to its peers.
func Recover(cfg RecoverConfig) (Recovered, error) {
	if cfg.Log == nil {
		cfg.Log = slog.New(slog.DiscardHandler)
	}
	r := &recovery{cfg: cfg, log: cfg.Log.With("part", "metadata")}
	out, err := r.run()
	if err = state.Damaged(err); errors.As(err, new(*state.Unfit)) {
		advice := "leave this node out of --voters, and add it again with an empty data folder"
		if r.state != nil || r.knowsMembers {
			advice = "name another node first in --voters, on all nodes"
		}
		err = fmt.Errorf("%w; %s; if there is no other node, start this one, which repairs what it can, or restore a backup", err, advice)
	}
	if err != nil {
		return Recovered{}, fmt.Errorf("recover: %w", err)
	}
	return out, nil
}

// LastLogEntry returns the position at which the log of a running node ends. A recovery should
// continue with the node on which it is highest.
func (c *Catalog) LastLogEntry(ctx context.Context) (term, index uint64, err error) {
	_, leave, err := c.tasks.enter(ctx)
	if err != nil {
		return 0, 0, err
	}
	defer leave()
	end, err := c.lastLogPosition()
	return end.Term, end.Index, wrapReadError("the end of the log", err)
}

// SetAside renames the metadata directory of a stopped node, so that it can rejoin a recovered mesh
// as a member without metadata. It returns the new path, or "" if there was no directory.
func SetAside(dir string) (string, error) {
	n, err := lastSetAsideDirNumber(dir)
	to := asideName(dir, n+1)
	if err == nil {
		err = os.Rename(dir, to)
	}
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

// Aside returns the path to which SetAside last moved dir, or "".
func Aside(dir string) string {
	if n, err := lastSetAsideDirNumber(dir); err == nil && n > 0 {
		return asideName(dir, n)
	}
	return ""
}

// lastSetAsideDirNumber returns the highest number among the copies of dir that were set aside, or 0.
// Lower numbers may be missing, because operators delete copies and move them back.
func lastSetAsideDirNumber(dir string) (last int, _ error) {
	dir = filepath.Clean(dir)
	entries, err := os.ReadDir(filepath.Dir(dir))
	for _, e := range entries {
		suffix, isAside := strings.CutPrefix(e.Name(), filepath.Base(dir)+asideInfix)
		if n, err := strconv.Atoi(suffix); isAside && err == nil {
			last = max(last, n)
		}
	}
	return last, err
}

const asideInfix = ".aside-"

func asideName(dir string, n int) string { return filepath.Clean(dir) + asideInfix + strconv.Itoa(n) }

// recovery holds the open stores of a stopped node, and the position of its last log entry.
type recovery struct {
	cfg RecoverConfig
	log *slog.Logger

	state       *state.State
	logs        *raftstore.Log
	snaps       *raftstore.Snapshots
	diskErr     error // fatal errors reported by the stores
	index, term uint64

	knowsMembers bool             // the members can be read, even if the stores are damaged
	damagedLog   *repair.Findings // nil unless the database is whole, and the log cannot be used
}

func (r *recovery) run() (out Recovered, err error) {
	if err := state.Find(filepath.Join(r.cfg.Dir, "state")); err != nil {
		return out, fmt.Errorf("%s holds no metadata: %w", r.cfg.Dir, err)
	}
	defer func() { err = errors.Join(err, r.close()) }()
	if err := r.examineStores(); err != nil {
		return out, err
	}
	if err := r.openStores(); err != nil {
		return out, err
	}
	if out, err = r.preview(); err != nil || r.cfg.DryRun {
		return out, err
	}
	if r.cfg.Loss != nil {
		if err := repair.RecordLoss(r.cfg.Dir, *r.cfg.Loss, time.Now()); err != nil {
			return out, err
		}
	}
	if r.damagedLog != nil {
		if err := r.replaceDamagedLog(); err != nil {
			return out, err
		}
	}
	if err := r.markAndReplayLog(); err != nil {
		return out, err
	}
	if err := r.appendNewEpoch(out); err != nil {
		return out, err
	}
	if err := r.snapshotAsSoleVoter(); err != nil {
		return out, err
	}
	out.Cluster = r.state.Cluster()
	return out, r.finish()
}

func (r *recovery) reachStep(name string) {
	r.log.Debug("the recovery has reached a step", "step", name)
	if r.cfg.onStep != nil {
		r.cfg.onStep(name)
	}
}

// examineStores returns state.Unfit unless the state is whole, or a dry run does not verify it. Outside a dry run, it
// replaces damaged snapshots and applied entries.
func (r *recovery) examineStores() error {
	found, err := repair.Examine(repair.Config{
		Dir: r.cfg.Dir, ID: r.cfg.ID, Limits: defaultLimits().forLog(), Fatal: r.recordDiskError, Now: time.Now(), Log: r.log,
	})
	if err != nil {
		return err
	}
	r.knowsMembers = found.Known != nil
	isLogWhole := found.Action == repair.Keep || (found.Action == repair.Mend && !found.IsStateDamaged())
	switch {
	case found.IsUnreadable() && !found.IsLongUnreadable():
		return fmt.Errorf("%w; the files may be whole: check the disk, start the node once, and repeat this command after a minute", found.Problem())
	case !isLogWhole && found.HasWholeState():
		r.damagedLog = found
		return nil
	case !isLogWhole && (r.cfg.Verify || !r.cfg.DryRun):
		return &state.Unfit{Err: found.Problem()}
	case r.cfg.DryRun:
		return nil
	}
	return found.Repair()
}

// replaceDamagedLog continues from the database, and opens the new stores. The node is their only voter, so it
// is barred from starting first.
func (r *recovery) replaceDamagedLog() error {
	found := r.damagedLog
	r.damagedLog = nil
	err := r.close()
	r.state = nil
	r.logs = nil
	if err == nil {
		err = durable.WriteWithCopy(filepath.Join(r.cfg.Dir, recoveringFile), strconv.AppendUint(nil, math.MaxUint64, 10))
	}
	if err == nil {
		err = found.ContinueFromState()
	}
	if err == nil {
		r.reachStep("rebuilt")
		err = r.openStores()
	}
	if err == nil {
		_, err = r.preview() // finds the new end of the log
	}
	return err
}

func (r *recovery) recordDiskError(err error) { r.diskErr = errors.Join(r.diskErr, err) }

// openStores opens the state, log and snapshots; a dry run must not write to them. The state comes
// first because it fails if another process is using it, whereas the log would block.
func (r *recovery) openStores() (err error) {
	fatal := r.recordDiskError
	open := state.Open
	openLog := raftstore.OpenLog
	isReadOnly := r.cfg.DryRun || r.damagedLog != nil
	if isReadOnly {
		open = state.OpenReadOnly
		openLog = raftstore.OpenReadOnlyLog
	}
	if r.state, err = open(state.Config{Dir: filepath.Join(r.cfg.Dir, "state"), Log: r.log, Fatal: fatal}); err != nil {
		return err
	}
	if r.damagedLog != nil {
		r.logs, err = r.damagedLog.OpenSalvagedLog()
	} else {
		r.logs, err = openLog(filepath.Join(r.cfg.Dir, "raft"), raftnet.NewLogger(r.log), defaultLimits().forLog(), fatal)
	}
	if err != nil {
		return err
	}
	dir := filepath.Join(r.cfg.Dir, "snapshots")
	if isReadOnly {
		r.snaps = raftstore.ViewSnapshots(dir, r.state, r.log)
		return nil
	}
	r.logs.SyncState, r.logs.Applied = r.state.Sync, r.state.Applied
	if r.snaps, err = raftstore.OpenSnapshots(dir, r.state, r.log); err != nil {
		return err
	}
	return raftstore.Resume(r.state, r.logs, r.snaps)
}

func (r *recovery) close() error {
	errs := []error{r.diskErr}
	if r.state != nil {
		errs = append(errs, r.state.Close())
	}
	if r.logs != nil {
		errs = append(errs, r.logs.Close())
	}
	return errors.Join(errs...)
}

// markAndReplayLog creates recoveringFile and applies the rest of the log. From here on, the node
// cannot start until the recovery finishes.
func (r *recovery) markAndReplayLog() error {
	if err := durable.WriteWithCopy(filepath.Join(r.cfg.Dir, recoveringFile), strconv.AppendUint(nil, r.index+1, 10)); err != nil {
		return err
	}
	r.reachStep("begun")
	err := r.forEachEntryAfter(r.state.Applied(), r.applyEntry)
	r.reachStep("applied")
	return err
}

func (r *recovery) applyEntry(l *raft.Log) error {
	r.state.ApplyBatch([]state.Entry{raftstore.ToStateEntry(l)}) // no client is waiting for the result
	return r.state.Failure()
}

// appendNewEpoch appends and applies the entry that starts the new epoch, as a leader of the last
// term would.
func (r *recovery) appendNewEpoch(found Recovered) error {
	latest := max(found.Cluster.Epoch, r.cfg.After)
	op := &wire.Recover{Epoch: uint64(latest.Next())}
	for _, m := range found.Kept {
		op.Keep = append(op.Keep, m.ID)
	}
	cmd := &wire.Command{Version: 1, Op: &wire.Command_Recover{Recover: op}}
	if r.cfg.Audit != nil {
		cmd.Audit = toWireAuditEntry(*r.cfg.Audit)

		// The entry gets the log time, which never goes back. So a clock that has leapt is left to checkClockLeap.
		if now := time.Now(); now.Sub(found.LogTime) <= maxClockLeap {
			cmd.Now = now.UnixNano()
		}
	}
	data, err := proto.Marshal(cmd)
	if err != nil {
		return err
	}
	r.index++
	l := &raft.Log{Index: r.index, Term: r.term, Type: raft.LogCommand, Data: data}
	if err := r.logs.StoreLog(l); err != nil {
		return err
	}
	r.reachStep("appended")
	if err := r.applyEntry(l); err != nil {
		return err
	}
	if r.state.Cluster().Epoch != Epoch(op.Epoch) {
		return errors.New("the new epoch was refused")
	}
	r.reachStep("decided")
	return nil
}

// snapshotAsSoleVoter writes a snapshot in which this node is the only voter, and empties the log.
// Other members then receive the snapshot, and no entries of the old epoch.
func (r *recovery) snapshotAsSoleVoter() error {
	voter := raft.Server{ID: raft.ServerID(r.cfg.ID), Address: raft.ServerAddress(r.cfg.ID)}
	conf := raft.Configuration{Servers: []raft.Server{voter}}
	if err := raftstore.TakeSnapshot(r.state, r.snaps, state.Position{Term: r.term, Index: r.index}, conf, r.index); err != nil {
		return err
	}
	r.reachStep("snapshot")
	if err := raftstore.DeleteAllLogEntries(r.logs, r.index); err != nil {
		return err
	}
	r.reachStep("emptied")
	return r.logs.RenewMark(r.term, r.cfg.ID)
}

// finish closes the stores and deletes recoveringFile.
func (r *recovery) finish() error {
	if err := r.close(); err != nil {
		return err
	}
	r.state = nil
	r.logs = nil
	if err := removeResyncMarker(r.cfg.Dir); err != nil { // its limits belong to the old epoch
		return err
	}
	return durable.RemoveWithCopy(filepath.Join(r.cfg.Dir, recoveringFile))
}
