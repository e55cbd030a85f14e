package node

import (
	"cmp"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"slices"

	"github.com/flotilla-registry/flotilla/mesh"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/datadir"
)

// Rejoining holds the options of Rejoin.
type Rejoining struct {
	Data       string // data directory of the stopped node
	Yes        bool   // false is a dry run
	AcceptLoss bool   // the node may have changes that the recovered mesh lacks
	Log        *slog.Logger
}

// Rejoined describes what Rejoin did, or would do in a dry run.
type Rejoined struct {
	Mesh  string
	Epoch metadata.Epoch // the one that the node gives up
	// Lost has the changes that the recovered mesh lacks. If IsCompared is false, that mesh has not been asked.
	Lost       metadata.Changes
	IsCompared bool
	Aside      string // directory of the metadata that was set aside
}

// ErrLossNotAccepted is the error of Rejoin for a node that may have newer changes.
var ErrLossNotAccepted = errors.New("this node may have changes that the recovered mesh lacks: repeat them there, and add --accept-loss")

// Rejoin sets the metadata of a stopped node aside, so that its next start joins the mesh that was recovered without it.
// The node keeps its blobs, and finds the mesh through the nodes that it knew. Rejoin is safe to repeat.
func Rejoin(r Rejoining) (Rejoined, error) {
	if _, err := os.Stat(r.Data); err != nil {
		return Rejoined{}, fmt.Errorf("data folder: %w", err)
	}
	if !datadir.IsUsed(r.Data) {
		return Rejoined{}, fmt.Errorf("no node has run in %s: name its data directory with --data", r.Data)
	}
	f, err := datadir.Open(r.Data)
	if err != nil {
		return Rejoined{}, err
	}
	defer f.Close()

	state := f.CurrentState()
	out := Rejoined{Mesh: state.MeshID(), Epoch: cmp.Or(state.Epoch, state.After)}
	if out.Mesh == "" || !slices.ContainsFunc(readKnownPeers(r.Data), func(p mesh.Peer) bool { return p.ID != state.ID }) {
		return out, errors.New("this node knows no other node that it could rejoin")
	}

	next := datadir.State{MayRenewIdentity: true}
	out.Lost, out.IsCompared, next.LastChange = findChangesToGiveUp(f, r.Log)
	if !out.Lost.IsEmpty() && !r.AcceptLoss {
		return out, ErrLossNotAccepted
	}
	if !r.Yes {
		return out, nil
	}

	out.Aside, err = f.PrepareRejoin(metadata.Cluster{ID: out.Mesh, Epoch: out.Epoch}, next)
	out.Aside = cmp.Or(out.Aside, metadata.Aside(f.Path(datadir.CatalogDir)))
	return out, err
}

// findChangesToGiveUp returns what Rejoin would discard. unreported is the node's last change, unless the recovered mesh
// knows of all that it lacks. The node then compares it when it joins.
func findChangesToGiveUp(f *datadir.Dir, log *slog.Logger) (lost metadata.Changes, isCompared bool, unreported datadir.LogPosition) {
	if state := f.CurrentState(); state.Cluster == "" {
		return metadata.Changes{IsIncomplete: state.MustKeepChanges}, false, state.LastChange
	}

	// After a recovery of its own side, all changes since then are lost.
	var since *metadata.Position
	if origin := f.LoadOrigin(); origin != nil && !f.IsFenced() {
		since = &metadata.Position{Term: origin.From.Term, Index: origin.From.Index + 1}
	}
	found, err := f.InspectMetadata(since, log)
	if err != nil {
		return metadata.Changes{IsIncomplete: true}, false, unreported
	}
	if c := f.LoadComparison(found); c != nil {
		return c.Ahead, true, unreported
	}

	found.Changes.IsIncomplete = true
	return found.Changes, false, datadir.FindLastChange(found)
}
