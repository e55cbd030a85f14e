package datadir

import (
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"strings"

	"github.com/flotilla-registry/flotilla/internal/durable"
	"github.com/flotilla-registry/flotilla/mesh"
	"github.com/flotilla-registry/flotilla/metadata"
)

// FenceFile exists in the data directory of a node that has met a member of a later epoch, and holds
// that epoch. It keeps the node from starting: the nodes that a recovery left out may still form a
// quorum, and would confirm pushes whenever they cannot reach the recovered mesh.
const FenceFile = "fenced"

// ErrFenced marks the error of a node whose fence is on disk.
var ErrFenced = errors.New("this mesh was recovered without this node")

// ErrRejoinNeeded is the ErrFenced of a node that has compared its log or cannot read it, so that a restart does not help.
var ErrRejoinNeeded = fmt.Errorf("%w", ErrFenced)

// fencedError says that the mesh was recovered without this node, what each side lacks, and what to do.
func (f *Dir) fencedError(epoch string) error {
	const rejoin = "flotilla recover --rejoin"
	verdict := ErrFenced
	lacks := "its changes could not be compared with those of the recovered mesh, which the next start tries again"
	advice := "to give up any newer changes, run " + rejoin + " --accept-loss --yes"
	if c := f.readComparison(); c != nil && c.Own.Epoch == f.CurrentState().Epoch {
		verdict = ErrRejoinNeeded
		c.Behind.Revocations = 0 // those are in force
		lacks = fmt.Sprintf("the recovered mesh lacks %s of this node, and this node lacks %s of that mesh", nameChanges(c.Ahead), nameChanges(c.Behind))
		advice = "repeat this node's changes there, which flotilla recover --rejoin lists in full, and run " + rejoin + " --accept-loss --yes"
		if c.Ahead.IsEmpty() {
			advice = "run " + rejoin + " --yes"
		}
	}

	return fmt.Errorf("%w, and is of epoch %s now: %s; %s, which keeps the blobs; "+
		"if the recovery was a mistake, stop the recovered nodes permanently and delete %s", verdict, epoch, lacks, advice, f.Path(FenceFile))
}

// IsFenced reports whether the node has met a member of a later epoch.
func (f *Dir) IsFenced() bool { return errors.Is(f.checkNotFenced(), ErrFenced) }

// Fence records that the mesh has reached epoch without this node, and returns the error with which
// the node must stop.
func (f *Dir) Fence(epoch metadata.Epoch) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	if err := f.checkNotFenced(); err != nil {
		return err
	}

	// An operator may have deleted an earlier fence, and the log has grown since.
	_ = os.Remove(f.Path(comparisonFile))
	verdict := f.fencedError(epoch.String())
	if err := durable.WriteWithCopy(f.Path(FenceFile), []byte(epoch.String()+"\n")); err != nil {
		return fmt.Errorf("%s; do not restart the node as it is, because this could not be recorded: %w", verdict.Error(), err)
	}
	return verdict
}

// checkNotFenced returns an error if the node is fenced, or if that is unknown.
func (f *Dir) checkNotFenced() error {
	epoch, _, err := f.readFile(FenceFile)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return nil
	case err != nil:
		return fmt.Errorf("data folder: %w", err)
	}
	return f.fencedError(mesh.OneLine(strings.TrimSpace(string(epoch))))
}

// noteDeletedFence warns if only the copy of FenceFile is left. The copy cannot keep the node from starting, because
// deleting the file is how an operator undoes a mistaken recovery.
func (f *Dir) noteDeletedFence(log *slog.Logger) {
	saved, isFromCopy, _ := durable.ReadWithCopy(f.Path(FenceFile), isWholeLines)
	epoch := strings.TrimSpace(string(saved))
	state := f.CurrentState()
	hasLeftOldEpoch := state.Cluster == "" || state.Epoch.String() == epoch // an earlier release then leaves the copy
	if isFromCopy && !hasLeftOldEpoch && f.checkNotFenced() == nil {
		f.deletedFence = epoch
		log.Warn("the mesh was recovered without this node, but its fence is gone: stop it, unless you are undoing that recovery", "epoch", epoch)
	}
}

// Unfence lets the node start again. Call it only once node.json no longer names the old epoch as
// the node's own.
func (f *Dir) Unfence() error {
	if err := durable.RemoveWithCopy(f.Path(FenceFile)); err != nil {
		return fmt.Errorf("data folder: %w", err)
	}
	return nil
}
