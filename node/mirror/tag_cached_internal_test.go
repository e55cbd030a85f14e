package mirror

import (
	"context"
	"errors"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/mesh/upstream"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/mirror/internal/syncs"
)

// cacheImageOrIndex adds the manifest of an image such as "ab", or of an index such as "linux/amd64=ab".
func (m *loneMirror) cacheImageOrIndex(name string, tags ...string) digest.Digest {
	if strings.Contains(name, "=") {
		return m.storeIndex(name, tags...)
	}
	return m.cache(mirroredRepo, name, tags...)
}

func (m *loneMirror) digestOf(image string) digest.Digest {
	return m.encodeImage(image).Manifest.Digest
}

// addMoveImages gives the mesh the images a, b and s, of which s states a platform, and only the manifests of c and d.
// It cannot read the manifest of u.
func (m *loneMirror) addMoveImages() {
	m.store(mirroredRepo, "a")
	m.store(mirroredRepo, "b")
	m.store(mirroredRepo, "sa")
	m.disk.contents[digest.FromString("s")] = `{"os":"linux","architecture":"arm64"}`
	m.cache(mirroredRepo, "c")
	m.cache(mirroredRepo, "d")
	m.Catalog = unreadableManifests{m.Catalog, m.store(mirroredRepo, "u"), oci.ErrUnavailable}
}

func describePlan(plan movePlan) string {
	switch {
	case plan.isReady():
		return "move"
	case plan.isAwaitingPull:
		return "wait"
	}
	return "fetch"
}

func TestACachedTagKeepsItsImageUntilTheNewOneServesTheSamePlatforms(t *testing.T) {
	t.Parallel()
	const both = "linux/amd64=a linux/arm64=b"
	pull := func(m *loneMirror) { m.recordStartedPull(mirroredRepo, m.digestOf("p"), pulledLayer) }
	silence := func(m *loneMirror) {
		m.Locate = func(context.Context, []digest.Digest) (map[digest.Digest][]string, bool) { return nil, false }
	}
	delay := func(m *loneMirror) {
		m.Locate = func(ctx context.Context, ds []digest.Digest) (map[digest.Digest][]string, bool) {
			<-ctx.Done()
			return nil, true
		}
	}
	runWithMirror(t, "plans", func(m *loneMirror) {
		m.addMoveImages()
		client := m.clientOf(mirroredRepo)

		for name, row := range map[string]struct {
			arrange        func(*loneMirror)
			from, to, want string
		}{
			"a complete image":                  {from: "a", to: "b", want: "move"},
			"an incomplete image":               {from: "a", to: "c", want: "wait"},
			"nothing to lose":                   {from: "c", to: "d", want: "move"},
			"the old image is being pulled":     {arrange: pull, from: "p", to: "d", want: "wait"},
			"a silent member may have it":       {arrange: silence, from: "c", to: "d", want: "wait"},
			"the members answer too late":       {arrange: delay, from: "c", to: "d", want: "wait"},
			"all platforms are complete":        {from: both, to: "linux/amd64=b linux/arm64=a", want: "move"},
			"a served platform lacks a blob":    {from: both, to: "linux/amd64=b linux/arm64=c", want: "fetch"},
			"a served platform is absent":       {from: both, to: "linux/amd64=b linux/arm64=z", want: "fetch"},
			"a platform was not served":         {from: "linux/amd64=a linux/arm64=d", to: "linux/amd64=b linux/arm64=c", want: "move"},
			"the old config names the platform": {from: "sa", to: "linux/amd64=b linux/arm64=c", want: "fetch"},
			"the old image has no platform":     {from: "a", to: "linux/amd64=b linux/arm64=c", want: "move"},
			"an index becomes an image":         {from: both, to: "b", want: "move"},
			"only a new attestation is cached":  {from: "a", to: "linux/amd64=c unknown/unknown=b", want: "wait"},
			"only an old attestation is cached": {from: "linux/amd64=c unknown/unknown=b", to: "d", want: "move"},
			"the old image is unreadable":       {from: "linux/amd64=u", to: "b", want: "wait"},
			"a new image is unreadable":         {from: "a", to: "linux/amd64=b linux/arm64=u", want: "wait"},
		} {
			from := m.cacheImageOrIndex(row.from)
			pending := pendingMove{reference{mirroredRepo, name}, m.cacheImageOrIndex(row.to)}
			m.Locate = nil
			if row.arrange != nil {
				row.arrange(m)
			}

			if got := describePlan(m.planMoveForClient(m.t.Context(), mirroredRepo, from, pending.to)); got != row.want {
				m.t.Errorf("%s: the plan is to %s; want to %s", name, got, row.want)
			}
			if client.isAboutToMove(m.t.Context(), pending, from) {
				m.t.Errorf("%s: the tag is about to move before it was found to lag", name)
			}

			isReady := row.want == "move"
			if isDeferred := client.deferCachedMove(m.t.Context(), pending, from); isDeferred == isReady {
				m.t.Errorf("%s: the move is deferred: %t; want %t", name, isDeferred, !isReady)
			}
			if isNear := client.isAboutToMove(m.t.Context(), pending, from); isNear != isReady {
				m.t.Errorf("%s: the lagging tag is about to move: %t; want %t", name, isNear, isReady)
			}
			if client.isAboutToMove(m.t.Context(), pending, pending.to) {
				m.t.Errorf("%s: the tag is about to move to the image that it has", name)
			}
		}
	})
}

type unreadableSettings struct{ settings.Store }

func (unreadableSettings) List(string) ([]settings.Record, error) { return nil, oci.ErrUnavailable }

func TestATagIsOnlyCachedIfItsSyncsAndPinsAreKnownToBeAbsent(t *testing.T) {
	t.Parallel()
	runWithMirror(t, "tags", func(m *loneMirror) {
		m.putSetting("sync/1", admin.Sync{Repo: mirroredRepo, Tags: []string{"synced"}})
		m.PinnedTag = func(_, tag string) (PinnedTag, error) {
			if tag == "unreadable" {
				return PinnedTag{}, oci.ErrUnavailable
			}
			return PinnedTag{IsPinned: tag == "pinned"}, nil
		}

		for _, tag := range []string{"cached", "synced", "pinned", "unreadable"} {
			if got := m.isOnlyCached(reference{mirroredRepo, tag}); got != (tag == "cached") {
				m.t.Errorf("the %s tag is only cached: %t; want %t", tag, got, !got)
			}
		}

		m.syncs = syncs.NewStore(unreadableSettings{m.settings}, m.upstreams, nil, m.Log)
		if m.isOnlyCached(reference{mirroredRepo, "cached"}) {
			m.t.Error("with unreadable syncs, a tag is only cached; want it left to them")
		}
	})
}

// hookedImports calls onImport in place of a download.
type hookedImports struct {
	Blobs
	onImport func(digest.Digest) error
}

func (b hookedImports) Import(_ context.Context, d digest.Digest, _ oci.Read, _ bool, _ func()) error {
	return b.onImport(d)
}

// slowWrites stores a manifest only after the work that does not wait for it.
type slowWrites struct{ Catalog }

func (c slowWrites) PutManifest(ctx context.Context, p metadata.Put) error {
	time.Sleep(time.Second) // simulated
	return c.Catalog.PutManifest(ctx, p)
}

// serveImages lets the upstream send the manifests of these images of app.
func (m *loneMirror) serveImages(names ...string) {
	bodies := map[string][]byte{}
	for _, name := range names {
		image := m.encodeImage(name)
		bodies["/v2/app/manifests/"+image.Manifest.Digest.String()] = image.Body
	}
	m.setHandler(func(w http.ResponseWriter, r *http.Request) {
		body, isServed := bodies[r.URL.Path]
		if !isServed {
			m.serveUpstream(w, r)
			return
		}
		w.Header().Set("Content-Type", oci.TypeImage)
		_, _ = w.Write(body)
	})
}

func TestALaggingTagMovesOnlyAfterItsOtherPlatformsAreFetched(t *testing.T) {
	t.Parallel()
	tag := reference{mirroredRepo, "v1"}
	const old = "linux/amd64=a linux/arm64=b linux/s390x=sa"
	overtake := func(m *loneMirror) {
		m.clientOf(mirroredRepo).cacheTagAnswer(tag, confirmation{digest: digest.FromString("newer"), at: time.Now()})
	}
	pin := func(m *loneMirror) { m.kept.Store("v1", nil) }
	deleteTag := func(m *loneMirror) {
		_, err := m.catalog.DeleteTag(m.t.Context(), mirroredRepo, "v1")
		m.check(err)
	}
	deleteBeforeMove := func(m *loneMirror) {
		m.ChooseImage = func(repo, _ string, d digest.Digest) digest.Digest {
			_, err := m.catalog.DeleteManifest(m.t.Context(), repo, d)
			m.check(err)
			return d
		}
	}
	useUpPulls := func(m *loneMirror) {
		m.clientOf(mirroredRepo).registry.Heed(upstream.Budget{Told: time.Now(), Limit: 100})
	}
	breakOld := func(m *loneMirror) { m.Catalog = unreadableManifests{m.Catalog, m.digestOf("a"), oci.ErrUnavailable} }
	serveNothing := func(m *loneMirror) { m.cache(mirroredRepo, "c", "v1") }
	refuseManifest := func(m *loneMirror) { m.statuses[m.digestOf("z").String()] = http.StatusServiceUnavailable }
	for name, row := range map[string]struct {
		before, meanwhile func(*loneMirror)
		to, wantFetched   string
		wantsMove         bool
		wantErr           error
	}{
		"a complete image":           {to: "b", wantsMove: true},
		"its manifest just expired":  {before: deleteBeforeMove, to: "b", wantsMove: true},
		"no client has pulled it":    {to: "c"},
		"two platforms lack blobs":   {to: "linux/amd64=b linux/arm64=c linux/s390x=d", wantFetched: "cd", wantsMove: true},
		"a platform is not cached":   {to: "linux/amd64=b linux/arm64=c linux/s390x=n", wantFetched: "cn", wantsMove: true},
		"the upstream lacks one":     {to: "linux/amd64=b linux/arm64=z linux/s390x=n", wantFetched: "n", wantsMove: true},
		"a blob fails":               {to: "linux/amd64=b linux/arm64=f linux/s390x=d", wantErr: oci.ErrUnavailable},
		"a manifest fails":           {before: refuseManifest, to: "linux/amd64=b linux/arm64=z", wantErr: oci.ErrUnavailable},
		"the last pulls are left":    {before: useUpPulls, to: "linux/amd64=b linux/arm64=n", wantErr: oci.ErrTooManyRequests},
		"an old image is unreadable": {before: breakOld, to: "b", wantErr: oci.ErrUnavailable},
		"the new one is unreadable":  {before: serveNothing, to: "u", wantErr: oci.ErrUnavailable},
		"the tag is now pinned":      {before: pin, to: "b"},
		"the tag was deleted":        {before: deleteTag, to: "b"},
		"the upstream has moved on":  {before: overtake, to: "linux/amd64=b linux/arm64=c"},
		"it moves on during a fetch": {meanwhile: overtake, to: "linux/amd64=b linux/arm64=c", wantFetched: "c"},
	} {
		runWithMirror(t, name, func(m *loneMirror) {
			m.addMoveImages()
			m.serveImages("n")
			m.Catalog = slowWrites{m.Catalog}
			m.storeIndex(old, "v1")
			to := m.cacheImageOrIndex(row.to)
			fetched := ""
			names := map[digest.Digest]string{digest.FromString("c"): "c", digest.FromString("d"): "d", digest.FromString("n"): "n"}
			m.cache(mirroredRepo, "f")
			m.Use(hookedImports{m.disk, func(d digest.Digest) error {
				if names[d] == "" || m.localFetches.list(d)[0].Name != "app" {
					return oci.ErrUnavailable
				}
				if row.meanwhile != nil {
					row.meanwhile(m)
				}
				fetched += names[d]
				return nil
			}})
			if row.before != nil {
				row.before(m)
			}

			err := m.clientOf(mirroredRepo).tryCatchUpTag(m.t.Context(), pendingMove{tag, to}, "app")

			stored, _ := m.catalog.Manifest(m.t.Context(), mirroredRepo, oci.Reference{Tag: "v1"})
			if hasMoved := stored.Digest == to; hasMoved != row.wantsMove || fetched != row.wantFetched || !errors.Is(err, row.wantErr) {
				m.t.Errorf("after fetching %q, the tag has moved: %t, %v; want %q, %t, %v", fetched, hasMoved, err, row.wantFetched, row.wantsMove, row.wantErr)
			}
			if n := m.clientOf(mirroredRepo).untagged.n; n != 0 {
				m.t.Errorf("%d images of the index count as untagged; want none", n)
			}
			if _, _, err := m.readManifest(m.t.Context(), mirroredRepo, to); row.wantsMove && err != nil {
				m.t.Errorf("the tag's new manifest cannot be read: %v", err)
			}
		})
	}
}
