package mesh

import (
	"context"
	"errors"
	"io"
	"slices"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

// An upload of unknown size may never fit. A node that owns no blobs does not evict its cache to find out: when the
// free room is used up, the upload spills to an owner, with the bytes that it has.

const (
	// spillCheckSize is how many bytes of a body are read between two measurements of the room.
	spillCheckSize = 1 << 20
	// An upload spills to another zone only above one in remoteSpillDivisor of this disk. It then crosses the link
	// whole and leaves no copy here, which costs more than a small eviction.
	remoteSpillDivisor = 8
)

var errNoSpareRoom = errors.New("the upload would evict cached blobs")

// spillingStore is the part of Local that moves uploads with their bytes.
type spillingStore interface {
	SpareRoom() (spare, total int64, err error)
	SpillUpload(
		ctx context.Context, u oci.Upload, keep int64, send func(io.Reader) (to string, err error),
	) (rest io.ReadCloser, to string, err error)
}

// spillGuard is the body of a request, and fails before it reads bytes that should spill.
type spillGuard struct {
	b            *Blobs
	upload       oci.Upload
	body         io.Reader
	start, size  int64 // of the upload, before the request and with the bytes read since
	checkedUntil int64 // the size up to which there is room
	owners       []string
}

// newSpillGuard returns the guard for a body that continues the local upload u at off, or nil if it cannot spill.
func (b *Blobs) newSpillGuard(ctx context.Context, u oci.Upload, off int64, body io.Reader) *spillGuard {
	if self, _ := b.self.Members.Ring().Node(b.self.ID); body == nil || self.Weight > 0 {
		return nil
	}
	size, err := b.local.Size(ctx, u)
	if err != nil || (off >= 0 && off != size) {
		return nil
	}
	return &spillGuard{b: b, upload: u, body: body, start: size, size: size, checkedUntil: size + 1} // an empty body never spills
}

// mustSpill reports whether the next n bytes should go to one of g.owners, which it sets.
func (g *spillGuard) mustSpill(n int64) bool {
	buffered := min(g.size-g.start, spillCheckSize) // the most bytes that were read, and are not on the disk yet
	spare, total, err := g.b.local.SpareRoom()
	g.checkedUntil = g.size + n
	if err != nil || spare-buffered >= n {
		return false
	}
	g.owners = slices.DeleteFunc(g.b.listOtherLiveOwners(digest.FromString(g.upload.ID)), func(node string) bool {
		_, isRemote := g.b.self.RemoteZoneOf(node)
		return isRemote && n <= total/remoteSpillDivisor-g.size
	})
	return len(g.owners) > 0
}

// Read implements io.Reader.
func (g *spillGuard) Read(p []byte) (int, error) {
	if g.size >= g.checkedUntil && g.mustSpill(spillCheckSize) {
		return 0, errNoSpareRoom
	}
	n, err := g.body.Read(p[:min(int64(len(p)), g.checkedUntil-g.size)])
	g.size += int64(n)
	return n, err
}

// sendToOwner starts an upload with the given bytes at the first of g.owners that accepts one, and returns its ID.
func (g *spillGuard) sendToOwner(ctx context.Context, acknowledged io.Reader) (id string, err error) {
	for _, node := range g.owners {
		if id, err = g.b.startRemoteUpload(oci.WithChunkLength(ctx, g.checkedUntil), node, g.upload.Repo, digest.SHA256); err == nil {
			break
		}
	}
	if moved := (oci.Upload{Repo: g.upload.Repo, ID: id}); err == nil && g.start > 0 {
		if _, err = g.b.Append(oci.WithChunkLength(ctx, g.start), moved, 0, acknowledged); err != nil {
			_ = g.b.Cancel(ctx, moved) // otherwise it expires
		}
	}
	return id, err
}

// uploadWriter adds the bytes of r to the upload u at off, and returns its size.
type uploadWriter func(ctx context.Context, u oci.Upload, off int64, r io.Reader) (int64, error)

// writeOrSpill passes a request to atHome, or to atOwner if the local upload u spills. The owner gets all bytes of
// the request as one chunk, so the client can repeat it there. If no owner takes the upload, it stays.
func (b *Blobs) writeOrSpill(ctx context.Context, u oci.Upload, off int64, r io.Reader, atHome, atOwner uploadWriter) (int64, error) {
	g := b.newSpillGuard(ctx, u, off, r)
	length := oci.ChunkLength(ctx)
	switch {
	case g == nil || (length >= 0 && !g.mustSpill(length)):
		return atHome(ctx, u, off, r)
	case length < 0:
		if size, err := atHome(ctx, u, off, g); len(g.owners) == 0 {
			return size, err
		}
	}
	written, to, err := b.local.SpillUpload(ctx, u, g.start, func(acknowledged io.Reader) (string, error) {
		return g.sendToOwner(ctx, acknowledged)
	})
	if err != nil {
		return atHome(ctx, u, g.size, r)
	}
	defer written.Close()
	b.stagedUploads.abort(u.ID)
	return atOwner(ctx, oci.Upload{Repo: u.Repo, ID: to}, g.start, io.MultiReader(written, r))
}
