package mesh_test

import (
	"bytes"
	"errors"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/iotest"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/mesh"
	"github.com/flotilla-registry/flotilla/node/disk"
)

const (
	stagedBlobSize = 1800 << 10
	// firstPartSize is enough to start staging, and leaves no byte in a receiver's buffer.
	firstPartSize = (16 + 1024) << 10
)

// stagedBytes returns the size of the node's staged files, or -1 if it has none.
func (p *member) stagedBytes() int64 {
	sum := int64(-1)
	names, _ := filepath.Glob(filepath.Join(p.dir, "fills", "staged-*"))
	for _, name := range names {
		if info, err := os.Stat(name); err == nil {
			sum = max(sum, 0) + info.Size()
		}
	}
	return sum
}

// stagedUpload is an upload at the first node of a cluster, of which the first part has been sent.
type stagedUpload struct {
	t       *testing.T
	c       *cluster
	u       oci.Upload
	content []byte
	digest  digest.Digest
}

// startStagedUpload sends the first part of a new blob, and waits until receivers have staged it.
func startStagedUpload(t *testing.T, c *cluster, receivers ...*member) stagedUpload {
	t.Helper()
	content := bytesOf(1, stagedBlobSize)
	copy(content, t.Name())
	s := stagedUpload{t, c, startUpload(t, c.nodes[0]), content, digest.FromBytes(content)}
	if _, err := c.nodes[0].blobs.Append(t.Context(), s.u, 0, bytes.NewReader(content[:firstPartSize])); err != nil {
		t.Fatal(err)
	}
	for _, p := range receivers {
		until(t, "the staged bytes", func() bool { return p.stagedBytes() == firstPartSize })
	}
	return s
}

// finish sends the bytes from off, and waits until holders have the blob and no node has a staged file.
func (s stagedUpload) finish(off int64, holders ...*member) {
	s.t.Helper()
	if _, err := s.c.nodes[0].blobs.Finish(s.t.Context(), s.u, off, bytes.NewReader(s.content[off:]), s.digest); err != nil {
		s.t.Fatal(err)
	}
	for _, p := range holders {
		until(s.t, "a copy", func() bool { return p.holds(s.digest) })
		p.mustRead(s.t, s.content)
	}
	s.awaitDiscarded()
}

func (s stagedUpload) awaitDiscarded() {
	s.t.Helper()
	for _, p := range s.c.nodes {
		until(s.t, "no staged file", func() bool { return p.stagedBytes() < 0 })
	}
}

// tamperWithStaging has f handle the node's requests about staged copies that match method, until the test ends.
func (p *member) tamperWithStaging(t *testing.T, method string, f func(w http.ResponseWriter, r *http.Request, next http.Handler)) {
	t.Cleanup(func() { p.setTamper(nil) })
	p.setTamper(func(w http.ResponseWriter, r *http.Request, next http.Handler) {
		if strings.HasPrefix(r.URL.Path, "/blobs/staged/") && strings.HasPrefix(r.Method, method) {
			f(w, r, next)
		} else {
			next.ServeHTTP(w, r)
		}
	})
}

// patientStaging keeps staged copies from expiring on a slow machine.
var patientStaging = mesh.Patience{Answer: time.Minute, Stall: time.Minute, Pause: 10 * time.Millisecond}

func newStagingCluster(t *testing.T) *cluster {
	return newCluster(t, option{replicas: 3, patience: patientStaging}, "a", "a", "a")
}

func TestStagedCopies(t *testing.T) {
	t.Parallel()

	simulateCase(t, "they travel in a chain, and count only with the digest", func(t *testing.T) {
		c := newStagingCluster(t)
		second, third := c.nodes[1], c.nodes[2]
		s := startStagedUpload(t, c, second, third)
		if _, err := second.read(t.Context(), digest.FromBytes(s.content[:firstPartSize])); !errors.Is(err, oci.ErrBlobUnknown) {
			t.Errorf("staged bytes can be read: %v", err)
		}
		s.finish(firstPartSize, second, third)
		for _, p := range []*member{second, third} {
			until(t, "the copy to use its staged bytes", func() bool { return p.blobs.Stats().BytesStaged >= firstPartSize })
			if written := p.store.Stats().BytesWritten; written != stagedBlobSize {
				t.Errorf("%d bytes were written for a blob of %d", written, stagedBlobSize)
			}
		}
		until(t, "one node to pass the bytes on", func() bool {
			return second.blobs.Stats().BytesToPeers+third.blobs.Stats().BytesToPeers >= firstPartSize
		})
	})

	simulateCase(t, "a wrong digest", func(t *testing.T) {
		c := newStagingCluster(t)
		home, second, third := c.nodes[0], c.nodes[1], c.nodes[2]
		s := startStagedUpload(t, c, second, third)
		if _, err := home.blobs.Finish(t.Context(), s.u, -1, nil, s.digest); !errors.Is(err, oci.ErrDigestInvalid) {
			t.Fatal(err)
		}
		s.awaitDiscarded()
		if len(c.holders(s.digest)) > 0 {
			t.Error("the blob was stored")
		}
	})

	simulateCase(t, "cancel", func(t *testing.T) {
		c := newStagingCluster(t)
		second, third := c.nodes[1], c.nodes[2]
		s := startStagedUpload(t, c, second, third)
		if err := third.blobs.Cancel(t.Context(), s.u); err != nil {
			t.Fatal(err)
		}
		s.awaitDiscarded()
	})

	simulateCase(t, "a single request, with the algorithm of its digest", func(t *testing.T) {
		c := newStagingCluster(t)
		home, second, third := c.nodes[0], c.nodes[1], c.nodes[2]
		content := bytesOf(2, stagedBlobSize)
		r, w := io.Pipe()
		result := make(chan error, 1)
		go func() { result <- home.blobs.Put(t.Context(), digest.SHA512.FromBytes(content), stagedBlobSize, r) }()
		_, _ = w.Write(content[:firstPartSize])
		until(t, "the staged bytes", func() bool { return min(second.stagedBytes(), third.stagedBytes()) == firstPartSize })

		_, _ = w.Write(content[firstPartSize:])
		_ = w.Close()
		if err := <-result; err != nil {
			t.Fatal(err)
		}
		until(t, "the copies to use their staged bytes", func() bool {
			return min(second.blobs.Stats().BytesStaged, third.blobs.Stats().BytesStaged) >= firstPartSize
		})
	})

	simulateCase(t, "a single request that breaks", func(t *testing.T) {
		c := newStagingCluster(t)
		home, second, third := c.nodes[0], c.nodes[1], c.nodes[2]
		content := bytesOf(2, stagedBlobSize)
		r, w := io.Pipe()
		result := make(chan error, 1)
		go func() { result <- home.blobs.Put(t.Context(), digest.FromBytes(content), stagedBlobSize, r) }()
		_, _ = w.Write(content[:firstPartSize])
		until(t, "the staged bytes", func() bool { return min(second.stagedBytes(), third.stagedBytes()) == firstPartSize })
		_ = w.CloseWithError(io.ErrUnexpectedEOF)
		if err := <-result; !errors.Is(err, oci.ErrUploadInvalid) {
			t.Error(err)
		}
		stagedUpload{t: t, c: c}.awaitDiscarded()
	})

	simulateCase(t, "the client resumes", func(t *testing.T) {
		c := newStagingCluster(t)
		home, second, third := c.nodes[0], c.nodes[1], c.nodes[2]
		s := startStagedUpload(t, c, second, third)
		before := second.blobs.Stats().BytesStaged
		broken := io.MultiReader(bytes.NewReader(s.content[firstPartSize:firstPartSize+1000]), iotest.ErrReader(io.ErrUnexpectedEOF))
		if _, err := home.blobs.Finish(t.Context(), s.u, firstPartSize, broken, s.digest); !errors.Is(err, oci.ErrUploadInvalid) {
			t.Fatal(err)
		}
		s.finish(firstPartSize+1000, second, third)
		until(t, "the copy to use its staged bytes", func() bool { return second.blobs.Stats().BytesStaged >= before+firstPartSize })
	})

	simulateCase(t, "another algorithm", func(t *testing.T) {
		c := newStagingCluster(t)
		home, second, third := c.nodes[0], c.nodes[1], c.nodes[2]
		s := startStagedUpload(t, c, second, third)
		s.digest = digest.SHA512.FromBytes(s.content)
		if _, err := home.blobs.Finish(t.Context(), s.u, -1, bytes.NewReader(s.content[firstPartSize:]), s.digest); err != nil {
			t.Fatal(err)
		}
		until(t, "three copies", func() bool { return len(c.holders(s.digest)) == 3 })
		s.awaitDiscarded()
	})

	simulateCase(t, "an older node", func(t *testing.T) {
		c := newStagingCluster(t)
		second, third := c.nodes[1], c.nodes[2]
		second.tamperWithStaging(t, "", func(w http.ResponseWriter, r *http.Request, _ http.Handler) { http.NotFound(w, r) })
		startStagedUpload(t, c, third).finish(firstPartSize, second, third)
	})

	simulateCase(t, "the streams are damaged", func(t *testing.T) {
		c := newStagingCluster(t)
		second, third := c.nodes[1], c.nodes[2]
		for _, p := range []*member{second, third} {
			p.tamperWithStaging(t, http.MethodPatch, func(w http.ResponseWriter, r *http.Request, next http.Handler) {
				_, _ = io.ReadFull(r.Body, make([]byte, 1))
				r.Body = io.NopCloser(io.MultiReader(strings.NewReader("?"), r.Body))
				next.ServeHTTP(w, r)
			})
		}
		startStagedUpload(t, c, second, third).finish(firstPartSize, second, third)
	})

	// The push would take a minute if it waited for the streams.
	simulateCase(t, "the streams hang", func(t *testing.T) {
		c := newStagingCluster(t)
		second, third := c.nodes[1], c.nodes[2]
		release := make(chan struct{})
		defer close(release)
		for _, p := range []*member{second, third} {
			p.tamperWithStaging(t, http.MethodPatch, func(http.ResponseWriter, *http.Request, http.Handler) { <-release })
		}
		began := time.Now()
		startStagedUpload(t, c).finish(firstPartSize, second, third)
		if time.Since(began) >= patientStaging.Stall {
			t.Error("the push waited for a stream")
		}
	})

	simulateCase(t, "a stream stalls halfway", func(t *testing.T) {
		c := newStagingCluster(t)
		home, second, third := c.nodes[0], c.nodes[1], c.nodes[2]
		for _, p := range []*member{second, third} {
			p.tamperWithStaging(t, http.MethodPatch, func(w http.ResponseWriter, r *http.Request, next http.Handler) {
				if r.Header.Get("X-Caller") != home.id {
					r.Body = &stallingBody{ReadCloser: r.Body, left: firstPartSize}
				}
				next.ServeHTTP(w, r)
			})
		}
		startStagedUpload(t, c, second, third).finish(firstPartSize, second, third)
	})

	simulateCase(t, "a node dies", func(t *testing.T) {
		c := newStagingCluster(t)
		second, third := c.nodes[1], c.nodes[2]
		s := startStagedUpload(t, c, second, third)
		second.kill()
		s.finish(firstPartSize, third)
	})
}

// stallingBody delivers left bytes, and then nothing until its connection fails or the stream has ended.
type stallingBody struct {
	io.ReadCloser
	left int
}

func (b *stallingBody) Read(p []byte) (int, error) {
	if b.left == 0 {
		_, err := io.Copy(io.Discard, b.ReadCloser)
		if err == nil {
			err = io.EOF
		}
		return 0, err
	}
	n, err := b.ReadCloser.Read(p[:min(len(p), b.left)])
	b.left -= n
	return n, err
}

// Nothing is staged in another zone, and a node whose disk fills up leaves the push to the others.
func TestStagingSparesLinksAndFullDisks(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, option{replicas: 4, patience: patientStaging, disk: func(node int, cfg *disk.Config) {
			if node == 2 {
				cfg.Capacity = 1400 << 10
			}
		}}, "a", "a", "a", "b")
		s := startStagedUpload(t, c, c.nodes[1], c.nodes[2])
		if n := c.crossZoneBytes.Load(); n > 0 {
			t.Errorf("%d bytes crossed the link during the upload", n)
		}
		s.finish(firstPartSize, c.nodes[1], c.nodes[3])
	})
}

// The streams of an upload that pauses end, and the upload can still be finished.
func TestStagingEndsWhenUploadPauses(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		patience := patientStaging
		patience.Link = 100 * time.Millisecond
		c := newCluster(t, option{replicas: 2, patience: patience}, "a", "a")
		s := startStagedUpload(t, c)
		until(t, "the end of the stream", func() bool { return c.nodes[0].blobs.Stats().BytesToPeers > 0 })
		s.awaitDiscarded()
		s.finish(firstPartSize, c.nodes[1])
	})
}
