package reconcile

import (
	"context"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/mesh/internal/peers"
	"github.com/flotilla-registry/flotilla/mesh/ring"
)

// Whether a member is full depends on the blob: a disk with 3 MiB left takes a config, but no layer. So each answer
// about holdings carries the member's room, and the requester compares that with the blobs that the member lacks.

// minAmpleRoom is the room, in bytes, from which a node is taken to fit every blob until it has refused one. That
// saves the others a lookup of each size while a new node fills.
const minAmpleRoom = 16 << 30

// measureRoom returns the size of the largest blob that this node would store. After a refused download it no longer
// counts on eviction, nor on free space that a quota may withhold.
func (rc *Reconciler) measureRoom() int64 {
	if refused, hasRefused := rc.findSmallestRefusal(); hasRefused {
		return min(rc.estimateRoom(0), refused-1)
	}
	if room := rc.estimateRoom(rc.evictableBytes.Load()); room < minAmpleRoom {
		return room
	}
	return peers.AmpleRoom
}

// estimateRoom returns the bytes that this node could store after evicting so many.
func (rc *Reconciler) estimateRoom(evictable int64) int64 {
	room, err := rc.local.Room()
	if err != nil || !rc.local.Fits(-1) {
		return peers.NoRoom
	}
	return room + max(evictable, 0)
}

// FetchCopyStates asks a member, which may be this node, about its copies of at most peers.MaxHoldingsDigests blobs.
// membership is as for peers.Client.RequestHoldingsAndRoom.
func (rc *Reconciler) FetchCopyStates(ctx context.Context, node string, ds []digest.Digest, membership string) ([]ring.CopyState, error) {
	answer, err := rc.fetchHoldings(ctx, node, ds, membership)
	if err != nil {
		return nil, err
	}
	states := make([]ring.CopyState, len(ds))
	for i, d := range ds {
		switch {
		case answer.Held[i]:
			states[i] = ring.CopyHeld
		case answer.Room == peers.AmpleRoom:
		case answer.Room < 0 || rc.lookupSize(d) > answer.Room:
			states[i] = ring.CopyRefused
		}
	}
	return states, nil
}

func (rc *Reconciler) fetchHoldings(ctx context.Context, node string, ds []digest.Digest, membership string) (peers.Holdings, error) {
	if node == rc.self.ID {
		own := peers.Holdings{Room: rc.measureRoom()}
		for _, d := range ds {
			own.Held = append(own.Held, rc.local.Has(d))
		}
		return own, ctx.Err()
	}
	answer, err := rc.peers.RequestHoldingsAndRoom(ctx, node, ds, membership)
	if err != nil {
		return answer, err
	}
	if answer.Room == peers.AmpleRoom {
		rc.memberRooms.Delete(node)
	} else {
		rc.memberRooms.Store(node, answer.Room)
	}
	return answer, err
}

// lookupSize returns the size of d according to the local copy or the metadata, or 0 if neither knows it.
func (rc *Reconciler) lookupSize(d digest.Digest) int64 {
	if size, _, held := rc.local.Stat(d); held {
		return size
	}
	if rc.names != nil {
		if sizes, err := rc.names.Sizes([]digest.Digest{d}); err == nil && len(sizes) == 1 {
			return sizes[0]
		}
	}
	return 0
}
