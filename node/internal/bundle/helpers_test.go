package bundle

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"iter"
	"log/slog"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api"
	"github.com/flotilla-registry/flotilla/api/admin"
	format "github.com/flotilla-registry/flotilla/api/bundle"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/disk"
	"github.com/flotilla-registry/flotilla/node/internal/catalogtest"
	"github.com/flotilla-registry/flotilla/node/internal/deletion"
	"github.com/flotilla-registry/flotilla/node/internal/edge"
	"github.com/flotilla-registry/flotilla/node/mirror"
)

// testMesh is a Service on a real catalog, disk and applier. The test sets its list and its secrets.
type testMesh struct {
	*Service
	t       *testing.T
	catalog *metadata.Catalog
	store   *disk.Store
	list    sitelist.List
	secrets []string
	elapsed time.Duration // on the applier's clock
}

// localBlobs is the blob store of a mesh with one node.
type localBlobs struct {
	mirror.Blobs // only Open and Adopt are called
	store        *disk.Store
}

func (b localBlobs) Open(ctx context.Context, d digest.Digest) (io.ReadSeekCloser, int64, error) {
	return b.store.Open(ctx, d)
}

func (b localBlobs) OpenUncached(ctx context.Context, d digest.Digest) (io.ReadSeekCloser, int64, error) {
	return b.store.Open(ctx, d)
}

func (b localBlobs) Put(ctx context.Context, d digest.Digest, size int64, r io.Reader) error {
	return b.store.Put(ctx, d, size, r)
}

func (b localBlobs) Renew(ctx context.Context, d digest.Digest) error    { return b.store.Renew(ctx, d) }
func (localBlobs) ExpectBlobs(context.Context, iter.Seq[int64])          {}
func (b localBlobs) HasLiveCopy(_ context.Context, d digest.Digest) bool { return b.store.Has(d) }
func (localBlobs) Adopt(context.Context, digest.Digest) error            { return nil }

// cachingMirror mirrors docker.io, and has cached whatever is on the disk.
type cachingMirror struct {
	Mirror
	store *disk.Store
}

func (cachingMirror) Resolve(_, name string) (string, bool) {
	return name, strings.HasPrefix(name, "docker.io/")
}

func (cachingMirror) Wants(string) bool { return false }

func (c cachingMirror) Blob(_ context.Context, _ string, d digest.Digest) (int64, error) {
	size, _ := c.store.Touch(d)
	return size, nil
}

func (c cachingMirror) Open(ctx context.Context, _ string, d digest.Digest, _ oci.Read) (io.ReadSeekCloser, int64, error) {
	return c.store.Open(ctx, d)
}

func newTestMesh(t *testing.T, capacity int64) *testMesh {
	m := &testMesh{t: t, secrets: []string{"first"}, list: sitelist.List{Format: sitelist.Format, Centre: "centre/1"}}
	m.catalog = catalogtest.Found(t)
	var err error
	m.store, err = disk.Open(disk.Config{Dir: t.TempDir(), Capacity: capacity})
	m.must(err)
	t.Cleanup(func() { _ = m.store.Close() })
	log, blobs := slog.New(slog.DiscardHandler), localBlobs{store: m.store}
	local := mirror.New(mirror.Config{Catalog: m.catalog, HasLiveCopy: blobs.HasLiveCopy, Log: log})
	local.Use(blobs)
	t.Cleanup(local.Close)
	isImmutable := func(_, tag string) bool { return tag == "fixed" }
	m.Service = New(Config{
		Catalog: m.catalog, Settings: api.Settings(m.catalog), Blobs: blobs, Disk: m.store, Mirror: cachingMirror{store: m.store}, Lists: m, Sealer: m,
		ReadManifest: m.readBlob, IsImmutable: isImmutable, Log: log,
		BuildReceipt: func(context.Context) (admin.Receipt, error) { return admin.Receipt{}, nil },
		Storage:      func() (float64, bool) { return 1, false }, FormatSize: func(n int64) string { return fmt.Sprint(n) },
		Applier: edge.NewApplier(edge.ApplierConfig{
			Protection: protectNothing(m.catalog),
			Catalog:    m.catalog, Ledger: edge.NewLedgerStore(api.Settings(m.catalog)), Mesh: local.MeshCopier(), ReadManifest: m.readBlob,
			Immutable: isImmutable, Purge: m.purge, Now: func() time.Time { return time.Now().Add(m.elapsed) }, Log: log,
		}),
	})
	return m
}

// newPair returns a centre, and its enrolled site ship-3, whose disk holds capacity bytes unless that is 0.
func newPair(t *testing.T, capacity int64) (centre, site *testMesh) {
	centre, site = newTestMesh(t, 0), newTestMesh(t, capacity)
	site.must(site.TrustCentre(t.Context(), sitelist.EnrolResponse{Name: "ship-3", Allow: []string{"**"}, SigningKeys: []string{"newer:key", centre.publicKey()}}))
	return centre, site
}

func (m *testMesh) must(err error) {
	m.t.Helper()
	if err != nil {
		m.t.Fatal(err)
	}
}

func (m *testMesh) ListForSite(context.Context, string) (sitelist.List, error) { return m.list, nil }

func (m *testMesh) ListForPins(context.Context, []admin.SitePin) (sitelist.List, error) {
	return m.list, nil
}

func (m *testMesh) Seal(_, text string) ([]byte, error) {
	return []byte(m.secrets[0] + " " + text), nil
}

func (m *testMesh) Unseal(_ string, sealed []byte) (string, bool, error) {
	secret, text, _ := strings.Cut(string(sealed), " ")
	if !slices.Contains(m.secrets, secret) {
		return "", false, errors.New("another secret")
	}
	return text, secret == m.secrets[0], nil
}

func (m *testMesh) readBlob(ctx context.Context, d digest.Digest) ([]byte, error) {
	f, _, err := m.store.Open(ctx, d)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	return io.ReadAll(f)
}

func (m *testMesh) purge(ctx context.Context) (freed int64) {
	sizes := map[digest.Digest]int64{}
	m.must(m.store.Walk(ctx, "", func(d digest.Digest, size int64, _ time.Time) bool { sizes[d] = size; return true }))
	for d, size := range sizes {
		if isNamed, _ := m.catalog.Referenced([]digest.Digest{d}); !isNamed[0] {
			_, err := m.store.Remove(d, time.Now().Add(time.Hour))
			m.must(err)
			freed += size
		}
	}
	return freed
}

func (m *testMesh) publicKey() string {
	keys, err := m.PublicKeys(m.t.Context())
	m.must(err)
	return keys[0]
}

func digestOf(content string) digest.Digest { return digest.FromString(content) }

func pad(text string, size int) string { return text + strings.Repeat(".", size-len(text)) }

func describe(mediaType string, content []byte) string {
	return fmt.Sprintf(`{"mediaType":%q,"digest":%q,"size":%d}`, mediaType, digest.FromBytes(content), len(content))
}

// push stores an image whose config and layers have the given contents.
func (m *testMesh) push(repo string, blobs ...string) format.Manifest {
	return m.pushWith(repo, "", blobs...)
}

func (m *testMesh) pushWith(repo, fields string, blobs ...string) format.Manifest {
	m.t.Helper()
	ctx := m.t.Context()
	var descriptors []string
	for _, blob := range blobs {
		m.must(m.store.Put(ctx, digestOf(blob), int64(len(blob)), strings.NewReader(blob)))
		m.must(m.catalog.LinkBlob(ctx, repo, digestOf(blob), int64(len(blob)), m.catalog.LogTime()))
		descriptors = append(descriptors, describe("application/vnd.example", []byte(blob)))
	}
	body := fmt.Appendf(nil, `{"schemaVersion":2,"config":%s,"layers":[%s]%s}`, descriptors[0], strings.Join(descriptors[1:], ","), fields)
	parsed, err := oci.ParseManifest("", digest.FromBytes(body), body)
	m.must(err)
	manifest := format.Manifest{Manifest: parsed, Body: body}
	m.must((&importRun{Service: m.Service}).storeManifest(ctx, repo, manifest))
	return manifest
}

func (m *testMesh) unlink(repo string, blobs ...string) {
	for _, blob := range blobs {
		if _, err := m.catalog.BlobHere(repo, digestOf(blob)); err == nil {
			_, err = m.catalog.UnlinkBlob(m.t.Context(), repo, digestOf(blob))
			m.must(err)
		}
	}
}

func entry(name string, manifest format.Manifest) sitelist.Image {
	repo, tag, _ := strings.Cut(name, ":")
	return sitelist.Image{Repo: repo, Tag: tag, Digest: manifest.Digest, Referrers: "some"}
}

func (m *testMesh) setList(images ...sitelist.Image) {
	sitelist.SortImages(images)
	m.list.Images, m.list.Index = images, m.list.Index+1
	m.list.Hash = m.list.ComputeHash()
}

func (m *testMesh) export(have []digest.Digest) []byte {
	m.t.Helper()
	return m.exportRequest(admin.BundleRequest{Site: "ship-3", Have: have})
}

func (m *testMesh) exportRequest(req admin.BundleRequest) []byte {
	m.t.Helper()
	var archive bytes.Buffer
	m.must(m.Export(m.t.Context(), &archive, "", "centre.example", req))
	return archive.Bytes()
}

func (m *testMesh) importArchive(archive []byte, opts admin.ImportOptions) admin.BundleImport {
	m.t.Helper()
	result, err := m.Import(m.t.Context(), bytes.NewReader(archive), "", opts)
	m.must(err)
	return result
}

func (m *testMesh) inventory() []digest.Digest {
	inventory, err := m.Inventory(m.t.Context(), nil)
	m.must(err)
	return inventory.Blobs
}

// expectTag checks that a tag names a complete image. The zero manifest stands for an absent tag.
func (m *testMesh) expectTag(name string, want format.Manifest) {
	m.t.Helper()
	repo, tag, _ := strings.Cut(name, ":")
	if got, err := m.catalog.TagHere(repo, tag); err != nil || got.Digest != want.Digest {
		m.t.Fatalf("%s names %q (%v), want %q", name, got.Digest, err, want.Digest)
	}
	if want.Digest != "" {
		m.expectComplete(repo, want)
	}
}

func (m *testMesh) expectComplete(repo string, want format.Manifest) {
	m.t.Helper()
	_, err := m.catalog.ManifestHere(repo, want.Digest)
	m.must(err)
	for _, blob := range want.Blobs {
		if _, err := m.catalog.BlobHere(repo, blob.Digest); err != nil || !m.store.Has(blob.Digest) {
			m.t.Fatalf("%s lacks %s: %v", repo, blob.Digest, err)
		}
	}
}

func protectNothing(c *metadata.Catalog) *deletion.Source {
	return deletion.NewSource(c, api.Settings(c), func(settings.Reader) (deletion.Protection, error) { return deletion.Protection{}, nil })
}
