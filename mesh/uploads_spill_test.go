package mesh_test

import (
	"bytes"
	"context"
	"io"
	"sync/atomic"
	"testing"
	"testing/iotest"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/node/disk"
)

// An upload whose size is not announced outgrows a node without weight. It ends at an owner, and evicts nothing.
func TestUploadOfUnknownSizeSpills(t *testing.T) {
	t.Parallel()
	const size, chunk = 7 << 20, 1 << 20
	content := bytesOf(1, size)
	d := digest.FromBytes(content)
	for name, send := range map[string]func(t *testing.T, p *member, u oci.Upload) (rest io.Reader){
		"one stream": func(t *testing.T, p *member, u oci.Upload) io.Reader {
			wantSize(t, size)(p.blobs.Append(t.Context(), u, -1, bytes.NewReader(content)))
			return nil
		},
		"in the last request": func(*testing.T, *member, oci.Upload) io.Reader { return bytes.NewReader(content) },
		"small chunks": func(t *testing.T, p *member, u oci.Upload) io.Reader {
			for off := int64(0); off < size; off += chunk {
				wantSize(t, off+chunk)(p.blobs.Append(oci.WithChunkLength(t.Context(), chunk), u, off, bytes.NewReader(content[off:][:chunk])))
			}
			return nil
		},
		"a broken stream is repeated": func(t *testing.T, p *member, u oci.Upload) io.Reader {
			wantSize(t, chunk)(p.blobs.Append(t.Context(), u, 0, bytes.NewReader(content[:chunk])))
			broken := io.MultiReader(bytes.NewReader(content[chunk:size-1]), iotest.ErrReader(io.ErrUnexpectedEOF))
			if _, err := p.blobs.Append(t.Context(), u, chunk, broken); err == nil {
				t.Fatal("a broken chunk was acknowledged")
			}
			wantSize(t, size)(p.blobs.Append(t.Context(), u, chunk, bytes.NewReader(content[chunk:])))
			return nil
		},
	} {
		for _, zone := range []string{"a", "b"} {
			simulateCase(t, name+", to zone "+zone, func(t *testing.T) {
				c := newCluster(t, option{patience: noTimeouts, disk: func(node int, cfg *disk.Config) {
					cfg.SessionWait = noTimeouts.Answer
					if node == 0 {
						cfg.Capacity, cfg.Reserve = 6<<20, 0
					}
				}}, "-a", zone)
				small, owner := c.nodes[0], c.nodes[1]
				var evictions atomic.Int64
				go small.store.AttachEvictor(func(context.Context, disk.EvictionGoal) (int64, int64, error) {
					evictions.Add(1)
					return 0, 0, nil
				})(t.Context())
				u := startUpload(t, small)
				wantSize(t, size)(small.blobs.Finish(t.Context(), u, -1, send(t, small, u), d))
				if !owner.holds(d) || evictions.Load() > 0 || !small.store.Fits(5<<20) {
					t.Errorf("stored at the owner: %t; %d evictions; room returned: %t", owner.holds(d), evictions.Load(), small.store.Fits(5<<20))
				}
			})
		}
	}
}
