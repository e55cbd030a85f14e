package node

import (
	"context"
	"slices"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/mesh"
	"github.com/flotilla-registry/flotilla/metadata"
)

// catalogAdapter implements mesh.Names with the metadata catalog, so that the packages mesh and
// metadata need not import each other.
type catalogAdapter struct {
	catalog *metadata.Catalog
	members mesh.Membership
}

// Sync waits until the metadata is current and the ring contains all its members. The ring learns of
// a new member slightly later, and a reconcile pass that missed the member would record the blobs
// that only it holds as lost.
func (a catalogAdapter) Sync(ctx context.Context) (time.Time, error) {
	at, err := a.catalog.SyncTime(ctx)
	for err == nil {
		changed := a.members.Changed()
		r := a.members.Ring()
		if !slices.ContainsFunc(a.catalog.Members(), func(m metadata.Member) bool { _, known := r.Node(m.ID); return !known }) {
			return at, nil
		}
		select {
		case <-changed:
		case <-ctx.Done():
			err = context.Cause(ctx)
		}
	}
	return at, err
}

// Wanted omits the sizes. A pass asks Sizes for the few that it needs.
func (a catalogAdapter) Wanted(after digest.Digest, n int) ([]mesh.Wanted, error) {
	list, err := a.catalog.WantedUnsized(after, n)
	if err != nil {
		return nil, err
	}
	wanted := make([]mesh.Wanted, len(list))
	for i, w := range list {
		wanted[i] = mesh.Wanted(w)
	}
	return wanted, nil
}

func (a catalogAdapter) Sizes(ds []digest.Digest) ([]int64, error) {
	uses, err := a.catalog.BlobUses(ds)
	sizes := make([]int64, len(uses))
	for i, use := range uses {
		sizes[i] = use.Size
	}
	return sizes, err
}

// Referenced claims every blob while the tags that a repair has lost may still return.
func (a catalogAdapter) Referenced(ds []digest.Digest) ([]bool, error) {
	if a.catalog.MayLackReferences() {
		return slices.Repeat([]bool{true}, len(ds)), nil
	}
	return a.catalog.Referenced(ds)
}

func (a catalogAdapter) UnappliedBlobs() (map[digest.Digest]bool, error) {
	return a.catalog.UnappliedBlobs()
}

func (a catalogAdapter) Lost(ctx context.Context, d digest.Digest, since time.Time) error {
	return a.catalog.RecordLost(ctx, d, since)
}

func (a catalogAdapter) Found(ctx context.Context, d digest.Digest) error {
	return a.catalog.RecordFound(ctx, d)
}
