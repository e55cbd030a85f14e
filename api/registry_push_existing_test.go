package api_test

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/metadata"
)

// checkedStore is a disk that answers questions about copies as the test says.
type checkedStore struct {
	api.Blobs

	mu        sync.Mutex
	isDown    bool            // no other node answers
	confirmed []digest.Digest // the blobs of the last call of ConfirmInTwoZones
}

func (s *checkedStore) setDown(isDown bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.isDown = isDown
}

func (s *checkedStore) HasLiveCopy(context.Context, digest.Digest) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return !s.isDown
}

func (s *checkedStore) ConfirmInTwoZones(_ context.Context, list func() ([]digest.Digest, error)) (err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.isDown {
		return oci.ErrUnavailable
	}
	s.confirmed, err = list()
	return err
}

func newCheckedNode(t *testing.T, h api.Health) (*node, *checkedStore) {
	store := &checkedStore{}
	return newNode(t, func(cfg *api.Config, cluster *metadata.Cluster) {
		store.Blobs, cluster.AllowSparse = cfg.Blobs, true
		cfg.Blobs, cfg.Health = store, h
	}), store
}

func TestBlobWithoutLiveCopyIsUploadedAgain(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		h := &atomicHealth{}
		h.Store(&health{})
		n, store := newCheckedNode(t, h)
		d := n.pushBlob(t, "r", "layer").String()
		head, mount := "/v2/r/blobs/"+d, "/v2/other/blobs/uploads/?from=r&mount="+d
		store.setDown(true)
		n.do(t, "HEAD", head, nil, nil).want(t, 404, nil)
		n.do(t, "POST", mount, nil, nil).want(t, 202, nil)
		h.Store(&health{write: oci.ErrUnavailable})
		n.do(t, "HEAD", head, nil, nil).want(t, 503, nil)
		store.setDown(false)
		n.do(t, "HEAD", head, nil, nil).want(t, 200, nil)
		n.do(t, "POST", mount, nil, nil).want(t, 201, nil)
	})
}

func TestManifestWaitsForAllItsParts(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		n, store := newCheckedNode(t, health{})
		large := n.image(t, "r", "x", fmt.Sprintf(`,"annotations":{"pad":%q}`, strings.Repeat("x", n.catalog.InlineLimit())))
		put := func(ref, mediaType, body string) reply {
			return n.do(t, "PUT", "/v2/r/manifests/"+ref, head{"Content-Type": mediaType}, body)
		}
		wantConfirmed := func(contents ...string) {
			t.Helper()
			store.mu.Lock()
			defer store.mu.Unlock()
			for _, content := range contents {
				if !slices.Contains(store.confirmed, digest.FromString(content)) {
					t.Errorf("the push did not wait for %.20q", content)
				}
			}
		}
		put("v1", oci.TypeImage, large).want(t, 201, nil)
		wantConfirmed("config of x", "layer of x")

		const indexType = "application/vnd.oci.image.index.v1+json"
		index := fmt.Sprintf(`{"schemaVersion":2,"mediaType":%q,"manifests":[%s,%s]}`, indexType,
			descriptor(oci.TypeImage, large), descriptor(oci.TypeImage, "never pushed"))
		put("all", indexType, index).want(t, 201, nil)
		wantConfirmed("config of x", "layer of x", large)

		sparse := strings.Replace(n.image(t, "r", "y", ""), digest.FromString("config of y").String(), digest.FromString("never pushed").String(), 1)
		put("sparse", oci.TypeImage, sparse).want(t, 201, nil)
		wantConfirmed("layer of y")

		store.setDown(true)
		put("v2", oci.TypeImage, large).want(t, 503, nil)
		n.do(t, "GET", "/v2/r/manifests/v2", nil, nil).want(t, 404, nil)
	})
}
