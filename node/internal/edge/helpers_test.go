package edge

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api"
	"github.com/flotilla-registry/flotilla/api/auth"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/catalogtest"
	"github.com/flotilla-registry/flotilla/node/internal/deletion"
	"github.com/flotilla-registry/flotilla/node/mirror"
)

const (
	testNodeID = catalogtest.NodeID
	layerSize  = 1000
)

// testMesh is an Applier on a real Catalog. Its blobs are only digests, each of layerSize bytes.
type testMesh struct {
	*Applier
	mirror.Blobs // only Open and Adopt are called
	t            *testing.T
	catalog      *metadata.Catalog
	elapsed      atomic.Int64 // the injected clock, as a time.Duration
	blobs        sync.Map     // set of digests
	index        uint64       // of the last list
}

func newTestMesh(t *testing.T) *testMesh {
	m := &testMesh{t: t, catalog: catalogtest.Found(t)}
	log := slog.New(slog.DiscardHandler)
	local := mirror.New(mirror.Config{Catalog: m.catalog, Log: log})
	local.Use(m)
	t.Cleanup(local.Close)
	m.Applier = NewApplier(ApplierConfig{
		Catalog: m.catalog, Ledger: NewLedgerStore(api.Settings(m.catalog)), Mesh: local.MeshCopier(), Purge: m.purge, Now: m.now, Log: log,
		Protection: deletion.NewSource(m.catalog, api.Settings(m.catalog), protectImmutable),
		Immutable:  func(_, tag string) bool { return tag == "fixed" },
	})
	return m
}

func protectImmutable(from settings.Reader) (p deletion.Protection, err error) {
	p.IsImmutable, err = auth.ImmutableTags(from)
	return p, err
}

func (m *testMesh) must(err error) {
	m.t.Helper()
	if err != nil {
		m.t.Fatal(err)
	}
}

// now begins at noon in UTC.
func (m *testMesh) now() time.Time {
	return time.Date(2030, 1, 15, 12, 0, 0, 0, time.UTC).Add(time.Duration(m.elapsed.Load()))
}

func (m *testMesh) advance(d time.Duration) { m.elapsed.Add(int64(d)) }

type emptyBlob struct{ io.ReadSeeker }

func (emptyBlob) Close() error { return nil }

func (m *testMesh) OpenFor(ctx context.Context, d digest.Digest, _ oci.Read) (io.ReadSeekCloser, int64, error) {
	return m.Open(ctx, d)
}

func (m *testMesh) Open(_ context.Context, d digest.Digest) (io.ReadSeekCloser, int64, error) {
	if _, ok := m.blobs.Load(d); !ok {
		return nil, 0, oci.ErrBlobUnknown
	}
	return emptyBlob{bytes.NewReader(nil)}, layerSize, nil
}

func (m *testMesh) Adopt(context.Context, digest.Digest) error { return nil }

func (m *testMesh) purge(context.Context) (freed int64) {
	for d := range m.blobs.Range {
		if isNamed, err := m.catalog.Referenced([]digest.Digest{d.(digest.Digest)}); err == nil && !isNamed[0] {
			m.blobs.Delete(d)
			freed += layerSize
		}
	}
	return freed
}

// testImage is a manifest with the manifests and blobs below it.
type testImage struct {
	oci.Manifest
	body     []byte
	children []testImage
}

func descriptorJSON(mediaType string, d digest.Digest, more string) string {
	return fmt.Sprintf(`{"mediaType":%q,"digest":%q,"size":%d%s}`, mediaType, d, layerSize, more)
}

func parseImage(mediaType, body string, children ...testImage) testImage {
	parsed, err := oci.ParseManifest(mediaType, digest.FromString(body), []byte(body))
	if err != nil {
		panic(err)
	}
	return testImage{parsed, []byte(body), children}
}

// newImage returns an image whose config has the digest of name, and whose layers have those of layers.
func newImage(name string, layers ...string) testImage { return newImageWith(name, "", layers...) }

func newImageWith(name, fields string, layers ...string) testImage {
	for i, layer := range layers {
		layers[i] = descriptorJSON("application/vnd.oci.image.layer.v1.tar", digest.FromString(layer), "")
	}
	config := descriptorJSON("application/vnd.oci.image.config.v1+json", digest.FromString(name), "")
	return parseImage(oci.TypeImage, `{"schemaVersion":2,"config":`+config+`,"layers":[`+strings.Join(layers, ",")+`]`+fields+`}`)
}

func newReferrer(name string, subject testImage) testImage {
	return newImageWith(name, `,"subject":`+descriptorJSON(oci.TypeImage, subject.Digest, ""))
}

// newIndex returns an index of images for linux/amd64 and linux/arm64.
func newIndex(name string) testImage {
	var children []testImage
	var entries []string
	for _, arch := range []string{"amd64", "arm64"} {
		child := newImage(name + arch)
		children = append(children, child)
		entries = append(entries, descriptorJSON(oci.TypeImage, child.Digest, `,"platform":{"os":"linux","architecture":"`+arch+`"}`))
	}
	return parseImage(oci.TypeIndex, `{"schemaVersion":2,"manifests":[`+strings.Join(entries, ",")+`]}`, children...)
}

// as returns the image's entry under a name such as app:stable.
func (i testImage) as(name string) sitelist.Image {
	return sitelist.Image{Repo: parseName(name).Repo, Tag: parseName(name).Tag, Digest: i.Digest}
}

func inGroup(images ...sitelist.Image) []sitelist.Image {
	for i := range images {
		images[i].Group = "release"
	}
	return images
}

func (m *testMesh) storeManifest(ctx context.Context, repo string, i testImage) error {
	parsed := i.Manifest
	parsed.Optional, parsed.Blobs = parsed.Blobs, nil
	return m.catalog.PutManifest(ctx, metadata.Put{Repo: repo, Manifest: parsed, Body: i.body})
}

// place stores the manifests and blobs of images as an import does.
func (m *testMesh) place(repo string, images ...testImage) {
	m.t.Helper()
	for _, i := range images {
		m.must(m.storeManifest(m.t.Context(), repo, i))
		for _, b := range i.Blobs {
			m.blobs.Store(b.Digest, nil)
		}
		m.place(repo, i.children...)
	}
}

// newList returns the next list of the centre "centre/1".
func (m *testMesh) newList(images ...sitelist.Image) sitelist.List {
	m.index++
	list := sitelist.List{Format: sitelist.Format, Centre: "centre/1", Index: m.index, Images: slices.Clone(images)}
	sitelist.SortImages(list.Images)
	list.Hash = list.ComputeHash()
	return list
}

func (m *testMesh) applyList(list sitelist.List, opts ApplyOptions) ApplyResult {
	m.t.Helper()
	opts.Offline = true
	result, err := m.Apply(m.t.Context(), list, opts)
	m.must(err)
	return result
}

func (m *testMesh) apply(images ...sitelist.Image) ApplyResult {
	m.t.Helper()
	return m.applyList(m.newList(images...), ApplyOptions{})
}

// expectTag checks what a tag names. The zero image stands for an absent tag.
func (m *testMesh) expectTag(name string, want testImage) {
	m.t.Helper()
	if got, err := m.readTag(parseName(name)); err != nil || got != want.Digest {
		m.t.Fatalf("%s names %q (%v), want %q", name, got, err, want.Digest)
	}
}

// expectStored checks that the repository has, or lacks, the manifests of images and the links of their configs.
func (m *testMesh) expectStored(repo string, want bool, images ...testImage) {
	m.t.Helper()
	for n, i := range images {
		_, err := m.catalog.ManifestHere(repo, i.Digest)
		blobErr := err
		if len(i.Blobs) > 0 {
			_, blobErr = m.catalog.BlobHere(repo, i.Blobs[0].Digest)
		}
		if (err == nil) != want || (blobErr == nil) != want {
			m.t.Fatalf("image %d: manifest: %v, config: %v; want it stored: %t", n, err, blobErr, want)
		}
		m.expectStored(repo, want, i.children...)
	}
}
