package edge

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

func TestBlocksNameTheirOrigin(t *testing.T) {
	type row struct{ script, want string }
	const bundle = "scope=s #2 a:v=1 !2; "
	runRows(t, map[string]row{
		"a centre":                     {"!1 !2", "1 centre [c] [], 2 centre [c] []"},
		"a bundle":                     {"scope=s a:v=1 !2", "2 bundle [] [a]"},
		"a centre after a snapshot":    {"runs=x5; runs=x1,y6 !1", "1 centre [c] []"},
		"a bundle without images":      {"scope=s !2", ""},
		"a bundle after a poll":        {"#1 !1; scope=s #2 a:v=1", "1 centre [c] []"},
		"a newer bundle":               {bundle + "scope=t #3 !3", "3 bundle [] [a]"},
		"an older bundle":              {bundle + "scope=t #1", "2 bundle [] [a]"},
		"a bundle of the same age":     {bundle + "scope=t #2", "2 bundle [] [a]"},
		"a bundle without directives":  {bundle + "scope=t #3 silent", "2 bundle [] [a]"},
		"a bundle of another centre":   {bundle + "scope=t #3 c/2", "2 bundle [] [a]"},
		"a bundle from a snapshot":     {"runs=x5 " + bundle + "scope=t #6 runs=x1,y6", "2 bundle [] [a]"},
		"a held bundle":                {"scope=s a:v=1; scope=s c/2 a:v=3 !2; scope=t c/2 #3", "2 bundle [] [a]"},
		"a lost block":                 {bundle + "scope=s c/2 a:v=1", "2 bundle [] [a]"},
		"a newer bundle lacks it":      {bundle + "scope=s c/2 a:v=1; scope=t c/2 #3", "2 bundle [] [a]"},
		"a newer bundle has it, again": {bundle + "scope=s c/2 a:v=1; scope=t c/2 #3 !2", "2 bundle [] [a]"},
	}, func(m *testMesh, r row) {
		m.applyInTurn(r.script)
		blocks, err := m.cfg.Ledger.ListBlocks()
		m.must(err)
		var texts []string
		for _, b := range blocks {
			texts = append(texts, fmt.Sprintf("%s %s %v %v", b.Reason, b.From, b.Via, b.OnlyIn))
		}
		if got := strings.Join(texts, ", "); got != r.want {
			m.t.Errorf("got %q, want %q", got, r.want)
		}
	})
}

func TestABlockNamesEachMeshThatHasPassedItOn(t *testing.T) {
	runRows(t, map[string]string{"from a centre's centre": "first"}, func(m *testMesh, origin string) {
		list, opts := parseList("!1")
		list.Directives.Blocks[0].Via = []string{origin}
		m.applyList(list, opts)

		blocks, err := m.cfg.Ledger.ListBlocks()

		m.must(err)
		if got, want := blocks[0].Via, []string{origin, "c"}; !slices.Equal(got, want) {
			m.t.Errorf("the block came via %q, want %q", got, want)
		}
	})
}

func TestABlockCoversTheEntriesThatSelectItsManifest(t *testing.T) {
	index := newIndex("app")
	arm := index.children[1].Digest
	type row struct {
		blocked   digest.Digest
		platforms []string
		mark      sitelist.Mark
		want      digest.Digest // named by the refusal
	}
	runRows(t, map[string]row{
		"the index":           {blocked: index.Digest, want: index.Digest},
		"a platform":          {blocked: arm, want: arm},
		"a selected platform": {blocked: arm, platforms: []string{"linux/arm64"}, want: arm},
		"another platform":    {blocked: arm, platforms: []string{"linux/amd64"}},
		"only a mark":         {blocked: digestOf("other"), mark: sitelist.MarkBlocked, want: index.Digest},
	}, func(m *testMesh, r row) {
		m.place("a", index)
		m.cfg.Blocks = &fakeBlocks{blocked: r.blocked}
		image := index.as("a:v").WithMark(r.mark)
		image.Platforms = r.platforms
		blocks := []sitelist.Block{{Digest: r.blocked}}
		asPart := &sitelist.Directives{Blocks: []sitelist.Block{{Digest: digestOf("parent"), Parts: []digest.Digest{r.blocked}}}}
		for name, check := range map[string]blockCheck{
			"in force": m.checkBlocks,
			"lost":     m.newScopeCheck(&scope{directiveState: directiveState{LostBlocks: blocks}}),
			"kept":     m.newScopeCheck(&scope{directiveState: directiveState{KeptBlocks: blocks}}),
			"a part":   m.newScopeCheck(&scope{List: sitelist.List{Directives: asPart}}),
		} {
			err := check(m.t.Context(), image)
			if got, _ := oci.ParseBlockedMessage(fmt.Sprint(err)); got != r.want {
				m.t.Errorf("%s: got %v, want a refusal of %q", name, err, r.want)
			}
		}
		if err := m.newScopeCheck(&scope{})(m.t.Context(), image); oci.IsBlocked(err) != image.IsBlocked() {
			m.t.Errorf("without blocks: got %v", err)
		}
		m.cfg.Blocks = nil
		image = image.WithMark(0)
		m.apply(image)
		if served := m.readServed(image); !served.Equal(image) {
			m.t.Errorf("the site serves %+v, want %+v", served, image)
		}
	})
}

func TestASitesOwnBlockStopsACopyAndASwitch(t *testing.T) {
	runRows(t, map[string]bool{"before the copy": false, "after the copy": true}, func(m *testMesh, isLate bool) {
		m.applyInTurn("a:v=1")
		blocks := &fakeBlocks{}
		if !isLate {
			blocks.blocked = digestOf("2")
		}
		m.cfg.Blocks = blocks
		m.cfg.Confirm = func(context.Context, string, digest.Digest, oci.WalkFilter) error {
			blocks.blocked = digestOf("2")
			return nil
		}
		p := m.preparePass("a:v=2")
		m.must(p.run(m.t.Context()))
		m.expectTags("a:v=1")
		if p.entries[0].isCopied != isLate || blocks.relays != 1 {
			m.t.Errorf("copied: %t; the list's blocks were relayed %d times", p.entries[0].isCopied, blocks.relays)
		}
	})
}

func TestABlockedEntryStaysInItsGroupOnlyToKeepAGoodRelease(t *testing.T) {
	runStateRows(t, map[string]stateRow{
		"a good release":             {"a:v=1 b:v=1", "a:v=bad,g,blocked b:v=2,g", "a/g b/g"},
		"a good release, no mark":    {"a:v=1 b:v=1", "a:v=bad,g b:v=2,g", "a/g b/g"},
		"nothing else switches":      {"a:v=1 b:v=1", "a:v=bad,g,blocked b:v=1,g c:v=2,h", "b/g c/h"},
		"no group":                   {"a:v=1 b:v=1", "a:v=bad,blocked b:v=2", "b/"},
		"an unset tag":               {"b:v=1", "a:v=bad,g,blocked b:v=2,g", "b/g"},
		"an unset tag, no mark":      {"b:v=1", "a:v=bad,g b:v=2,g", "a/ b/g"},
		"the marked image is served": {"a:v=3 b:v=1", "a:v=3,g,blocked b:v=2,g", "b/g"},
		"a blocked image is served":  {"a:v=worse b:v=1", "a:v=bad,g,blocked b:v=2,g", "b/g"},
	}, func(s *siteState) (words []string) {
		for _, image := range s.applier.detachBlocked(t.Context(), s.scope.List.Images, s.check) {
			words = append(words, image.Repo+"/"+image.Group)
		}
		return words
	})
}

func TestAGoodUnlistedTagStaysWhileAllItsSuccessorsAreBlocked(t *testing.T) {
	runStateRows(t, map[string]stateRow{
		"all are blocked": {"b:v=1", "a:v=1 b:w=bad,blocked c:v=1", "v"},
		"one is good":     {"b:v=1", "b:w=bad,blocked b:x=2", ""},
		"it has none":     {"b:v=1", "a:v=bad,blocked c:v=bad,blocked", ""},
		"no good tags":    {"b:s=1,withdrawn b:t= b:sig=2 b:u=worse", "b:w=bad,blocked", ""},
	}, func(s *siteState) (tags []string) {
		for _, name := range s.ledger.listDroppedTags(stateScope) {
			if s.ledger.lacksReplacement(name) {
				tags = append(tags, name.Tag)
			}
		}
		return tags
	})
}

func TestABlockDropsOnlyThePreviousImagesOfItsScope(t *testing.T) {
	t.Parallel()
	s := newSiteState("a:v=1,previous=bad b:v=1,previous=2 c:v=1,previous=bad", "")
	s.ledger.Tags["c:v"].Scope = "other"
	now := time.Unix(100, 0).UTC()
	s.ledger.dropBlockedPrevious(stateScope, now)
	want := []droppedImage{{imageRef: imageRef{"a", digestOf("bad")}, Since: now, WasServed: true}}
	if !slices.Equal(s.ledger.Dropped, want) || s.ledger.Tags["a:v"].Previous.Digest != "" {
		t.Errorf("dropped %+v, and the tag is %+v", s.ledger.Dropped, s.ledger.Tags["a:v"])
	}
}

func TestMarkedTagsAreNotRequired(t *testing.T) {
	t.Parallel()
	list := sitelist.List{Images: parseEntries("a:v=bad,blocked b:v=1 c:v=1")}
	if got := countRequired(list); got != 2 || !list.Images[0].IsBlocked() {
		t.Errorf("%d tags are required of %+v", got, list.Images)
	}
}

// noBlocks is a mesh in which nothing is blocked.
type noBlocks struct{ fakeBlocks }

func (*noBlocks) CountBlocks() int { return 0 }

func TestAMeshWithoutBlocksReadsNoManifestToCheckAnEntry(t *testing.T) {
	t.Parallel()
	catalog := &faultyCatalog{Catalog: newSiteState("", "")}
	a := NewApplier(ApplierConfig{Catalog: catalog, Blocks: &noBlocks{}})

	err := a.checkBlocks(t.Context(), newImage("1").as("a:v"))

	if err != nil || catalog.calls > 0 {
		t.Errorf("the check gives %v after %d reads, want no error and no read", err, catalog.calls)
	}
}

// A check refuses every digest while the blocks cannot be read.
func TestAnUnsetTagNamesNoBlockedImage(t *testing.T) {
	t.Parallel()
	s := newSiteState("a:v=,skipped=bad", "a:v=1")
	s.ledger.Scopes[""] = s.scope
	image := s.scope.List.Images[0]
	refuseAll := func(context.Context, sitelist.Image) error { return oci.ErrUnavailable }

	if s.applier.namesBlockedImage(t.Context(), s.ledger, image.Name(), refuseAll) {
		t.Error("the unset tag names a blocked image, want none")
	}
	if got, _ := s.applier.findRefused(t.Context(), s.ledger, image, refuseAll); got != digestOf("bad") {
		t.Errorf("the unset tag stands for %q, want its skipped image", got)
	}
}
