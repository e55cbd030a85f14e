package node

// A recovery continues with the log of one node. The nodes are stopped then, so Recover cannot tell
// whether another survivor has a newer one. Each therefore records where its log ended, and the others
// compare with the first when they rejoin. Their old metadata is still on disk at that point.

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"slices"
	"time"

	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/durable"
)

// recoveriesFile lists the latest recoveries that continued with this node's log. It has several,
// because repeating a finished recovery starts another epoch.
const recoveriesFile = "recoveries.json"

const maxRecoveries = 8

// logPosition identifies an entry of the Raft log in one epoch.
type logPosition struct {
	Epoch metadata.Epoch `json:"epoch"`
	Term  uint64         `json:"term"`
	Index uint64         `json:"index"`
}

// isAfter reports whether p is newer than q, which must be of the same epoch.
func (p logPosition) isAfter(q logPosition) bool {
	return cmp.Or(cmp.Compare(p.Term, q.Term), cmp.Compare(p.Index, q.Index)) > 0
}

// loadRecoveries returns where this node's log ended in each epoch that it recovered from.
func (f *dataDir) loadRecoveries() (ends []logPosition, err error) {
	b, err := os.ReadFile(f.path(recoveriesFile))
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err == nil {
		err = json.Unmarshal(b, &ends)
	}
	if err != nil {
		return nil, fmt.Errorf("read %s: %w", f.path(recoveriesFile), err)
	}
	return ends, nil
}

// saveRecovery records that the mesh is being recovered from this node's Raft log. end is the last position
// of that log.
func (f *dataDir) saveRecovery(end logPosition) error {
	ends, _ := f.loadRecoveries() // a damaged file must not prevent a recovery
	ends = append(slices.DeleteFunc(ends, func(p logPosition) bool { return p.Epoch == end.Epoch }), end)
	b, err := json.Marshal(ends[max(0, len(ends)-maxRecoveries):])
	if err == nil {
		err = durable.WriteFile(f.path(recoveriesFile), b)
	}
	if err != nil {
		return fmt.Errorf("data folder: %w", err)
	}
	return nil
}

// checkRecoveryKeptChanges compares this node's old Raft log with the log that the mesh was recovered from,
// as reported in a member's hello. If the mesh lacks changes that this node had, it logs the loss. With
// state.MustKeepChanges, a loss is a permanent error instead, and a hello from a member that does not know
// the recovered log is an error too.
func (n *Node) checkRecoveryKeptChanges(state nodeState, hello helloResponse) error {
	own := state.LastChange
	if own.Index == 0 || hello.Epoch.Recoveries() == own.Epoch.Recoveries() { // this node gave up one recovery for another
		return nil
	}
	kept, isKnown := hello.recoveredLogEnd(own.Epoch)
	if !isKnown {
		if state.MustKeepChanges {
			return fmt.Errorf("%s cannot tell whether the recovery kept all changes that this node has: start the node that was first in --voters, or run flotilla recover here again with --accept-loss", hello.Name)
		}
		return nil
	}
	if !own.isAfter(kept) {
		return nil
	}
	loss := describeLoss(hello.Name, kept, own)
	dir := n.dataDir.path(catalogDir)
	aside := metadata.Aside(dir)
	if state.MustKeepChanges {
		return permanentError{fmt.Errorf("%s: to keep them, stop all nodes, replace %s by %s on this node, and repeat flotilla recover with %s first in --voters; to discard them, run it here again with --accept-loss",
			loss, dir, cmp.Or(aside, "the metadata that was set aside"), n.cfg.Name)}
	}
	n.log.Error("the recovered mesh lacks changes that this node had; confirmed pushes may be lost", "reason", loss, "metadata", aside)
	return nil
}

// recoveredLogEnd returns the last position of the sender's Raft log in epoch, if the mesh was recovered from
// that log.
func (h helloResponse) recoveredLogEnd(epoch metadata.Epoch) (end logPosition, isKnown bool) {
	i := slices.IndexFunc(h.Recoveries, func(p logPosition) bool { return p.Epoch == epoch })
	if i < 0 {
		return end, false
	}
	return h.Recoveries[i], true
}

func describeLoss(first string, kept, own logPosition) string {
	return fmt.Sprintf("the recovery continued with the log of %s, which ended at entry %d of term %d, but this node has changes up to entry %d of term %d",
		first, kept.Index, kept.Term, own.Index, own.Term)
}

// checkManagedRejoin checks whether a recovery kept all changes that this managed node had. No operator has
// approved the rejoin, so logs that cannot be compared count as a loss. On a loss it returns a retryable
// error if state.MustKeepChanges is set, and otherwise records a warning.
func (n *Node) checkManagedRejoin(ctx context.Context, state nodeState, hello helloResponse) error {
	own := state.LastChange
	if own.Index == 0 {
		return nil
	}
	kept, isKnown := hello.recoveredLogEnd(own.Epoch)
	for _, p := range n.members.Peers() {
		if isKnown || p.ID == n.id() || p.Cluster != state.Returning {
			continue
		}
		if other, err := n.fetchHello(ctx, p.ID); err == nil && other.Epoch == hello.Epoch {
			hello = other
			kept, isKnown = hello.recoveredLogEnd(own.Epoch)
		}
	}
	loss := "no running member can tell whether the recovery kept all changes that this node has"
	if isKnown {
		if !own.isAfter(kept) {
			return nil
		}
		loss = describeLoss(hello.Name, kept, own)
	}
	aside := metadata.Aside(n.dataDir.path(catalogDir))
	if state.MustKeepChanges {
		return fmt.Errorf("%s: they are in %s; to keep them, undo the recovery (see docs/failover.md); to discard them, delete everything but mesh.secret and blobs/ in the data folder", loss, aside)
	}
	n.log.Error("the recovered mesh may lack changes that this node had; confirmed pushes may be lost", "reason", loss, "metadata", aside)
	line := fmt.Sprintf("confirmed pushes may be lost: when %s rejoined, %s; its old metadata is in %s", n.cfg.Name, loss, aside)
	return durable.WriteFile(n.dataDir.path(lostChangesFile), []byte(line))
}

// lostChangesFile holds the warning of a managed node that rejoined a mesh which may lack its changes.
const lostChangesFile = "lost-changes"

// lostChangesTTL ends that warning, because a container may have no shell with which to delete the file.
const lostChangesTTL = 7 * 24 * time.Hour

func (f *dataDir) lostChangesWarnings() []string {
	info, err := os.Stat(f.path(lostChangesFile))
	if err != nil || time.Since(info.ModTime()) > lostChangesTTL {
		return nil
	}
	line, err := os.ReadFile(f.path(lostChangesFile))
	if err != nil {
		return []string{"confirmed pushes may be lost: " + err.Error()}
	}
	return []string{string(line)}
}
