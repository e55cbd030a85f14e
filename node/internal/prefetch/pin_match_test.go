package prefetch

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api"
	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/catalogtest"
	"github.com/flotilla-registry/flotilla/node/internal/deletion"
)

// aliasMirror resolves the name alias to app.
type aliasMirror struct{ Mirror }

func resolveAlias(repo string) (string, bool) { return strings.Replace(repo, "alias", "app", 1), false }

func (aliasMirror) PatternResolver(settings.Reader) (func(string) (string, bool), error) {
	return resolveAlias, nil
}

// pinnedMesh is a node of the zone here, with the images app:v1, app:v2 (also app:stable), an untagged one of app, and tool:v1.
type pinnedMesh struct {
	*testing.T
	*Service
	catalog *metadata.Catalog
	images  []requiredImage
	digests []digest.Digest
}

func (m *pinnedMesh) must(err error) {
	m.Helper()
	if err != nil {
		m.Fatal(err)
	}
}

func newPinnedMesh(t *testing.T) *pinnedMesh {
	m := &pinnedMesh{T: t, catalog: catalogtest.Found(t)}
	m.Service = &Service{cfg: Config{Zone: "here", Catalog: m.catalog, Settings: api.Settings(m.catalog), Mirror: aliasMirror{}}}
	for _, name := range []string{"app v1", "app stable v2", "app", "tool v1"} {
		words := strings.Fields(name)
		body := fmt.Appendf(nil, `{"schemaVersion":2,"manifests":[],"annotations":{"name":%q}}`, name)
		parsed, err := oci.ParseManifest(oci.TypeIndex, digest.FromBytes(body), body)
		m.must(err)
		m.must(m.catalog.PutManifest(t.Context(), metadata.Put{Repo: words[0], Tags: words[1:], Manifest: parsed, Body: body}))
		m.images = append(m.images, requiredImage{repo: words[0], digest: parsed.Digest, tags: words[1:]})
		m.digests = append(m.digests, parsed.Digest)
	}
	return m
}

// setPins replaces both stored pins.
func (m *pinnedMesh) setPins(pins [2]admin.Pin) {
	for i, p := range pins {
		p.Zone = cmp.Or(p.Zone, "here")
		p.Repo = cmp.Or(p.Repo, "absent")
		_, err := settings.Update(m.Context(), m.cfg.Settings, "", func(plan *settings.Plan) error { return m.pinTable().Put(plan, fmt.Sprint(i), p) })
		m.must(err)
	}
}

// findProtected has a 1 for each image that a deleter with these criteria leaves to a pin.
func (m *pinnedMesh) findProtected(criteria deletion.Criteria) (found string) {
	protection, err := ProtectPinned(deletion.Protection{}, m.cfg.Settings, resolveAlias)
	m.must(err)
	if len(slices.Compact(protection.Basis)) != 2 {
		m.Errorf("the removal of a pin would not show in %q", protection.Basis)
	}
	m.must(m.catalog.ViewTags(func(view *metadata.TagView) error {
		for _, image := range m.images {
			keeper, err := protection.NewKeeper(view, image.repo)
			m.must(err)
			reasons, err := keeper.FindReasons(image.digest, criteria)
			m.must(err)
			found += map[bool]string{false: "0", true: "1"}[cmp.Or(reasons...).Reason == deletion.Pinned]
		}
		return nil
	}))
	return found
}

func TestAPinKeepsItsImagesFromEvictionReleaseAndDeletion(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newPinnedMesh(t)
		for _, row := range []struct {
			pins                            [2]admin.Pin
			copies, kept, keptWithoutOrigin string
		}{
			{[2]admin.Pin{{Repo: "app"}}, "[1 1 1 0]", "1110", "0000"},
			{[2]admin.Pin{{Repo: "app", Tag: "*"}}, "[1 1 0 0]", "1100", "0000"},
			{[2]admin.Pin{{Repo: "alias", Tag: "v2"}}, "[0 1 0 0]", "0100", "0100"},
			{[2]admin.Pin{{Repo: "alias", Tag: m.digests[2].String()}}, "[0 0 1 0]", "0010", "0010"},
			{[2]admin.Pin{{Repo: "*", Tag: "v1", Zone: "there"}}, "[0 0 0 0]", "1001", "1001"},
			{[2]admin.Pin{{Repo: "*"}, {Repo: "app", Tag: "v*", Copies: 3}}, "[3 3 1 1]", "1111", "1100"},
			{[2]admin.Pin{{Repo: "*", Copies: 2}, {Repo: "app", Tag: "v2"}}, "[2 2 2 2]", "1111", "0100"},
		} {
			m.setPins(row.pins)
			if copies, err := m.PinnedCopies(m.digests); fmt.Sprint(copies) != row.copies || err != nil {
				t.Errorf("%+v: copies %v, %v", row, copies, err)
			}
			kept := m.findProtected(deletion.Criteria{})
			keptWithoutOrigin := m.findProtected(deletion.Criteria{IgnoresRepositoryPins: true})
			if kept != row.kept || keptWithoutOrigin != row.keptWithoutOrigin {
				t.Errorf("%+v: kept %s and %s", row, kept, keptWithoutOrigin)
			}
			for i, image := range m.images {
				if isPinned, err := m.AnyZonePins(image.repo, withDigest(image.tags, image.digest)); isPinned != (row.kept[i] == '1') || err != nil {
					t.Errorf("%+v: image %d keeps its links: %t, %v", row, i, isPinned, err)
				}
			}
		}
	})
}

// The catalog answers AnyTag for a blob of more images than it can visit.
func TestEveryPinCoversABlobWhoseTagsAreNotKnown(t *testing.T) {
	for _, tag := range []string{"v1", digest.FromString("image").String()} {
		if p, err := compilePin(admin.Pin{Repo: "app", Tag: tag}, "app"); err != nil || !p.coversTag(metadata.AnyTag) {
			t.Errorf("the pin of %s does not: %v", tag, err)
		}
	}
}

// newestSitePin is a pin for sites whose pattern matches all tags v*, of which v1 is too old.
type newestSitePin struct{}

func (newestSitePin) ReadPins(settings.Reader) (exact, patterns []admin.SitePin, _ error) {
	return nil, []admin.SitePin{{Repo: "**", Tag: "v*"}}, nil
}

func (newestSitePin) SelectPinnedTags(admin.SitePin, string) (func(string) bool, error) {
	return func(tag string) bool { return tag != "v1" }, nil
}

func (newestSitePin) MayAnySitePull(_ admin.SiteSelector, repo string) (bool, error) {
	return repo == "app", nil
}

func TestAPinForSitesKeepsOnlyTheLinksOfWhatSitesGet(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newPinnedMesh(t)
		m.cfg.SitePins = newestSitePin{}
		for name, want := range map[string]bool{"app:v2": true, "app:v1": false, "app:dev": false, "tool:v2": false} {
			repo, tag, _ := strings.Cut(name, ":")
			if got, err := m.AnyZonePins(repo, withDigest([]string{"", tag}, m.digests[0])); got != want || err != nil {
				t.Errorf("%s: %t, %v", name, got, err)
			}
		}
	})
}

func TestAPinCountsOnceForABlobWithSeveralTags(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newPinnedMesh(t)
		m.setPins([2]admin.Pin{{Repo: "app"}, {Repo: "app", Tag: "v2"}})
		set, err := m.currentPins()
		m.must(err)
		for maxPerBlob, want := range map[int][4]int{1: {1, 1, 1, 0}, 2: {1, 2, 1, 0}} {
			var counts [4]int
			m.must(m.forEachCoveringPin(set.own, m.digests, maxPerBlob, func(blob, _ int) { counts[blob]++ }))
			if counts != want {
				t.Errorf("with a limit of %d: %v, want %v", maxPerBlob, counts, want)
			}
		}
	})
}

type unreadableSettings struct{ settings.Store }

func (unreadableSettings) List(string) ([]settings.Record, error) { return nil, oci.ErrUnavailable }

func TestOnlyReadablePinsDecideWhatIsPinned(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newPinnedMesh(t)
		_, err := m.cfg.Settings.Change(t.Context(), "", settings.Change{Key: "other", Value: []byte(`{"zone":"here","repo":"tool"}`)})
		m.must(err)
		m.setPins([2]admin.Pin{{Repo: "app"}})
		if kept := m.findProtected(deletion.Criteria{}); kept != "1110" {
			t.Errorf("beside a setting that resembles a pin: kept %s", kept)
		}
		m.cfg.Settings = unreadableSettings{m.cfg.Settings}
		if copies, err := m.PinnedCopies(m.digests); err == nil {
			t.Errorf("without the pins, the copies are %v", copies)
		}
	})
}
