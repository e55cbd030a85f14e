package node

// A recovery continues with the log of one node. The nodes are stopped then, so Recover cannot tell
// whether another survivor has a newer one. Each therefore records where its log ended, and the others
// compare with the first when they rejoin. Their old metadata is still on disk at that point.

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/datadir"
	"github.com/flotilla-registry/flotilla/node/internal/split"
)

// errNewerChanges stops a survivor of flotilla recover whose log is newer than that of the first node.
var errNewerChanges = errors.New("the recovered mesh lacks changes of this node")

// checkRecoveryKeptChanges compares this node's old Raft log with the log that the mesh was recovered from,
// as reported in a member's hello, and records the loss that findRecoveryLoss finds.
func (n *Node) checkRecoveryKeptChanges(ctx context.Context, state datadir.State, hello helloResponse) error {
	if state.MustKeepChanges {
		if err := n.dataDir.ApplyAcceptedLoss(); err != nil {
			return err
		}
		state = n.dataDir.CurrentState()
	}

	own := state.LastChange
	for _, p := range n.members.Peers() {
		if _, isKnown := hello.recoveredLogEnd(own.Epoch); isKnown || own.Index == 0 || p.ID == n.id() || p.Cluster != state.Returning {
			continue
		}
		if other, err := n.fetchHello(ctx, p.ID); err == nil && other.Epoch == hello.Epoch {
			hello = other
		}
	}
	loss, err := n.findRecoveryLoss(state, hello)
	if loss == nil {
		return err
	}
	n.log.Error("the recovered mesh may lack changes that this node had; confirmed pushes may be lost", "reason", loss.Cause)
	if n.mayRenewIdentity() {
		// The comparison at the start may have reported the same changes by name.
		loss.ID = split.NameLoss(own.Epoch)
	}
	return n.catalog.RecordLoss(*loss)
}

// findRecoveryLoss returns what the recovered mesh may lack of this node's changes, or nil. No operator has approved the
// rejoin of a managed node, so there, logs that cannot be compared count as a loss. With state.MustKeepChanges, it
// returns an error in place of a loss, which ends a node that is not managed.
func (n *Node) findRecoveryLoss(state datadir.State, hello helloResponse) (*metadata.Loss, error) {
	own := state.LastChange
	hasChangedRecovery := !n.cfg.Managed && hello.Epoch.Recoveries() == own.Epoch.Recoveries() // it gave up one for another
	kept, isKnown := hello.recoveredLogEnd(own.Epoch)
	if own.Index == 0 || hasChangedRecovery || (isKnown && !own.IsAfter(kept)) {
		return nil, nil
	}
	cause := "no running member can tell whether the recovery kept all changes that this node has"
	if isKnown {
		cause = describeLoss(hello.Name, kept, own)
	}
	dir := n.dataDir.Path(datadir.CatalogDir)
	aside := cmp.Or(metadata.Aside(dir), "the metadata that was set aside")
	switch {
	case state.MustKeepChanges && n.cfg.Managed:
		return nil, fmt.Errorf("%s: they are in %s, and flotilla recover --rejoin on this node lists them; "+
			"to keep them, repeat them in the recovered mesh, or undo the recovery (see docs/guides/operate/failover.md); "+
			"to discard them, run flotilla recover --rejoin --accept-loss --yes on this node, which may keep running", cause, aside)
	case state.MustKeepChanges && !isKnown:
		return nil, fmt.Errorf("%s cannot tell whether the recovery kept all changes that this node has: start the node that was first in --voters, or run flotilla recover here again with --accept-loss", hello.Name)
	case state.MustKeepChanges:
		return nil, permanentError{fmt.Errorf("%w: %s: to keep them, stop all nodes, replace %s by %s on this node, and repeat flotilla recover with %s first in --voters; to discard them, run it here again with --accept-loss",
			errNewerChanges, cause, dir, aside, n.cfg.Name)}
	case !isKnown && !n.cfg.Managed:
		return nil, nil
	}
	cause = strings.Replace(cause, "this node", n.cfg.Name, 1) // all members show it
	return &metadata.Loss{From: kept.Time(), To: own.Time(), Cause: fmt.Sprintf("%s; the old metadata of %s is in %s", cause, n.cfg.Name, aside)}, nil
}

// recoveredLogEnd returns the last position of the sender's Raft log in epoch, if the mesh was recovered from
// that log.
func (h helloResponse) recoveredLogEnd(epoch metadata.Epoch) (end datadir.LogPosition, isKnown bool) {
	i := slices.IndexFunc(h.Recoveries, func(p datadir.LogPosition) bool { return p.Epoch == epoch })
	if i < 0 {
		return end, false
	}
	return h.Recoveries[i], true
}

func describeLoss(first string, kept, own datadir.LogPosition) string {
	return fmt.Sprintf("the recovery continued with the log of %s, which ended at entry %d of term %d, but this node has changes up to entry %d of term %d",
		first, kept.Index, kept.Term, own.Index, own.Term)
}

// importLostChanges moves the warning that an earlier release has stored after a rejoin into the record of losses.
func (n *Node) importLostChanges() error {
	warning, at := n.dataDir.ReadLostChanges()
	if warning == "" {
		return nil
	}
	if err := n.catalog.RecordLoss(metadata.Loss{At: at, To: at, Cause: strings.TrimPrefix(warning, "confirmed pushes may be lost: ")}); err != nil {
		return err
	}
	return n.dataDir.DeleteLostChanges()
}

// holdBlobsOfLostMesh records a loss if this node brings blobs into a mesh that has no images. They are older than the
// grace of the collection, and their tags may be about to return from a backup.
func (n *Node) holdBlobsOfLostMesh(ctx context.Context) error {
	hasBlobs := false
	err := n.disk.WalkDigests(ctx, "", func(digest.Digest) bool {
		hasBlobs = true
		return false
	})
	if err != nil || !hasBlobs {
		return err
	}
	return n.recordBroughtBlobs()
}

// holdBlobsAddedLater is holdBlobsOfLostMesh for blobs that were copied into the data directory after the node's first
// start. It tells them from the garbage of deleted repositories by their last use, which is before the node existed.
func (n *Node) holdBlobsAddedLater(ctx context.Context) error {
	age, err := n.dataDir.IdentityAge()
	if err != nil || age < 0 { // after the clock was set back, new blobs look older than the node
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, joinTimeout)
	defer cancel()
	if n.dataDir.CurrentState().HasHeldBlobs || n.catalog.IsReadOnly() || !n.hasNoRepositories(ctx) {
		return nil
	}
	hasOlderBlobs := false
	err = n.disk.Walk(ctx, "", func(_ digest.Digest, _ int64, used time.Time) bool {
		hasOlderBlobs = time.Since(used) > age+fileTimeMargin
		return !hasOlderBlobs
	})
	if err != nil || !hasOlderBlobs {
		return err
	}
	if err := n.catalog.Sync(ctx); err != nil || !n.hasNoRepositories(ctx) { // the first read may have been stale
		return err
	}
	return n.recordBroughtBlobs()
}

// fileTimeMargin allows for the coarse clocks of file systems.
const fileTimeMargin = 2 * time.Second

func (n *Node) recordBroughtBlobs() error {
	err := n.catalog.RecordLoss(metadata.Loss{
		ID: "blobs." + n.id(), To: time.Now(), EndsWithList: n.cfg.EdgeOf != "",
		Cause: n.cfg.Name + " brought blobs into a new mesh, which lacks their tags until flotilla restore or a push brings them back",
	})
	if err != nil {
		return err
	}
	return n.dataDir.SaveHeldBlobs()
}
