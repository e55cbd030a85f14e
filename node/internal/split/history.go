package split

import (
	"cmp"
	"context"
	"fmt"
	"net/http"
	"slices"

	"github.com/flotilla-registry/flotilla/internal/peer"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/datadir"
	"github.com/flotilla-registry/flotilla/node/internal/failover"
)

// Path is the peer route at which two nodes exchange their histories.
const Path = "/node/history"

// Caller sends a request to the node at addr, whatever its epoch.
type Caller interface {
	Call(ctx context.Context, addr string, req peer.Request, out any) error
}

// history describes a node's epoch, and the recoveries before it, to a node of another epoch.
type history struct {
	Name  string         `json:"name"`
	Mesh  string         `json:"mesh"`
	Epoch metadata.Epoch `json:"epoch"`
	// Ends says where the logs ended with which earlier epochs were continued, oldest first.
	Ends   []failover.LogPosition `json:"ends,omitempty"`
	Origin *failover.Origin       `json:"origin,omitempty"`
	// Changes are those that the receiver lacks. They are nil until the sender has the receiver's history.
	Changes *metadata.Changes `json:"changes,omitempty"`
	// HasRemovedReceiver says that the sender's mesh has removed the receiver, which therefore cannot fence it. It is set
	// together with Changes.
	HasRemovedReceiver bool `json:"removedReceiver,omitempty"`
}

// readHistory returns the history of the node name, without changes.
func readHistory(dir *datadir.Dir, name string) history {
	state := dir.CurrentState()
	h := history{Name: name, Mesh: state.Cluster, Epoch: state.Epoch, Origin: dir.LoadOrigin()}

	// A record of this node's own epoch, or of a later one, is from a recovery that it has given up.
	ends, _ := dir.LoadRecoveries() // without them, the logs cannot be compared
	h.Ends = slices.DeleteFunc(ends, func(end failover.LogPosition) bool { return end.Epoch.Recoveries() >= h.Epoch.Recoveries() })
	if h.Origin != nil {
		h.Ends = append(h.Ends, h.Origin.From)
	}
	return h
}

// addEnd adds the end of an earlier epoch, for a node that has no record of that recovery.
func (h *history) addEnd(end failover.LogPosition) {
	if _, isKnown := h.findEnd(end.Epoch); isKnown {
		return
	}
	h.Ends = append(h.Ends, end)
	slices.SortStableFunc(h.Ends, func(a, b failover.LogPosition) int {
		return cmp.Compare(a.Epoch.Recoveries(), b.Epoch.Recoveries())
	})
}

// exchange sends own to the node id, and returns that node's history.
func exchange(ctx context.Context, caller Caller, id, addr string, own history) (theirs history, err error) {
	err = caller.Call(ctx, addr, peer.Request{Method: http.MethodPost, Node: id, Path: Path, JSON: own, Join: true}, &theirs)
	return theirs, err
}

// isOtherEpoch reports whether other is a member of the same mesh, but not of the same epoch.
func (h history) isOtherEpoch(other history) bool {
	return h.Mesh != "" && h.Mesh == other.Mesh && h.Epoch != other.Epoch
}

// findEnd returns the end of the log with which h has continued epoch.
func (h history) findEnd(epoch metadata.Epoch) (end failover.LogPosition, isKnown bool) {
	for _, end := range slices.Backward(h.Ends) {
		if end.Epoch == epoch {
			return end, true
		}
	}
	return end, false
}

// findFork returns the position in h's log after which other has none of its entries.
func (h history) findFork(other history) (fork metadata.Fork, isKnown bool) {
	if end, isKnown := other.findEnd(h.Epoch); isKnown {
		return end.Fork(), true
	}

	// An epoch with more recoveries may have continued h's at an unknown point.
	if len(h.Ends) == 0 || other.Epoch.Recoveries() > h.Epoch.Recoveries() {
		return fork, false
	}

	// The entry after the old log begins the epoch.
	fork = h.Ends[len(h.Ends)-1].Fork()
	fork.Index++
	return fork, true
}

// fences reports whether the node of h stops that of other when they meet. If neither does, both sides keep running.
func (h history) fences(other history) bool {
	return h.Epoch.Recoveries() > other.Epoch.Recoveries() && !other.HasRemovedReceiver
}

// findLoss returns what h must report of other's changes, or nil.
func (h history) findLoss(other history) *metadata.Loss {
	if !h.isOtherEpoch(other) || other.Changes == nil {
		return nil
	}

	changes := datadir.CountChanges(*other.Changes)
	loss := &metadata.Loss{ID: NameLoss(other.Epoch), NodeName: other.Name, To: other.Changes.Last, Changes: other.Changes.Names}
	switch {
	case h.fences(other) && other.Changes.IsEmpty():
		return nil
	case h.fences(other):
		end, _ := h.findEnd(other.Epoch)
		loss.From = end.Time()
		loss.Cause = fmt.Sprintf("%s, which the recovery left out, has %s that this mesh lacks", other.Name, changes)
	case other.fences(h):
		// This node reports its changes once it is fenced, unless the other is only a recovered clone.
		return nil
	default:
		loss.IsRival = true
		loss.RivalEpoch = other.Epoch
		loss.Cause = fmt.Sprintf("the registry is split in two: %s runs in epoch %s, and has %s that this mesh lacks; "+
			"keep one side, as \"A split registry\" in docs/guides/operate/failover.md describes", other.Name, other.Epoch, changes)
	}
	return loss
}

// NameLoss returns the metadata.Loss.ID for the changes that were left in epoch.
func NameLoss(epoch metadata.Epoch) string { return "split." + epoch.String() }
