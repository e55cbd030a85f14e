package mesh_test

import (
	"bytes"
	"errors"
	"net/http"
	"strings"
	"testing"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/mesh/ring"
)

func newAdoptionCluster(t *testing.T) *cluster {
	return newCluster(t, option{replicas: 1, full: []int{3}}, "a", "a", "a", "-a")
}

func TestAdoptUpload(t *testing.T) {
	t.Parallel()
	content := bytesOf(1, 100_000)
	d := digest.FromBytes(content)

	simulateCase(t, "both IDs work at every node", func(t *testing.T) {
		c := newAdoptionCluster(t)
		home, entry, third := c.nodes[0], c.nodes[1], c.nodes[2]
		old := startUpload(t, home)
		u := entry.blobs.AdoptUpload(t.Context(), old)
		wantSize(t, 1000)(entry.blobs.Append(t.Context(), u, 0, bytes.NewReader(content[:1000])))
		if s := entry.blobs.Stats(); s.UploadsAdopted != 1 || s.UploadsForwarded != 0 || home.store.Stats().BytesWritten != 0 {
			t.Fatalf("the bytes did not stay at the node that got them: %+v", s)
		}
		if again := third.blobs.AdoptUpload(t.Context(), old); again != u {
			t.Errorf("a retry continues as %s, not %s", again.ID, u.ID)
		}
		off := int64(1000)
		for _, p := range c.nodes {
			for _, id := range []oci.Upload{old, u} {
				wantSize(t, off)(p.blobs.Size(t.Context(), id))
				if _, err := p.blobs.Append(t.Context(), id, 0, strings.NewReader("x")); !errors.Is(err, oci.ErrUploadOutOfOrder) {
					t.Errorf("a repeated chunk: %v", err)
				}
				wantSize(t, off+1000)(p.blobs.Append(t.Context(), id, off, bytes.NewReader(content[off:off+1000])))
				off += 1000
			}
		}
		for _, p := range []*member{third, home, entry} { // the later ones are retries
			wantSize(t, 100_000)(p.blobs.Finish(t.Context(), old, off, bytes.NewReader(content[off:]), d))
		}
	})

	simulateCase(t, "cancel", func(t *testing.T) {
		c := newAdoptionCluster(t)
		home, entry, third := c.nodes[0], c.nodes[1], c.nodes[2]
		old := startUpload(t, home)
		u := entry.blobs.AdoptUpload(t.Context(), old)
		if err := third.blobs.Cancel(t.Context(), old); err != nil {
			t.Fatal(err)
		}
		for _, id := range []oci.Upload{old, u} {
			if _, err := third.blobs.Size(t.Context(), id); !errors.Is(err, oci.ErrUploadUnknown) {
				t.Errorf("after cancel: %v", err)
			}
		}
	})

	simulateCase(t, "either home goes down", func(t *testing.T) {
		c := newAdoptionCluster(t)
		home, entry, third := c.nodes[0], c.nodes[1], c.nodes[2]
		old := startUpload(t, home)
		u := entry.blobs.AdoptUpload(t.Context(), old)
		c.setDown(home, true)
		wantSize(t, 0)(third.blobs.Size(t.Context(), u))
		c.setDown(home, false)
		c.setDown(entry, true)
		if _, err := third.blobs.Size(t.Context(), old); !errors.Is(err, oci.ErrUploadUnknown) {
			t.Errorf("the client is not told to start again: %v", err)
		}
	})

	onMove := func(home *member, f func(w http.ResponseWriter, r *http.Request, next http.Handler)) {
		home.setTamper(func(w http.ResponseWriter, r *http.Request, next http.Handler) {
			if strings.HasSuffix(r.URL.Path, "/move") {
				f(w, r, next)
			} else {
				next.ServeHTTP(w, r)
			}
		})
	}
	for _, tc := range []struct {
		name    string
		at      int // the node that tries to adopt the upload
		prepare func(t *testing.T, c *cluster, u oci.Upload)
	}{
		{"it was written to", 1, func(t *testing.T, c *cluster, u oci.Upload) {
			wantSize(t, 0)(c.nodes[0].blobs.Append(t.Context(), u, 0, strings.NewReader("")))
		}},
		{"this disk is full", 3, func(*testing.T, *cluster, oci.Upload) {}},
		{"this node drains", 1, func(_ *testing.T, c *cluster, _ oci.Upload) {
			c.set(c.nodes[1], func(n *ring.Node) { n.Leaves, n.Weight = true, 0 })
		}},
		{"the home is older", 1, func(_ *testing.T, c *cluster, _ oci.Upload) {
			onMove(c.nodes[0], func(w http.ResponseWriter, r *http.Request, _ http.Handler) { http.NotFound(w, r) })
		}},
		{"the answer is lost", 2, func(_ *testing.T, c *cluster, _ oci.Upload) {
			onMove(c.nodes[0], func(w http.ResponseWriter, r *http.Request, next http.Handler) {
				next.ServeHTTP(w, r)
				panic(http.ErrAbortHandler)
			})
		}},
	} {
		simulateCase(t, "the ID stays if "+tc.name, func(t *testing.T) {
			c := newAdoptionCluster(t)
			home := c.nodes[0]
			u := startUpload(t, home)
			tc.prepare(t, c, u)
			if got := c.nodes[tc.at].blobs.AdoptUpload(t.Context(), u); got != u {
				t.Fatalf("it moved to %s", got.ID)
			}
			wantSize(t, 100_000)(c.nodes[tc.at].blobs.Finish(t.Context(), u, 0, bytes.NewReader(content), d))
		})
	}

	simulateCase(t, "not into another repository", func(t *testing.T) {
		c := newAdoptionCluster(t)
		home, entry := c.nodes[0], c.nodes[1]
		u := oci.Upload{Repo: "library/other", ID: startUpload(t, home).ID}
		if got := entry.blobs.AdoptUpload(t.Context(), u); got != u {
			t.Errorf("it moved to %s", got.ID)
		}
	})
}

// wantSize returns a check of the results of an upload request.
func wantSize(t *testing.T, want int64) func(int64, error) {
	return func(size int64, err error) {
		t.Helper()
		if err != nil || size != want {
			t.Fatalf("size %d, want %d: %v", size, want, err)
		}
	}
}
