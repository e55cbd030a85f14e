package mesh_test

import (
	"bytes"
	"net/http"
	"slices"
	"sync/atomic"
	"testing"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/mesh"
)

// A client uploads a blob again, without naming it first. Whichever node of the other zone has it, it does not cross.
func TestKnownUploadIsNotStaged(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, option{replicas: 3, patience: noTimeouts}, "a", "b", "b")
		c.surviveZone()
		home := c.nodes[0]
		var answers atomic.Int64
		for _, p := range c.nodes[1:] {
			p.tamperWithStaging(t, http.MethodPatch, func(w http.ResponseWriter, r *http.Request, next http.Handler) {
				next.ServeHTTP(w, r)
				answers.Add(1)
			})
		}
		for i, holder := range c.nodes[1:] { // the first blob is found by a scan, and the second is indexed as it is stored
			content := bytesOf(uint64(i), 5<<20)
			holder.hold(t, content)
			if i == 1 {
				home.hold(t, content)
			}
			wantSize(t, 5<<20)(home.blobs.Append(t.Context(), startUpload(t, home), 0, bytes.NewReader(content)))
			until(t, "the refusal", func() bool { return answers.Load() > int64(i) })
		}
		if crossed := c.crossZoneBytes.Load(); crossed > 64<<10 {
			t.Errorf("%d bytes crossed the link", crossed)
		}
	})
}

// In a repository with earlier layers, an upload crosses while it arrives for as long as its content is new.
func TestNewLayerIsStagedDespiteBases(t *testing.T) {
	t.Parallel()
	old, fresh := bytesOf(1, 4<<20), bytesOf(2, 5<<20)
	for name, row := range map[string]struct{ start, rest []byte }{
		"all new":      {gzipOf(t, fresh), nil},
		"new at first": {fresh, old},
	} {
		simulateCase(t, name, func(t *testing.T) {
			c := newDeltaCluster(t, upgrade{}, option{replicas: 2, config: func(cfg *mesh.BlobsConfig) {
				cfg.Relatives, cfg.ZoneRate = &pushRelatives{repo: "library/app", base: digest.FromBytes(old)}, 0
			}}, "a", "b")
			c.surviveZone()
			home, other := c.nodes[0], c.nodes[1]
			home.hold(t, old)
			other.hold(t, old)
			u, content := startUpload(t, home), slices.Concat(row.start, row.rest)
			wantSize(t, int64(len(row.start)))(home.blobs.Append(t.Context(), u, -1, bytes.NewReader(row.start)))
			until(t, "the staged bytes", func() bool { return other.stagedBytes() >= 3<<20 })
			if row.rest != nil {
				wantSize(t, int64(len(content)))(home.blobs.Append(t.Context(), u, -1, bytes.NewReader(row.rest)))
				until(t, "the stream makes way for a delta", func() bool { return other.stagedBytes() < 0 })
			}
			wantSize(t, int64(len(content)))(home.blobs.Finish(t.Context(), u, -1, nil, digest.FromBytes(content)))
			if isStaged := other.blobs.Stats().BytesStaged > 0; isStaged != (row.rest == nil) || !other.holds(digest.FromBytes(content)) {
				t.Errorf("staged bytes were used: %t", isStaged)
			}
		})
	}
}
