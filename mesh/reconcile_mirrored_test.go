package mesh_test

import (
	"bytes"
	"context"
	"errors"
	"io"
	"net/http"
	"slices"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/deploy/test/simnet"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/mesh"
)

// fakeUpstreams is an Outside in which all that is named, and not wanted, is mirrored.
type fakeUpstreams struct{ isRefetchable bool }

func (m fakeUpstreams) Mirrored(ds []digest.Digest) (only, again []bool, err error) {
	for range ds {
		only, again = append(only, true), append(again, m.isRefetchable)
	}
	return only, again, nil
}

func (fakeUpstreams) AttachDemands(func(digest.Digest, *mesh.Interest) func()) {}

func (fakeUpstreams) DescribeFetch(digest.Digest) mesh.FetchState { return mesh.FetchState{} }

func (fakeUpstreams) EvictionRanks(ds []digest.Digest) ([]mesh.EvictionRank, error) {
	return slices.Repeat([]mesh.EvictionRank{mesh.RankTagged}, len(ds)), nil
}

func (fakeUpstreams) FetchRange(context.Context, digest.Digest, int64, int64) (io.ReadCloser, error) {
	return nil, errors.ErrUnsupported
}

func (fakeUpstreams) FetchRangeInBackground(context.Context, digest.Digest, int64, int64) (io.ReadCloser, error) {
	return nil, errors.ErrUnsupported
}

func (fakeUpstreams) IsLoose(digest.Digest) bool { return false }

func (fakeUpstreams) GivesDeltas(context.Context, digest.Digest) bool { return false }

func (fakeUpstreams) Fetch(context.Context, digest.Digest, int64, http.Header) (io.ReadCloser, int64, http.Header, error) {
	return nil, 0, nil, oci.ErrBlobUnknown
}

// TestPushOfMirroredBlob: mirrored blobs make room however lately they were used, but not
// while a push has placed one and its name is not known yet.
func TestPushOfMirroredBlob(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c, names := newReconcilingCluster(t, option{replicas: 2, config: func(cfg *mesh.BlobsConfig) {
			cfg.CacheSize, cfg.Outside = 1, fakeUpstreams{isRefetchable: true}
		}}, "a", "a")
		mirrored, pushed := bytesOf(1, 1000), bytesOf(2, 1000)
		for _, content := range [][]byte{mirrored, pushed} {
			names.refer(digest.FromBytes(content))
			for _, p := range c.nodes {
				p.hold(t, content)
				p.age(t, digest.FromBytes(content), time.Hour)
			}
		}
		d := digest.FromBytes(pushed)
		if err := c.nodes[0].blobs.Put(t.Context(), d, 1000, bytes.NewReader(pushed)); err != nil {
			t.Fatal(err)
		}
		for i, p := range c.nodes {
			p.reconcile(t)
			if p.holds(digest.FromBytes(mirrored)) {
				t.Errorf("node %d has not given up what is only mirrored", i)
			}
			if !p.holds(d) {
				t.Errorf("node %d has given up what a push relies on", i)
			}
		}
	})
}

// TestOrphansKeepOneCopy: what no upstream is asked for any more cannot be had again.
func TestOrphansKeepOneCopy(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c, names := newReconcilingCluster(t, option{replicas: 2, config: func(cfg *mesh.BlobsConfig) {
			cfg.CacheSize, cfg.Outside = 1, fakeUpstreams{}
		}}, "a", "a")
		content := bytesOf(1, 1000)
		d := digest.FromBytes(content)
		names.refer(d)
		for _, p := range c.nodes {
			p.hold(t, content)
			p.age(t, d, time.Hour)
		}
		for range 2 {
			for _, p := range c.nodes {
				p.reconcile(t)
			}
		}
		if n := len(c.holders(d)); n != 1 {
			t.Errorf("%d copies are left, want one", n)
		}
	})
}
