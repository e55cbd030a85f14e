package mirror

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"strings"
	"testing"

	"github.com/opencontainers/go-digest"
	v1 "github.com/opencontainers/image-spec/specs-go/v1"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
)

// listedTags is a site list that has set app:v1.
type listedTags struct{ SiteList }

func (listedTags) HasTag(repo, tag string) bool { return repo == "app" && tag == "v1" }

// failingBlocks fails for the image d of app.
type failingBlocks struct {
	Blocks
	d   digest.Digest
	err error
}

func (b failingBlocks) CheckManifest(repo string, d digest.Digest) error {
	if repo == "app" && d == b.d {
		return b.err
	}
	return nil
}

type unreadableTags struct{ Catalog }

func (unreadableTags) Manifest(context.Context, string, oci.Reference) (metadata.Manifest, error) {
	return metadata.Manifest{}, oci.ErrUnavailable
}

func TestATagMovesOnlyFromTheImageThatWasReadAndOnlyToAnAllowedOne(t *testing.T) {
	t.Parallel()
	list := func(m *loneMirror) { m.SiteList = listedTags{} }
	block := func(err error) func(*loneMirror) {
		return func(m *loneMirror) { m.Blocks = failingBlocks{d: m.encodeImage("n").Manifest.Digest, err: err} }
	}
	for name, row := range map[string]struct {
		arrange      func(*loneMirror)
		stored, read string // the tag's image now, and when the upstream was asked
		want         string
		wantErr      error
		wantsWarning bool // clients get the old image with a warning
	}{
		"a move":                  {stored: "a", read: "a", want: "n"},
		"a new tag":               {want: "n"},
		"another move was first":  {stored: "b", read: "a", want: "b", wantErr: errOvertaken},
		"the same move was first": {stored: "n", read: "a", want: "n"},
		"a listed tag":            {arrange: list, stored: "a", read: "a", want: "a", wantErr: oci.ErrDenied},
		"a new listed tag":        {arrange: list, wantErr: oci.ErrDenied},
		"a recalled image": {
			arrange: func(m *loneMirror) {
				m.ChooseImage = func(repo, tag string, atUpstream digest.Digest) digest.Digest {
					return map[bool]digest.Digest{true: digest.FromString("earlier"), false: atUpstream}[repo == "app" && tag == "v1"]
				}
			},
			stored: "a", read: "a", want: "a", wantErr: errOvertaken,
		},
		"a blocked image": {
			arrange: block(oci.ErrDenied),
			stored:  "a", read: "a", want: "a", wantErr: oci.ErrDenied, wantsWarning: true,
		},
		"unreadable blocks": {
			arrange: block(oci.ErrUnavailable),
			stored:  "a", read: "a", want: "a", wantErr: oci.ErrUnavailable,
		},
		"an unreadable tag": {
			arrange: func(m *loneMirror) { m.Catalog = unreadableTags{m.Catalog} },
			stored:  "a", want: "a", wantErr: oci.ErrUnavailable,
		},
	} {
		runWithMirror(t, name, func(m *loneMirror) {
			m.becomeSite()
			var from digest.Digest
			if row.read != "" {
				from = m.cache("app", row.read)
			}
			if row.stored != "" {
				m.cache("app", row.stored, "v1")
			}
			if row.arrange != nil {
				row.arrange(m)
			}

			err := m.clientOf("app").moveTag(m.t.Context(), reference{"app", "v1"}, from, m.encodeImage("n"))
			if !errors.Is(err, row.wantErr) || isNarrowRefusal(err) != row.wantsWarning {
				m.t.Errorf("the move returns %#v; want %v, as a narrow refusal: %t", err, row.wantErr, row.wantsWarning)
			}
			tag, err := m.catalog.TagHere("app", "v1")
			var want digest.Digest
			if row.want != "" {
				want = m.encodeImage(row.want).Manifest.Digest
			}
			if err != nil || tag.Digest != want {
				m.t.Errorf("the tag names %s, %v; want the image %s", tag.Digest, err, row.want)
			}
		})
	}
}

func TestFallbackForATagEndsWhenTheTagMoves(t *testing.T) {
	t.Parallel()
	runWithMirror(t, "during an outage", func(m *loneMirror) {
		m.statuses["v1"] = http.StatusInternalServerError

		for _, image := range []string{"a", "b"} {
			want := m.cache(mirroredRepo, image, "v1")

			u, name, err := m.upstreamFor(mirroredRepo)
			m.check(err)
			got, err := m.resolveTag(m.t.Context(), u, lookupRequest{Repo: mirroredRepo, Name: name, Reference: "v1"})
			if err != nil || got.Digest != want || got.Warning == "" {
				m.t.Errorf("with the tag on the image %s, it resolves to %+v, %v; want %s with a warning", image, got, err, want)
			}
		}
	})
}

// describeRule names the architectures that must be copied, and after a slash those that a sync keeps.
func describeRule(rule *copyRule) string {
	list := func(platforms []v1.Platform) string {
		var names []string
		for _, p := range platforms {
			names = append(names, p.Architecture)
		}
		return cmp.Or(strings.Join(names, " "), "all")
	}
	switch {
	case rule == nil:
		return "none"
	case rule.isSync:
		return list(rule.platforms) + " / " + list(rule.syncPlatforms)
	}
	return list(rule.platforms)
}

func TestAPinnedOrSyncedTagWaitsForThePlatformsThatItNeeds(t *testing.T) {
	t.Parallel()
	runWithMirror(t, "rules", func(m *loneMirror) {
		m.disk.contents[digest.FromString("s")] = `{"os":"linux","architecture":"riscv64"}`
		single := m.store(mirroredRepo, "s")
		unstated := m.store(mirroredRepo, "a")
		cached := m.cache(mirroredRepo, "c")
		index := m.storeIndex("linux/amd64=a linux/arm64=c linux/s390x=z unknown/unknown=s")
		pin := PinnedTag{IsPinned: true}
		all := admin.Sync{Tags: []string{"v1"}}
		arm := admin.Sync{Platforms: []string{"linux/arm"}}
		other := admin.Sync{Tags: []string{"other"}}

		for name, row := range map[string]struct {
			from   digest.Digest
			syncs  []admin.Sync
			pinned PinnedTag
			pinErr error
			want   string
		}{
			"a cached tag":                {from: index, want: "none"},
			"a new tag":                   {pinned: pin, want: "none"},
			"an incomplete image":         {from: cached, pinned: pin, want: "none"},
			"a deleted image":             {from: digest.FromString("deleted"), pinned: pin, want: "none"},
			"unreadable pins":             {from: index, syncs: []admin.Sync{all}, pinErr: oci.ErrUnavailable, want: "none"},
			"a pinned index":              {from: index, pinned: pin, want: "amd64"},
			"a pinned image":              {from: single, pinned: pin, want: "riscv64"},
			"an image without a platform": {from: unstated, pinned: pin, want: "all"},
			"a pin of a platform":         {from: index, pinned: PinnedTag{IsPinned: true, Platforms: parsePlatforms("linux/386")}, want: "amd64 386"},
			"a pin of all platforms":      {from: index, syncs: []admin.Sync{arm}, pinned: PinnedTag{IsPinned: true, NeedsAllPlatforms: true}, want: "all / arm"},
			"a sync of a platform":        {from: index, syncs: []admin.Sync{arm}, want: "arm / arm"},
			"a sync and a pin":            {from: index, syncs: []admin.Sync{arm}, pinned: pin, want: "arm amd64 / arm"},
			"a sync of all platforms":     {from: index, syncs: []admin.Sync{all, arm}, pinned: pin, want: "all / all"},
		} {
			for i, s := range append(row.syncs, other, other)[:2] {
				s.Repo = []string{"up.example/**", mirroredRepo}[i]
				m.putSetting(fmt.Sprint("sync/", i), s)
			}
			m.PinnedTag = func(repo, tag string) (PinnedTag, error) {
				return map[reference]PinnedTag{{mirroredRepo, "v1"}: row.pinned}[reference{repo, tag}], row.pinErr
			}

			rule, err := m.copyRuleForMove(m.t.Context(), reference{mirroredRepo, "v1"}, row.from)
			if got := describeRule(rule); got != row.want || !errors.Is(err, row.pinErr) {
				m.t.Errorf("%s: the tag waits for %q, %v; want %q", name, got, err, row.want)
			}
			if rule != nil && (!rule.selectsTag("v1") || rule.selectsTag("v2")) {
				m.t.Errorf("%s: the rule does not select exactly its own tag", name)
			}
		}

		m.PinnedTag = func(string, string) (PinnedTag, error) { return pin, nil }
		m.Catalog = unreadableManifests{m.Catalog, unstated, oci.ErrUnavailable}
		if rule, err := m.copyRuleForMove(m.t.Context(), reference{mirroredRepo, "v1"}, index); err == nil {
			m.t.Errorf("with an unreadable image, the tag waits for %q; want an error", describeRule(rule))
		}
	})
}

func TestEveryTagHasALock(t *testing.T) {
	t.Parallel()
	runWithMirror(t, "tags", func(m *loneMirror) {
		m.Catalog = unreadableTags{m.Catalog}
		for i := range 1000 {
			if err := m.clientOf(mirroredRepo).moveTag(m.t.Context(), reference{mirroredRepo, fmt.Sprint(i)}, "", metadata.Put{}); !errors.Is(err, oci.ErrUnavailable) {
				m.t.Fatalf("the move of the tag %d returns %v; want it to get as far as reading the tag", i, err)
			}
		}
	})
}
