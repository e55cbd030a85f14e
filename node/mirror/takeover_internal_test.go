package mirror

import (
	"context"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

type unlistableImages struct{ Catalog }

func (unlistableImages) Images(context.Context, func(string) bool, func(string, digest.Digest, []string) bool) error {
	return oci.ErrUnavailable
}

func TestATakeOverIsFinishedOnlyWhenAllCachedBlobsAreLinked(t *testing.T) {
	t.Parallel()
	failBlob := func(name string, err error) func(*loneMirror) {
		return func(m *loneMirror) { m.disk.failures[digest.FromString(name)] = err }
	}
	failManifest := func(err error) func(*loneMirror) {
		return func(m *loneMirror) { m.Catalog = unreadableManifests{m.Catalog, m.cache(mirroredRepo, "c"), err} }
	}
	whileDating := func(change func(*loneMirror)) func(*loneMirror) { // the dating then fails
		return func(m *loneMirror) {
			m.DateTags = func(_ context.Context, repo string, began time.Time, _ func(a, b string) int) error {
				if repo != mirroredRepo || began.IsZero() {
					m.t.Errorf("the tags of %q are dated as of %s; want %s, and the time of the take-over", repo, began, mirroredRepo)
				}
				change(m)
				return oci.ErrUnavailable
			}
		}
	}
	syncSetting := "sync/" + digest.FromString(mirroredRepo).Encoded()[:32]

	for name, row := range map[string]struct {
		arrange        func(*loneMirror)
		wantLinked     string // of the tagged image ab and the untagged image c, and then of other repositories
		wantIncomplete int
		mustRepeat     bool
	}{
		"all blobs are cached":        {arrange: func(*loneMirror) {}, wantLinked: "ABC"},
		"a pin has linked a blob":     {arrange: func(m *loneMirror) { m.store(mirroredRepo, "a") }, wantLinked: "ABC"},
		"a tagged image lacks one":    {arrange: failBlob("a", oci.ErrBlobUnknown), wantLinked: "BC", wantIncomplete: 1},
		"an untagged image lacks one": {arrange: failBlob("c", oci.ErrBlobUnknown), wantLinked: "AB"},
		"an index lacks a platform":   {arrange: func(m *loneMirror) { m.storeIndex("linux/arm64=z", "v2") }, wantLinked: "ABC", wantIncomplete: 1},
		"a blob is another's secret":  {arrange: func(m *loneMirror) { m.store("own", "b") }, wantLinked: "ACb", wantIncomplete: 1},
		"a holder is down":            {arrange: failBlob("a", oci.ErrUnavailable), mustRepeat: true},
		"a manifest is unreadable":    {arrange: failManifest(oci.ErrUnavailable), mustRepeat: true},
		"a manifest is deleted":       {arrange: failManifest(oci.ErrManifestUnknown), wantLinked: "AB"},
		"a large manifest is lost":    {arrange: failManifest(oci.ErrBlobUnknown), wantLinked: "AB"},
		"a manifest is unsupported":   {arrange: failManifest(oci.ErrUnsupported), wantLinked: "AB"},
		"a holder is too old":         {arrange: failBlob("a", oci.ErrUnsupported), mustRepeat: true},
		"a holder is down, but the tags can be dated": {
			arrange: func(m *loneMirror) {
				failBlob("a", oci.ErrUnavailable)(m)
				m.DateTags = func(context.Context, string, time.Time, func(a, b string) int) error { return nil }
			},
			mustRepeat: true,
		},
		"another's secret is not even copied": {
			arrange: func(m *loneMirror) {
				m.store("own", "b")
				failBlob("b", oci.ErrUnavailable)(m)
			},
			wantLinked: "ACb", wantIncomplete: 1,
		},
		"a blob is kept already": {
			arrange: func(m *loneMirror) {
				m.check(m.catalog.LinkBlob(m.t.Context(), mirroredRepo, digest.FromString("a"), 1, m.catalog.LogTime()))
				failBlob("a", oci.ErrUnavailable)(m)
			},
			wantLinked: "ABC",
		},
		"another node is faster": {
			arrange: whileDating(func(m *loneMirror) {
				m.putSetting("upstream/up.example", map[string]any{"host": "up.example", "offline": true, "takenOver": true, "adopted": true})
				_, err := m.settings.Change(m.t.Context(), "", settings.Change{Key: syncSetting})
				m.check(err)
			}),
			wantLinked: "ABC",
		},
		"the upstream is gone": {
			arrange: whileDating(func(m *loneMirror) {
				_, err := m.settings.Change(m.t.Context(), "", settings.Change{Key: "upstream/up.example"})
				m.check(err)
			}),
			mustRepeat: true,
		},
		"the images are unreadable": {arrange: func(m *loneMirror) { m.Catalog = unlistableImages{m.Catalog} }, mustRepeat: true},
		"there is no leader": {
			arrange:    func(m *loneMirror) { m.Catalog = hookedCatalog{m.Catalog, func() error { return oci.ErrUnavailable }} },
			mustRepeat: true,
		},
		"the tags cannot be dated": {arrange: whileDating(func(*loneMirror) {}), mustRepeat: true},
	} {
		runWithMirror(t, name, func(m *loneMirror) {
			m.cache(mirroredRepo, "ab", "v1")
			m.cache(mirroredRepo, "c")
			m.cache("own", "o", "v1")
			m.putSetting("upstream/other.example", admin.Upstream{Host: "other.example", URL: m.url, Offline: true})
			m.cache("other.example/app", "s", "v1")
			m.putSetting(syncSetting, admin.Sync{Repo: mirroredRepo})
			m.setUpstream(admin.Upstream{Offline: true, TakenOver: true})
			row.arrange(m)

			incomplete, err := m.adoptRepositories(m.t.Context(), m.upstreams.Current().ByFolder("up.example"))
			u := m.upstreams.Current().ByFolder("up.example")
			isAdopted := u != nil && u.Adopted
			if (err != nil) != row.mustRepeat || isAdopted == row.mustRepeat {
				m.t.Fatalf("the take-over is finished: %t, %v; want it repeated: %t", isAdopted, err, row.mustRepeat)
			}
			if row.mustRepeat {
				return
			}

			linked := m.listLinked(mirroredRepo) + m.listLinked("own") + m.listLinked("other.example/app")
			if linked != row.wantLinked || incomplete != row.wantIncomplete {
				m.t.Errorf("%q are linked and %d images are incomplete; want %q and %d", linked, incomplete, row.wantLinked, row.wantIncomplete)
			}
			if left, err := m.Syncs(m.t.Context()); err != nil || len(left) > 0 {
				m.t.Errorf("the syncs %v remain, %v; want none", left, err)
			}
		})
	}
}
