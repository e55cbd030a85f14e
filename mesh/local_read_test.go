package mesh_test

import (
	"bytes"
	"context"
	"errors"
	"io"
	"syscall"
	"testing"
	"testing/iotest"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/mesh"
	"github.com/flotilla-registry/flotilla/node/disk"
)

// badSectorStore fails with err at one offset of every blob. With a negative offset it can neither open nor store one.
type badSectorStore struct {
	*disk.Store
	offset int64
	err    error
}

func (s badSectorStore) Open(ctx context.Context, d digest.Digest) (io.ReadSeekCloser, int64, error) {
	if s.offset < 0 {
		return nil, 0, oci.ErrUnavailable.Wrap(s.err)
	}
	f, size, err := s.Store.Open(ctx, d)
	return struct {
		io.Reader
		io.Seeker
		io.Closer
	}{io.MultiReader(io.LimitReader(f, s.offset), iotest.ErrReader(s.err)), f, f}, size, err
}

func (s badSectorStore) FillFrom(ctx context.Context, d digest.Digest, _ mesh.Sender) (io.ReadSeekCloser, int64, error) {
	return s.Open(ctx, d)
}

func TestFailedLocalReadGoesToPeer(t *testing.T) {
	for name, bad := range map[string]badSectorStore{
		"open (seaweedfs/seaweedfs#11233)":        {offset: -1, err: syscall.EBADMSG},
		"first read (openebs/mayastor#1301)":      {offset: 0, err: syscall.EIO},
		"mid-stream (apache/ozone#4253)":          {offset: 70_000, err: syscall.EIO},
		"the file shrinks while it is being read": {offset: 70_000, err: io.EOF},
	} {
		simulateCase(t, name, func(t *testing.T) {
			c := newCluster(t, option{replicas: 2, config: func(cfg *mesh.BlobsConfig) {
				if cfg.ID == uuid(0) {
					bad.Store = cfg.Local.(*disk.Store)
					cfg.Local = bad
				}
			}}, "a", "a")
			shared, sole := bytesOf(1, 200_000), bytesOf(2, 200_000)
			p := c.nodes[0]
			p.hold(t, shared)
			p.hold(t, sole)
			c.nodes[1].hold(t, shared)
			p.mustRead(t, shared)
			f, _, err := p.blobs.OpenUncached(t.Context(), digest.FromBytes(shared))
			if err != nil {
				t.Fatal(err)
			}
			defer f.Close()
			if got, err := io.ReadAll(f); err != nil || !bytes.Equal(got, shared) {
				t.Errorf("a backup reads %d bytes: %v", len(got), err)
			}
			if _, err := p.read(t.Context(), digest.FromBytes(sole)); err == nil || errors.Is(err, oci.ErrBlobUnknown) {
				t.Errorf("the only copy is unreadable, and the answer is %v", err)
			}
		})
	}
}
