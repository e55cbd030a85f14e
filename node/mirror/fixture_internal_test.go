package mirror

import (
	"cmp"
	"context"
	"encoding/json"
	"io"
	"log/slog"
	"net/http"
	"path"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"
	v1 "github.com/opencontainers/image-spec/specs-go/v1"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/network"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/mesh/ring"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/catalogtest"
	"github.com/flotilla-registry/flotilla/node/internal/deletion"
)

const mirroredRepo = "up.example/app"

// loneMirror is a mesh of one node, and its upstream. An image is named after its blobs: ab has the config a and the layer b.
type loneMirror struct {
	*Mirror
	t       *testing.T
	catalog *metadata.Catalog
	url     string
	disk    *fakeBlobs

	handler  atomic.Value   // the upstream's http.HandlerFunc; by default, serveUpstream
	listed   []string       // the upstream's list of tags
	statuses map[string]int // its answers by tag, digest or "list"; by default, it has all blobs and no manifest
	onHead   func()         // runs before the upstream answers about a blob or a manifest
	kept     sync.Map       // set of the tags that are pinned and running

	isProtectionLost atomic.Bool // Protection cannot read the catalog
}

// ViewTags implements deletion.TagViewer.
func (m *loneMirror) ViewTags(read func(*metadata.TagView) error) error {
	if m.isProtectionLost.Load() {
		return oci.ErrUnavailable
	}
	return m.catalog.ViewTags(read)
}

func runWithMirror(t *testing.T, name string, test func(*loneMirror)) {
	t.Run(name, func(t *testing.T) {
		simnet.RunSimulated(t, func(t *testing.T) { // retries take minutes
			m := &loneMirror{t: t, catalog: catalogtest.Found(t), statuses: map[string]int{}, onHead: func() {}}
			m.setHandler(m.serveUpstream)
			server := simnet.Of(t).StartServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { m.handler.Load().(http.HandlerFunc)(w, r) }))
			defer server.Close()
			m.url = server.URL
			m.Mirror = New(Config{
				ID: catalogtest.NodeID, Outside: true, Catalog: m.catalog, Network: network.New(simnet.Of(t)), Log: slog.New(slog.DiscardHandler),
				Ring:      func() *ring.Ring { return ring.New([]ring.Node{{ID: catalogtest.NodeID, Weight: 1}}, 1) },
				Immutable: func(repo, tag string) bool { return repo == mirroredRepo && tag == "fixed" },
				Held:      func(d digest.Digest) bool { return m.disk.contents[d] != "" },
				Public:    func(repo string) bool { return repo == "public" },
				Linking:   m.catalog.Linking,
				Pinned:    func(repo string, tags []string) (bool, error) { return m.isTagKept(repo, tags[0]), nil },
			})
			defer m.Close()
			m.disk = &fakeBlobs{contents: map[digest.Digest]string{}, failures: map[digest.Digest]error{}}
			m.Use(m.disk)
			m.Protection = deletion.NewSource(m, m.settings, func(from settings.Reader) (deletion.Protection, error) {
				_, isSynced, err := m.TagFilters(from)
				return deletion.Protection{IsImmutable: m.Immutable, IsRunning: m.isTagKept, IsSynced: isSynced}, err
			})
			m.setUpstream(admin.Upstream{})
			test(m)
		})
	})
}

// check may be called from the upstream's handler.
func (m *loneMirror) check(err error) {
	m.t.Helper()
	if err != nil {
		m.t.Error(err)
	}
}

func (m *loneMirror) isTagKept(repo, tag string) bool {
	_, isKept := m.kept.Load(tag)
	return isKept && repo == mirroredRepo
}

func (m *loneMirror) setHandler(h http.HandlerFunc) { m.handler.Store(h) }

func (m *loneMirror) serveUpstream(w http.ResponseWriter, r *http.Request) {
	switch path.Base(path.Dir(r.URL.Path)) {
	case "tags":
		w.WriteHeader(cmp.Or(m.statuses["list"], http.StatusOK))
		m.check(json.NewEncoder(w).Encode(map[string][]string{"tags": m.listed}))
	case "blobs":
		m.onHead()
		w.Header().Set("Content-Length", "1")
		w.WriteHeader(cmp.Or(m.statuses[path.Base(r.URL.Path)], http.StatusOK))
	case "manifests":
		m.onHead()
		w.Header().Set("Content-Type", oci.TypeImage)
		w.Header().Set("Docker-Content-Digest", digest.FromString("").String())
		w.WriteHeader(cmp.Or(m.statuses[path.Base(r.URL.Path)], http.StatusNotFound))
	}
}

func (m *loneMirror) setUpstream(u admin.Upstream) {
	u.Host = "up.example"
	u.URL = m.url
	m.putSetting("upstream/up.example", u)
}

// becomeSite makes the upstream the mesh's centre too, which serves all names without a host.
func (m *loneMirror) becomeSite() {
	username, _ := sitelist.Credentials("", "")
	m.putSetting("upstream/*", admin.Upstream{Host: "*", URL: m.url, Username: username})
}

func (m *loneMirror) putSetting(key string, value any) {
	encoded, encodeErr := json.Marshal(value)
	_, err := m.settings.Change(m.t.Context(), "", settings.Change{Key: key, Value: encoded})
	m.check(cmp.Or(encodeErr, err))
}

// clientOf returns the coordinator's client for the upstream of repo.
func (m *loneMirror) clientOf(repo string) *upstreamClient {
	client, err := m.clientFor(m.upstreams.Current().Lookup(repo))
	m.check(err)
	return client
}

func (m *loneMirror) goOffline() { m.setUpstream(admin.Upstream{Offline: true}) }

// pinForSites protects the earlier images of a tag.
func (m *loneMirror) pinForSites(tag string) {
	p := deletion.Protection{}.WithPinnedImages("pin", "sites", []admin.ImageName{{Repo: mirroredRepo, Tag: tag}})
	p.Pins[0].IsForSites = true
	m.Protection = deletion.NewSource(m.catalog, m.settings, func(settings.Reader) (deletion.Protection, error) { return p, nil })
}

func describeBlob(name string) oci.Descriptor {
	return oci.Descriptor{MediaType: "application/x-test", Digest: digest.FromString(name), Size: int64(len(name))}
}

func (m *loneMirror) encodeManifest(mediaType string, fields map[string]any) metadata.Put {
	fields["schemaVersion"] = 2
	body, encodeErr := json.Marshal(fields)
	parsed, err := oci.ParseManifest(mediaType, digest.FromBytes(body), body)
	m.check(cmp.Or(encodeErr, err))
	return metadata.Put{Manifest: parsed, Body: body}
}

func (m *loneMirror) encodeImage(name string) metadata.Put {
	var blobs []oci.Descriptor
	for blob := range strings.SplitSeq(name, "") {
		blobs = append(blobs, describeBlob(blob))
	}
	return m.encodeManifest(oci.TypeImage, map[string]any{"config": blobs[0], "layers": blobs[1:]})
}

func (m *loneMirror) putManifest(repo string, put metadata.Put, tags ...string) digest.Digest {
	put.Repo = repo
	put.Tags = tags
	m.check(m.storeManifest(m.t.Context(), put))
	return put.Manifest.Digest
}

// cache adds an image whose blobs have no links.
func (m *loneMirror) cache(repo, name string, tags ...string) digest.Digest {
	return m.putManifest(repo, m.encodeImage(name), tags...)
}

// store adds an image whose blobs have provisional links.
func (m *loneMirror) store(repo, name string, tags ...string) digest.Digest {
	d := m.cache(repo, name, tags...)
	for blob := range strings.SplitSeq(name, "") {
		m.check(m.catalog.LinkProvisionally(m.t.Context(), repo, digest.FromString(blob), 1, m.catalog.LogTime()))
	}
	return d
}

// storeIndex adds an index of entries such as "linux/amd64=a linux/arm64=b =c". The mesh need not have their images.
func (m *loneMirror) storeIndex(entries string, tags ...string) digest.Digest {
	var children []oci.Descriptor
	for entry := range strings.FieldsSeq(entries) {
		platform, name, _ := strings.Cut(entry, "=")
		image := m.encodeImage(name).Manifest
		child := oci.Descriptor{MediaType: oci.TypeImage, Digest: image.Digest, Size: image.Size}
		if parsed, isStated := oci.ParsePlatform(platform); isStated {
			child.Platform = &parsed
		}
		if platform == "unknown/unknown" {
			child.Annotations = map[string]string{"vnd.docker.reference.digest": digest.FromString("attested").String()}
		}
		children = append(children, child)
	}
	return m.putManifest(mirroredRepo, m.encodeManifest(oci.TypeIndex, map[string]any{"manifests": children}), tags...)
}

func parsePlatforms(names string) (platforms []v1.Platform) {
	for name := range strings.FieldsSeq(names) {
		platform, _ := oci.ParsePlatform(name)
		platforms = append(platforms, platform)
	}
	return platforms
}

// runSync adds a sync, and returns the outcome of its first run.
func (m *loneMirror) runSync(s admin.Sync) admin.SyncStatus {
	s.Repo = mirroredRepo
	_, err := m.AddSync(m.t.Context(), "", s, admin.EditOf[admin.SyncEdit](s))
	m.check(err)
	for deadline := time.Now().Add(time.Minute); time.Now().Before(deadline); time.Sleep(10 * time.Millisecond) {
		if running, _ := m.scheduler.AnswerPeer(m.t.Context(), ""); len(running) == 0 {
			return append(m.LastSyncs(), admin.SyncStatus{})[0]
		}
	}
	m.t.Fatal("the sync does not end")
	return admin.SyncStatus{}
}

// hookedCatalog calls onSync in place of catching up with the leader.
type hookedCatalog struct {
	Catalog
	onSync func() error
}

func (c hookedCatalog) Sync(context.Context) error { return c.onSync() }

// unreadableManifests fails to read the manifest d.
type unreadableManifests struct {
	Catalog
	d   digest.Digest
	err error
}

func (c unreadableManifests) ManifestHere(repo string, d digest.Digest) (metadata.Manifest, error) {
	if d == c.d {
		return metadata.Manifest{}, c.err
	}
	return c.Catalog.ManifestHere(repo, d)
}

// fakeBlobs has every blob that has no failure. It counts the readers that are open.
type fakeBlobs struct {
	Blobs
	contents map[digest.Digest]string
	failures map[digest.Digest]error
	readers  int
}

func (b *fakeBlobs) Adopt(_ context.Context, d digest.Digest) error { return b.failures[d] }

func (b *fakeBlobs) OpenFor(ctx context.Context, d digest.Digest, _ oci.Read) (io.ReadSeekCloser, int64, error) {
	return b.Open(ctx, d)
}

func (b *fakeBlobs) Open(_ context.Context, d digest.Digest) (io.ReadSeekCloser, int64, error) {
	b.readers++
	return fakeBlobReader{strings.NewReader(b.contents[d]), b}, int64(len(b.contents[d])), b.failures[d]
}

type fakeBlobReader struct {
	io.ReadSeeker
	blobs *fakeBlobs
}

func (r fakeBlobReader) Close() error {
	r.blobs.readers--
	return nil
}
