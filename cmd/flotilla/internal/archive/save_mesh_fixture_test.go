package archive

import (
	"context"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"net/http"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/iotest"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/client"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/test/fakes3"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/node"
)

const (
	oldServer = "http://127.0.0.1:1"
	newServer = "http://127.0.0.1:2"
	layerSize = 100_000
)

// requestHook stands between the S3 client and its server.
type requestHook func(r *http.Request, next transportFunc) (*http.Response, error)

// bucketMesh is a node without a cache, with the real saver and S3 client, and two servers. Each image is one blob in a
// repository of its own.
type bucketMesh struct {
	*client.Client
	t       *testing.T
	cfg     node.Config
	node    *node.Node
	servers map[string]*fakeS3 // by endpoint
	hook    atomic.Pointer[requestHook]
}

// runBucketMesh runs a subtest in which the image "one" is saved at oldServer.
func runBucketMesh(t *testing.T, name string, test func(*testing.T, *bucketMesh)) {
	if testing.Short() {
		t.Skip("runs a mesh")
	}
	runQuickBucketMesh(t, name, test)
}

// runQuickBucketMesh is runBucketMesh for a test that also runs with -short.
func runQuickBucketMesh(t *testing.T, name string, test func(*testing.T, *bucketMesh)) {
	t.Run(name, func(t *testing.T) {
		setAWSVariables(t, "AWS_ACCESS_KEY_ID=key", "AWS_SECRET_ACCESS_KEY=secret")
		simnet.RunSimulated(t, func(t *testing.T) {
			m := startBucketMesh(t, "n", map[string]*fakeS3{oldServer: {fakes3.New()}, newServer: {fakes3.New()}})
			m.check(m.apply("a", oldServer, "[]", 0))
			m.push("one")
			m.mustSave()
			test(t, m)
		})
	})
}

func startBucketMesh(t *testing.T, name string, servers map[string]*fakeS3) *bucketMesh {
	m := &bucketMesh{t: t, cfg: newNodeConfig(t, name, t.TempDir()), servers: servers}
	m.cfg.Quick = true
	m.cfg.CacheSize = "0"
	m.cfg.NewBucketReader = func(spec admin.Bucket) (node.BucketReader, error) {
		return bucketReader{m.openStore(spec, nodeRetryTimeout)}, nil
	}
	m.start()
	t.Cleanup(func() { m.node.Stop() })
	return m
}

func (m *bucketMesh) start() {
	m.node = must(node.Start(m.t.Context(), m.cfg))
	m.check(m.node.AwaitReady(m.t.Context()))
	m.Client = newOperatorClient(m.t, m.node, filepath.Join(m.cfg.Data, "mesh.secret"))
}

func (m *bucketMesh) restart() {
	m.node.Stop()
	m.start()
}

func (m *bucketMesh) check(err error) {
	m.t.Helper()
	if err != nil {
		m.t.Fatal(err)
	}
}

func (m *bucketMesh) await(what string, isDone func() bool) {
	m.t.Helper()
	for began := time.Now(); !isDone(); time.Sleep(200 * time.Millisecond) {
		if time.Since(began) > 30*time.Second {
			m.t.Fatalf("gave up waiting for %s; the bucket's problems are %q", what, m.readProblems())
		}
	}
}

func (m *bucketMesh) setHook(hook requestHook) { m.hook.Store(&hook) }

func (m *bucketMesh) openStore(spec admin.Bucket, timeout time.Duration) *bucketStore {
	send := transportFunc(func(r *http.Request) (*http.Response, error) {
		next := m.servers[spec.Endpoint].send
		if hook := m.hook.Load(); hook != nil {
			return (*hook)(r, next)
		}
		return next(r)
	})
	o := BucketOptions{Transport: send, Timeout: timeout, Endpoint: spec.Endpoint, IsConfigured: true, Warn: func(string) {}}
	store := must(newBucketStore(spec.URL, o, newSaveTerms()))
	store.retry.minSilence = time.Minute
	return store
}

func (m *bucketMesh) apply(folder, server, zones string, accepted int) error {
	document := fmt.Appendf(nil, "bucket: {url: 's3://bucket/%s', endpoint: '%s', zones: %s}", folder, server, zones)
	_, err := m.ApplyDocument(m.t.Context(), document, client.ApplyOptions{AcceptedMissing: accepted})
	return err
}

func layerOf(image string) string { return strings.Repeat(image, layerSize)[:layerSize] }

func digestOf(image string) digest.Digest { return digest.FromString(layerOf(image)) }

func isRequestFor(r *http.Request, method, image string) bool {
	return r.Method == method && strings.HasSuffix(r.URL.Path, digestOf(image).Encoded())
}

// push uploads the layer only if the node denies having it, as clients do.
func (m *bucketMesh) push(image string) {
	m.t.Helper()
	if m.requestLayer(http.MethodHead, image) != nil {
		m.check(m.RestoreBlob(m.t.Context(), image, digestOf(image), strings.NewReader(layerOf(image))))
	}
	body := fmt.Appendf(nil, `{"schemaVersion":2,"config":{"mediaType":"application/vnd.example","digest":%q,"size":%d},"layers":[]}`, digestOf(image), layerSize)
	manifest := client.RestoredManifest{Digest: digest.FromBytes(body), MediaType: oci.TypeImage, Body: body, Tag: "v"}
	m.check(m.RestoreManifest(m.t.Context(), image, manifest))
}

func (m *bucketMesh) pull(image string) error { return m.requestLayer(http.MethodGet, image) }

func (m *bucketMesh) requestLayer(method, image string) error {
	ctx, cancel := context.WithTimeout(m.t.Context(), 5*time.Second)
	defer cancel()
	url := fmt.Sprintf("http://%s/v2/%s/blobs/%s", m.node.Addr(), image, digestOf(image))
	resp, err := simnet.Of(m.t).Client().Do(must(http.NewRequestWithContext(ctx, method, url, nil)))
	if err != nil {
		return err
	}
	defer resp.Body.Close()

	switch {
	case resp.StatusCode != http.StatusOK:
		return fmt.Errorf("%s of %s: %s", method, image, resp.Status)
	case method == http.MethodHead:
		return nil
	}
	return copyVerified(io.Discard, resp.Body, digestOf(image))
}

// purge does what flotilla rm --all and flotilla gc --deleted do.
func (m *bucketMesh) purge(image string) {
	request := admin.DeletionRequest{Targets: []admin.DeletionTarget{{Repository: image, All: true}}}
	request.Plan = must(m.Delete(m.t.Context(), request)).Plan
	must(m.Delete(m.t.Context(), request))
	must(m.PurgeDeleted(m.t.Context()))
}

func (m *bucketMesh) save(changes ...func(*SaveOptions)) (Saved, error) {
	o := SaveOptions{Mesh: m.Client, Interval: time.Hour, KeepFor: 24 * time.Hour, OnVerified: func(_, _ int64) {}}
	o.Status = must(m.BucketStatus(m.t.Context()))
	o.Warn = func(text string) { m.t.Log(text) }
	o.Fetch = func(ctx context.Context, known io.Reader) (io.ReadCloser, error) {
		return m.BackupUnconfirmed(ctx, true, known)
	}
	o.FetchMetadata = func(ctx context.Context, _ io.Reader) (io.ReadCloser, error) {
		return m.BackupUnconfirmed(ctx, false, nil)
	}
	for _, change := range changes {
		change(&o)
	}
	return Save(m.t.Context(), m.openStore(o.Status.Bucket, time.Second), o)
}

func withVerify(o *SaveOptions)  { o.Verify = true }
func withPruning(o *SaveOptions) { o.KeepFor = 0 }

func (m *bucketMesh) mustSave(changes ...func(*SaveOptions)) Saved {
	m.t.Helper()
	saved, err := m.save(changes...)
	m.check(err)
	return saved
}

func (m *bucketMesh) isOnDisk(image string) (isFound bool) {
	_ = filepath.WalkDir(filepath.Join(m.cfg.Data, "blobs"), func(path string, _ fs.DirEntry, _ error) error {
		isFound = isFound || strings.HasSuffix(path, digestOf(image).Encoded())
		return nil
	})
	return isFound
}

// evict lets the bucket at oldServer relieve the disk, and waits until that has given up the images.
func (m *bucketMesh) evict(images ...string) {
	m.t.Helper()
	m.check(m.apply("a", oldServer, "[default]", 0))
	m.await("the eviction", func() bool {
		m.check(m.CollectGarbage(m.t.Context()))
		return !slices.ContainsFunc(images, m.isOnDisk)
	})
}

func (m *bucketMesh) readProblems() string {
	return strings.Join(must(m.BucketStatus(m.t.Context())).Problems, "\n")
}

func (m *bucketMesh) wantProblem(text string) {
	m.t.Helper()
	problems := m.readProblems()
	if !strings.Contains(problems, text) || (text == "") != (problems == "") {
		m.t.Fatalf("the bucket's problems are %q, want %q", problems, text)
	}
}

// copyFolder copies the folder a of oldServer.
func (m *bucketMesh) copyFolder(folder, server string) {
	from, to := m.servers[oldServer], m.servers[server]
	from.Lock()
	objects := maps.Clone(from.Objects)
	from.Unlock()

	to.Lock()
	defer to.Unlock()
	for key, object := range objects {
		if name, isInFolder := strings.CutPrefix(key, "a/"); isInFolder {
			to.Objects[folder+"/"+name] = object
		}
	}
}

// damageUntilWritten lets fail answer each read of an image's object, until a write replaces that.
func (m *bucketMesh) damageUntilWritten(image string, fail requestHook) {
	m.setHook(func(r *http.Request, next transportFunc) (*http.Response, error) {
		switch {
		case isRequestFor(r, http.MethodGet, image):
			return fail(r, next)
		case isRequestFor(r, http.MethodPut, image):
			m.hook.Store(nil)
		}
		return next(r)
	})
}

// endBodyInTheMiddle answers as MinIO does for a file with a wrong checksum in one block.
func endBodyInTheMiddle(r *http.Request, next transportFunc) (*http.Response, error) {
	resp, err := next(r)
	if readable := resp.ContentLength - layerSize/2; readable >= 0 {
		resp.Body = io.NopCloser(io.MultiReader(io.LimitReader(resp.Body, readable), iotest.ErrReader(io.ErrUnexpectedEOF)))
	}
	return resp, err
}
