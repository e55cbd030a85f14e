package api_test

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"log/slog"
	"slices"
	"strings"
	"testing"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api"
	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/apitest"
	"github.com/flotilla-registry/flotilla/api/web"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/metadata"
)

// These senders of a handlerCase have no account.
const (
	operator  = "operator"
	anonymous = "anonymous"
)

// handlerCase is one request to a new fakeMesh. Its texts name digests by the keys of fakeMesh.digests.
type handlerCase struct {
	configure func(*api.Config, *metadata.Cluster)
	arrange   func(*fakeMesh)
	rights    string // of alice in the repository a; if set, she is the sender
	sender    string // root by default
	request   string // METHOD PATH [BODY]

	status int
	tags   string // what a:prod and b:prod name afterwards, with - for nothing; unchanged by default
	// shows and omits are parts of the transcript: the calls of the fakes, the audit log, the response, and describeLastChange.
	shows, omits []string
}

func runHandlerCases(t *testing.T, cases map[string]handlerCase) {
	t.Parallel()
	for name, c := range cases {
		t.Run(name, func(t *testing.T) { simnet.RunSimulated(t, c.run) })
	}
}

func (c handlerCase) run(t *testing.T) {
	m := newFakeMesh(t, c)
	if c.arrange != nil {
		c.arrange(m)
	}
	sender := cmp.Or(c.sender, root)
	m.addUser(root)
	if c.rights != "" {
		sender = alice
		m.addUser(alice)
		m.grant(c.rights)
	}
	wantTags := cmp.Or(c.tags, m.describeTags())
	start := len(m.transcript.String())
	got := m.send(sender, c.request)
	transcript := m.nameDigests(fmt.Sprintln(m.transcript.String()[start:], got.header, got.body, m.describeLastChange()))
	if tags := m.describeTags(); got.status != c.status || tags != wantTags {
		t.Errorf("got %d and the tags %s, want %d and %s", got.status, tags, c.status, wantTags)
	}
	for _, part := range slices.Concat(c.shows, c.omits) {
		if want := slices.Contains(c.shows, part); strings.Contains(transcript, part) != want {
			t.Errorf("want %s in the transcript: %t", part, want)
		}
	}
	if t.Failed() {
		t.Logf("%.2000s", transcript)
	}
}

// fakeMesh is a node whose repositories a and b have the images OLD and NEW, and the tag prod on NEW. The repository a is
// also called short. Fakes stand in for the rest of a mesh, and write their calls to the transcript.
type fakeMesh struct {
	*node
	apitest.Quotas
	apitest.BrokenImages
	apitest.Verifier
	apitest.Blocks
	apitest.Releases
	t          *testing.T
	transcript lines
	digests    map[string]digest.Digest
	hooks      map[string]func() error // by the name of the call

	mirrored                       string // a repository
	acceptsPushes                  bool   // although it is mirrored
	cached                         []oci.Descriptor
	blocked, unsigned, unreachable digest.Digest

	rollback    admin.RollbackPlan
	companions  []admin.Rollback // the moves that a rollback of one tag takes along
	expired     []metadata.Undeletion
	deletion    admin.Deletion
	undeletion  metadata.Undeletion
	hasMoreToDo bool   // after undeletion
	refusedTag  string // CheckTags refuses it, whatever its image is
}

func newFakeMesh(t *testing.T, c handlerCase) *fakeMesh {
	m := &fakeMesh{t: t, hooks: map[string]func() error{}, digests: map[string]digest.Digest{"LAYER": digest.FromString("layer of OLD")}}
	m.node = newNode(t, func(cfg *api.Config, cluster *metadata.Cluster) {
		withSecret(cfg, cluster)
		cfg.Blobs = fakeMeshBlobs{cfg.Blobs, m}
		cfg.Mirror = fakeMeshMirror{mesh: m}
		cfg.Audit = slog.New(slog.NewJSONHandler(&m.transcript, nil))
		cfg.Web = func(context.Context) web.Mesh { return web.Mesh{} }
		cfg.Admin.Quotas, cfg.Admin.Broken, cfg.Admin.Releases = m, m, m
		cfg.Admin.Deleter, cfg.Admin.Undeleter, cfg.Admin.Verifier, cfg.Admin.Blocks = m, m, m, m
		if c.configure != nil {
			c.configure(cfg, cluster)
		}
	})
	for _, repo := range []string{"a", "b"} {
		for _, name := range []string{"OLD", "NEW"} {
			m.push(repo, name, "prod")
		}
	}
	return m
}

// manifestOf returns an image with the config "config of NAME", the layer "layer of NAME", and further fields.
func manifestOf(name, fields string) string {
	return fmt.Sprintf(`{"schemaVersion":2,"mediaType":%q,"config":%s,"layers":[%s]%s}`, oci.TypeImage,
		descriptor("application/vnd.oci.image.config.v1+json", "config of "+name),
		descriptor("application/vnd.oci.image.layer.v1.tar", "layer of "+name), fields)
}

// push stores an image. Its blobs are only linked, which saves their writes to the disk.
func (m *fakeMesh) push(repo, name, tag string) {
	m.link(repo, "config of "+name)
	m.link(repo, "layer of "+name)
	m.digests[name] = digest.FromString(manifestOf(name, ""))
	m.prepare("PUT /v2/" + repo + "/manifests/" + tag + " " + manifestOf(name, ""))
}

func (m *fakeMesh) link(repo, content string) {
	if err := m.catalog.LinkBlob(m.t.Context(), repo, digest.FromString(content), int64(len(content)), m.catalog.LogTime()); err != nil {
		m.t.Fatal(err)
	}
}

func (m *fakeMesh) addUser(name string) {
	if _, _, err := m.auth.AddUser(m.t.Context(), "test", name, strings.Repeat(name, 3), name == root); err != nil {
		m.t.Fatal(err)
	}
}

func (m *fakeMesh) grant(rights string) {
	m.apply(m.t, `rules: [{who: [alice], repositories: [a], allow: [`+rights+`]}]`)
}

func (m *fakeMesh) makeProdImmutable() {
	m.apply(m.t, `immutable: [{repositories: [b], tags: [prod]}]`)
}

// prepare sends a request that must succeed, before the mesh has accounts.
func (m *fakeMesh) prepare(request string) {
	if got := m.send(anonymous, request); got.status >= 300 {
		m.t.Fatalf("%s: got %d %s", request, got.status, got.body)
	}
}

func (m *fakeMesh) send(sender, request string) reply {
	for name, d := range m.digests {
		request = strings.ReplaceAll(request, name, d.String())
	}
	method, rest, _ := strings.Cut(request, " ")
	path, body, _ := strings.Cut(rest, " ")
	header := as(sender)
	switch sender {
	case operator:
		header["Authorization"] = "Bearer 1.good"
	case anonymous:
		clear(header)
	}
	if !strings.HasPrefix(path, "/v2/") && !strings.HasPrefix(path, "/flotilla/") {
		header["Accept"] = "text/html"
	}
	return ask(m.handler, method, "http://mesh.lan"+path, header, body)
}

func (m *fakeMesh) nameDigests(text string) string {
	for name, d := range m.digests {
		text = strings.ReplaceAll(text, d.String(), name)
	}
	return text
}

func (m *fakeMesh) describeTags() string {
	var names []string
	for _, repo := range []string{"a", "b"} {
		tag, err := m.catalog.TagHere(repo, "prod")
		if err != nil {
			m.t.Fatal(err)
		}
		names = append(names, cmp.Or(tag.Digest.String(), "-"))
	}
	return m.nameDigests(strings.Join(names, " "))
}

func (m *fakeMesh) describeLastChange() string {
	changes, err := m.catalog.History(m.t.Context(), 0, 1, func(string, []string) bool { return true })
	if err != nil || len(changes.Items) == 0 {
		m.t.Fatalf("no history: %v", err)
	}
	return "changed by " + changes.Items[0].By
}

// call records a call as NAME[ARGUMENTS], and returns the result of its hook.
func (m *fakeMesh) call(name string, arguments ...any) error {
	fmt.Fprintf(&m.transcript, "%s%v\n", name, arguments)
	if hook := m.hooks[name]; hook != nil {
		return hook()
	}
	return nil
}

func (m *fakeMesh) fail(name string, err error) { m.hooks[name] = func() error { return err } }

// during makes a change inside the next call of that name.
func (m *fakeMesh) during(name string, change func()) {
	m.hooks[name] = func() error {
		delete(m.hooks, name)
		change()
		return nil
	}
}

func listDigests(manifests []oci.Manifest) (ds []digest.Digest) {
	for _, manifest := range manifests {
		ds = append(ds, manifest.Digest)
	}
	return ds
}

func (m *fakeMesh) CheckUpload(_ context.Context, repo string) error {
	return m.call("CheckUpload", repo)
}

func (m *fakeMesh) CheckManifests(_ context.Context, repo string, manifests []oci.Manifest, areAttachments bool) error {
	return m.call("CheckManifests", repo, listDigests(manifests), areAttachments)
}

func (m *fakeMesh) Reserve(_ context.Context, repo string, manifests []oci.Manifest, check, commit func() error) error {
	if err := cmp.Or(m.call("Reserve", repo, listDigests(manifests)), check()); err != nil {
		return err
	}
	return commit()
}

func (m *fakeMesh) CheckTags(ctx context.Context, tags []metadata.TagTarget, added []oci.Manifest, load oci.ManifestLoader) (err error) {
	for _, manifest := range added {
		if _, _, err := load(ctx, manifest.Digest); err != nil {
			return err
		}
	}
	var names []string
	for _, tag := range tags {
		name := fmt.Sprintf("%s:%s@%s", tag.Repo, tag.Tag, tag.Digest)
		if !tag.Set.IsZero() {
			name += "(put back)"
		}
		names = append(names, name)
		isSignature := func(other metadata.TagTarget) bool { return oci.AttachedTo(other.Tag) == tag.Digest }
		lacksSignature := tag.Digest == m.unsigned && !slices.ContainsFunc(tags, isSignature)
		if lacksSignature || tag.Tag == m.refusedTag {
			err = oci.ErrDenied.Because("no signature")
		}
	}
	slices.Sort(names)
	return cmp.Or(m.call("CheckTags", names, listDigests(added)), err)
}

func (*fakeMesh) CountBlocks() int { return 0 }

func (m *fakeMesh) CheckImage(ctx context.Context, repo string, root digest.Digest, loadPending oci.ManifestLoader) error {
	load := func(ctx context.Context, d digest.Digest) (oci.Manifest, []byte, error) {
		manifest, body, err := metadata.NewLoader(m.catalog, repo, nil)(ctx, d)
		if err != nil && loadPending != nil {
			return loadPending(ctx, d)
		}
		return manifest, body, err
	}
	err := m.call("CheckImage", repo, root)
	for v := range oci.Walk(ctx, root, load, oci.WalkFilter{}) {
		if m.blocked != "" && v.Digest == m.blocked {
			return oci.NewBlockedError(v.Digest, "bad")
		}
	}
	return err
}

type fakeMeshBlobs struct {
	api.Blobs
	mesh *fakeMesh
}

func (b fakeMeshBlobs) Put(ctx context.Context, d digest.Digest, size int64, content io.Reader) error {
	if err := b.mesh.call("PutBlob", d); err != nil {
		return err
	}
	return b.Blobs.Put(ctx, d, size, content)
}

func (b fakeMeshBlobs) OpenFor(ctx context.Context, d digest.Digest, _ oci.Read) (io.ReadSeekCloser, int64, error) {
	return b.Open(ctx, d)
}

func (b fakeMeshBlobs) Open(ctx context.Context, d digest.Digest) (io.ReadSeekCloser, int64, error) {
	if err := b.mesh.call("ReadBlob", d); err != nil {
		return nil, 0, err
	}
	return b.Blobs.Open(ctx, d)
}

func (b fakeMeshBlobs) HasLiveCopy(_ context.Context, d digest.Digest) bool {
	return d != b.mesh.unreachable
}

func (b fakeMeshBlobs) ConfirmInTwoZones(_ context.Context, list func() ([]digest.Digest, error)) error {
	ds, err := list()
	return cmp.Or(b.mesh.call("Confirm", ds), err)
}

// fakeMeshMirror has the manifests that the mesh stores, and the blobs in fakeMesh.cached.
type fakeMeshMirror struct {
	apitest.Mirror
	mesh *fakeMesh
}

func (f fakeMeshMirror) Resolve(_, name string) (string, bool) {
	if name == "short" {
		return "a", true
	}
	return name, name != "" && name == f.mesh.mirrored
}

func (f fakeMeshMirror) Pushes(string) error { return failIf(!f.mesh.acceptsPushes, oci.ErrDenied) }

func (f fakeMeshMirror) OnLoss(_ context.Context, repos []string) error {
	return f.mesh.call("OnLoss", repos)
}

func (f fakeMeshMirror) Manifest(ctx context.Context, repo string, ref oci.Reference) (digest.Digest, string, error) {
	stored, err := f.mesh.catalog.Manifest(ctx, repo, ref)
	return stored.Digest, "the upstream is slow", err
}

func (f fakeMeshMirror) ManifestOfAge(ctx context.Context, repo string, ref oci.Reference) (digest.Digest, string, error) {
	return f.Manifest(ctx, repo, ref)
}

func (fakeMeshMirror) Referrers(context.Context, string, digest.Digest) ([]oci.Descriptor, string, error) {
	return nil, "", nil
}

func (f fakeMeshMirror) Missing(_ context.Context, _ string, d digest.Digest) []oci.Descriptor {
	if d != f.mesh.digests["OLD"] {
		return nil
	}
	return f.mesh.cached
}

func (f fakeMeshMirror) Blob(_ context.Context, repo string, d digest.Digest) (int64, error) {
	for _, b := range f.mesh.cached {
		if repo == f.mesh.mirrored && b.Digest == d {
			return b.Size, nil
		}
	}
	return 0, oci.ErrBlobUnknown
}

func (f fakeMeshMirror) Open(ctx context.Context, repo string, d digest.Digest, _ oci.Read) (io.ReadSeekCloser, int64, error) {
	if err := f.mesh.call("Open", repo, d); err != nil {
		return nil, 0, err
	}
	return f.mesh.cfg.Blobs.Open(ctx, d)
}

// cacheOldLayer makes the repository a mirrored and open to pushes, with the layer of OLD only as cached content.
func (m *fakeMesh) cacheOldLayer() {
	const content = "layer of OLD"
	m.prepare("DELETE /v2/a/blobs/LAYER")
	m.cached = []oci.Descriptor{{Digest: m.pushBlob(m.t, "cache", content), Size: int64(len(content))}}
	m.mirrored = "a"
	m.acceptsPushes = true
}

// signOld attaches the image SIGNATURE to OLD in the repository a, and returns its tag.
func (m *fakeMesh) signOld() string {
	tag := oci.AttachmentTags(m.digests["OLD"])[0]
	m.push("a", "SIGNATURE", tag)
	return tag
}

func inOrder(changes ...func(*fakeMesh)) func(*fakeMesh) {
	return func(m *fakeMesh) {
		for _, change := range changes {
			change(m)
		}
	}
}
