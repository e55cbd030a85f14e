package edge

import (
	"slices"
	"strings"
	"testing"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/metadata"
)

// ledgerBlocks enforces the blocks of the site's own list.
type ledgerBlocks struct {
	fakeBlocks
	store *LedgerStore
}

func (b *ledgerBlocks) CheckManifest(repo string, d digest.Digest) error {
	return b.store.loadOrLast().Scopes[""].checkManifest(repo, d)
}

// applyRangeStep applies a list of the repository app, which is written as words. A number is a version, with "!" if it is
// blocked, and with "<" if it is a fallback. The word "pause" or "hold" sets the list's pause.
func (m *testMesh) applyRangeStep(step string) {
	m.t.Helper()
	var images []sitelist.Image
	var settings sitelist.Settings
	directives := &sitelist.Directives{Hash: sitelist.NoDirectives}
	for word := range strings.FieldsSeq(step) {
		switch word {
		case "pause":
			settings = settings.WithPause()
			continue
		case "hold":
			settings = settings.WithNewTagsHeld()
			continue
		}

		version := strings.Trim(word, "!<")
		m.place("app", newImage(version))
		image := newImage(version).as("app:" + version)
		if strings.HasSuffix(word, "!") {
			image = image.MarkBlocked()
			directives = blockImage(newImage(version))
		}
		if strings.HasSuffix(word, "<") {
			image.FallbackTime = 1
		}
		images = append(images, image)
	}

	list := m.newList(images...)
	list.Settings = settings
	list.Directives = directives
	list.Hash = list.ComputeHash()
	m.applyList(list, ApplyOptions{})
}

// listOfferedTags returns the tag list of the repository app.
func (m *testMesh) listOfferedTags() string {
	m.t.Helper()
	tags, err := m.catalog.Tags(m.t.Context(), "app", metadata.Page{N: -1})
	m.must(err)
	return strings.Join(slices.DeleteFunc(tags.Items, func(tag string) bool { return m.IsTagOmitted(m.t.Context(), "app", tag) }), " ")
}

func TestTagListsForVersionRanges(t *testing.T) {
	t.Parallel()
	for name, row := range map[string]struct{ steps, want string }{
		"a new tag":                          {"1; 1 2", "1 2"},
		"a plain pause":                      {"1; pause 1 2", "1 2"},
		"a held tag":                         {"1; hold 1 2", "1"},
		"it stays held":                      {"1; hold 1 2; hold 1 2 3", "1"},
		"also after it has left the list":    {"1; hold 2; hold 3", "1"},
		"a tag from before the hold":         {"1; pause 1 2; hold 1 2 3", "1 2"},
		"a resume":                           {"1; hold 1 2; 1 2", "1 2"},
		"a second hold":                      {"1; hold 1 2; 1 2; hold 1 2 3", "1 2"},
		"the first tags of a repository":     {"hold 1 2; hold 1 2 3", "1 2"},
		"a blocked tag":                      {"1 2; 1 2!", "1"},
		"a lifted block":                     {"1 2; 1 2!; 1 2", "1 2"},
		"a recall during a hold":             {"1 2; hold 1 2 3; hold 1 2! 3", "1"},
		"a fallback passes, later tags wait": {"2; hold 2 3; hold 1< 2! 3", "1"},
		"a fallback beside another good tag": {"0 2; hold 0 2; hold 0 1< 2!", "0 1"},
		"the fallback of a held release":     {"1; hold 3; hold 2< 3!", "1"},
		"no other way from a blocked tag":    {"1; hold 1 2; hold 1! 2; hold 1! 2 3", "2"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			simnet.Run(t, func(t *testing.T) {
				m := newTestMesh(t)
				m.cfg.Blocks = &ledgerBlocks{store: m.cfg.Ledger}
				for step := range strings.SplitSeq(row.steps, ";") {
					m.applyRangeStep(step)
				}
				if got := m.listOfferedTags(); got != row.want {
					t.Errorf("after the lists %q, the tag list is %q, want %q", row.steps, got, row.want)
				}
			})
		})
	}
}

func TestARecallThatEndsAHoldReleasesTheWholeGroup(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newTestMesh(t)
		m.cfg.Blocks = &ledgerBlocks{store: m.cfg.Ledger}
		list := func(name, group string) sitelist.Image {
			repo, _, _ := strings.Cut(name, ":")
			m.place(repo, newImage(name))
			image := newImage(name).as(name)
			image.Group = group
			return image
		}
		hold := func(directives *sitelist.Directives, images ...sitelist.Image) {
			list := m.newList(images...)
			list.Settings = list.Settings.WithNewTagsHeld()
			list.Directives = directives
			list.Hash = list.ComputeHash()
			m.applyList(list, ApplyOptions{})
		}
		wantOmitted := func(when string, want map[string]bool) {
			t.Helper()
			for repo, isOmitted := range want {
				if got := m.IsTagOmitted(t.Context(), repo, "2"); got != isOmitted {
					t.Errorf("%s, %s:2 is omitted: %t, want %t", when, repo, got, isOmitted)
				}
			}
		}

		m.apply(list("app:1", "g"), list("chart:1", "g"), list("other:1", ""))
		images := []sitelist.Image{
			list("app:1", "g"), list("app:2", "g"), list("chart:1", "g"), list("chart:2", "g"), list("new:2", "g"), list("other:1", ""), list("other:2", ""),
		}
		hold(&sitelist.Directives{Hash: sitelist.NoDirectives}, slices.Clone(images)...)
		wantOmitted("during the hold", map[string]bool{"app": true, "chart": true, "new": false, "other": true})

		images[0] = images[0].MarkBlocked()
		hold(blockImage(newImage("app:1")), images...)
		wantOmitted("after the block of the only earlier version", map[string]bool{"app": false, "chart": false, "other": true})
	})
}

func TestAHoldOmitsPulledTagsButNoSignatures(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newTestMesh(t)
		v1, v2, signature := newImage("1"), newImage("2"), newImage("signature")
		m.place("app", v1, v2, signature)
		m.apply(v1.as("app:1"))

		// A client has pulled the next version by its name, before a list had it.
		m.must(m.catalog.SetTags(t.Context(), []metadata.TagTarget{{Repo: "app", Tag: "2", Digest: v2.Digest}}))
		signatureTag := "sha256-" + v1.Digest.Encoded() + ".sig"
		list := m.newList(v1.as("app:1"), v2.as("app:2"), signature.as("app:"+signatureTag))
		list.Settings = list.Settings.WithNewTagsHeld()
		list.Hash = list.ComputeHash()
		m.applyList(list, ApplyOptions{})

		if got, want := m.listOfferedTags(), "1 "+signatureTag; got != want {
			t.Errorf("the tag list is %q, want %q", got, want)
		}
		m.expectTag("app:2", v2)
	})
}

func TestAMeshThatIsNoSiteOmitsNoTag(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newTestMesh(t)
		bad := newImage("bad")
		m.place("a", bad)
		m.applyList(m.newList(bad.as("a:v1")), ApplyOptions{Scope: "a"})

		m.cfg.Blocks = &fakeBlocks{blocked: bad.Digest}
		if m.IsTagOmitted(t.Context(), "a", "v1") {
			t.Error("a mesh that has only imported a bundle for patterns omits a blocked tag, want it listed for syncs")
		}
	})
}
