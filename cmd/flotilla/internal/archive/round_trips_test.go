package archive

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/client"
	"github.com/flotilla-registry/flotilla/internal/bulk"
	"github.com/flotilla-registry/flotilla/metadata/state"
)

// diskSource is a Source in memory that allows one read at a time.
type diskSource struct {
	Source
	blobs map[digest.Digest]string
}

func (s diskSource) OpenBlob(_ context.Context, d digest.Digest) (io.ReadCloser, error) {
	return io.NopCloser(strings.NewReader(s.blobs[d])), nil
}

func (s diskSource) StatBlob(d digest.Digest) (int64, bool) { return int64(len(s.blobs[d])), true }

func (diskSource) transfers() bulk.Budget { return newTransferBudget(diskTransfers) }

// farMesh takes a round trip for each request. The body of a manifest is the digest of what it references.
type farMesh struct {
	Mesh

	mu      sync.Mutex
	has     map[digest.Digest]bool
	uploads int
	lastTag map[string]string // by repository
}

func (m *farMesh) answer(change func() error) error {
	time.Sleep(roundTrip)
	m.mu.Lock()
	defer m.mu.Unlock()
	return change()
}

func (m *farMesh) require(d digest.Digest) error {
	if !m.has[d] {
		return &client.Error{StatusCode: http.StatusNotFound, Message: "unknown"}
	}
	return nil
}

func (m *farMesh) RelinkBlob(_ context.Context, _ string, d digest.Digest) error {
	return m.answer(func() error { return m.require(d) })
}

func (m *farMesh) RestoreBlob(_ context.Context, _ string, d digest.Digest, content io.Reader) error {
	return m.answer(func() error {
		m.has[d] = true
		m.uploads++
		return copyVerified(io.Discard, content, d)
	})
}

func (m *farMesh) RestoreManifest(_ context.Context, repo string, manifest client.RestoredManifest) error {
	return m.answer(func() error {
		m.has[manifest.Digest] = true
		m.lastTag[repo] = manifest.Tag
		return m.require(digest.Digest(manifest.Body))
	})
}

func TestRepositoriesShareTheirRoundTripsAndTheirBase(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const count = 50
		mesh := &farMesh{has: map[digest.Digest]bool{}, lastTag: map[string]string{}}
		source := diskSource{blobs: map[digest.Digest]string{digest.FromString("base"): "base"}}
		referencing := func(d digest.Digest) state.BackupManifest {
			return state.BackupManifest{Body: []byte(d), References: []digest.Digest{d}}
		}

		var plans []*RepositoryRestore
		for i := range count {
			repo := fmt.Sprint("app", i)
			layer := digest.FromString(repo)
			image := digest.FromString(repo + " image")
			index := digest.FromString(repo + " index")
			source.blobs[layer] = repo

			plan := &RepositoryRestore{Repository: repo, mesh: mesh, source: source, isRestored: map[digest.Digest]bool{}}
			plan.backup.Blobs = blobSizes{layer: 1, digest.FromString("base"): 1}
			plan.backup.Manifests = map[digest.Digest]state.BackupManifest{image: referencing(layer), index: referencing(image)}
			plan.backup.TagTimes = map[string]int64{"new": 2, "old": 1}
			plan.Tags = []TagRestore{{Tag: "new", Action: TagCreate, Digest: index}, {Tag: "old", Action: TagCreate, Digest: image}}
			plans = append(plans, plan)
		}

		began := time.Now()
		err := ApplyPlans(t.Context(), plans, func(int) {})

		if took := time.Since(began) / roundTrip; err != nil || mesh.uploads != count+1 || took > 8 {
			t.Errorf("restored with %d uploads in %d round trips, %v; want %d in 8", mesh.uploads, took, err, count+1)
		}
		for _, plan := range plans {
			if got := mesh.lastTag[plan.Repository]; got != "new" {
				t.Errorf("the last tag of %s is %q, want the newest", plan.Repository, got)
			}
		}
	})
}
