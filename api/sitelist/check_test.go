package sitelist

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

func TestEachRuleOfAListDecidesAlone(t *testing.T) {
	const mark = "0123456789abcdef"
	hash := strings.Repeat("0", 32)
	inGroup := func(n int, group string) (images []Image) {
		for i := range n {
			images = append(images, Image{Repo: "app", Tag: fmt.Sprintf("%05d", i), Digest: digest.FromString("1"), Group: group})
		}
		return images
	}
	removing := func(n int, name Name) func(*List) {
		return func(l *List) {
			l.Base = hash
			l.Removed = slices.Repeat([]Name{name}, n)
		}
	}
	withManifests := func(n int) func(*List) {
		return func(l *List) {
			l.Base = hash
			l.Manifests = make([]Manifest, n)
		}
	}
	lifting := func(n int, id string) func(*List) {
		return func(l *List) { l.Directives = &Directives{Hash: mark, Lifted: slices.Repeat([]string{id}, n)} }
	}

	for name, row := range map[string]struct {
		change  func(*List)
		isValid bool
	}{
		"another format":             {func(l *List) { l.Format = 0 }, false},
		"no centre":                  {func(l *List) { l.Centre = "" }, false},
		"the longest centre":         {func(l *List) { l.Centre = "!" + strings.Repeat("~", 127) }, true},
		"a longer one":               {func(l *List) { l.Centre = strings.Repeat("c", 129) }, false},
		"a space in the centre":      {func(l *List) { l.Centre = "a b" }, false},
		"an invisible character":     {func(l *List) { l.Centre = "a\x7f" }, false},
		"a short base":               {func(l *List) { l.Base = hash[1:] }, false},
		"a base in upper case":       {func(l *List) { l.Base = strings.Repeat("A", 32) }, false},
		"the longest lineage":        {func(l *List) { l.Lineage = make(Lineage, 32) }, true},
		"a longer lineage":           {func(l *List) { l.Lineage = make(Lineage, 33) }, false},
		"a removal without a base":   {func(l *List) { l.Removed = []Name{{"app", "v1"}} }, false},
		"a manifest without a base":  {func(l *List) { l.Manifests = make([]Manifest, 1) }, false},
		"the most removals":          {removing(10_000, Name{"app", "v1"}), true},
		"more removals":              {removing(10_001, Name{"app", "v1"}), false},
		"a removal of no tag":        {removing(1, Name{"app", ""}), false},
		"a removal in no repository": {removing(1, Name{"", "v1"}), false},
		"the most manifests":         {withManifests(16), true},
		"more manifests":             {withManifests(17), false},
		"invalid settings":           {func(l *List) { l.Settings.Budget = -1 }, false},
		"empty directives":           {func(l *List) { l.Directives = &Directives{Hash: NoDirectives} }, true},
		"directives without a hash":  {func(l *List) { l.Directives = &Directives{} }, false},
		"the most lifted blocks":     {lifting(1000, mark), true},
		"more lifted blocks":         {lifting(1001, mark), false},
		"a malformed lifted block":   {lifting(1, mark[1:]), false},
		"a malformed block":          {func(l *List) { l.Directives = &Directives{Hash: mark, Blocks: make([]Block, 1)} }, false},
		"a malformed identity":       {func(l *List) { l.Directives = &Directives{Hash: mark, Identity: Identity{URL: "::"}} }, false},
		"out of order":               {func(l *List) { slices.Reverse(l.Images) }, false},
		"a tag twice":                {func(l *List) { l.Images[1].Tag = "a" }, false},
		"the largest group":          {func(l *List) { l.Images = inGroup(256, "g") }, true},
		"a larger group":             {func(l *List) { l.Images = inGroup(257, "g") }, false},
		"as many without a group":    {func(l *List) { l.Images = inGroup(257, "") }, true},
		"too many images":            {func(l *List) { l.Images = inGroup(10_001, "") }, false},
		"a malformed tag":            {func(l *List) { l.Images[0].Tag = "-" }, false},
		"a malformed digest":         {func(l *List) { l.Images[0].Digest = "sha256:0" }, false},
		"malformed referrers":        {func(l *List) { l.Images[0].Referrers = " " }, false},
		"a malformed group":          {func(l *List) { l.Images[0].Group = " " }, false},
		"malformed attachments":      {func(l *List) { l.Images[0].Attachments = []string{" "} }, false},
		"an unsorted selection":      {func(l *List) { l.Images[0].Selected = []string{"b", "a"} }, false},
		"the most platforms":         {func(l *List) { l.Images[0].Platforms = slices.Repeat([]string{"linux/arm64"}, 20) }, true},
		"more platforms":             {func(l *List) { l.Images[0].Platforms = slices.Repeat([]string{"linux/arm64"}, 21) }, false},
		"a malformed platform":       {func(l *List) { l.Images[0].Platforms = []string{"/"} }, false},
	} {
		l := listOf("a=1", "b=1")
		row.change(&l)
		l.Hash = l.ComputeHash()

		if err := l.Check(); (err == nil) != row.isValid {
			t.Errorf("%s: the check gives %v, want valid: %t", name, err, row.isValid)
		}
	}

	diff := Diff(listOf("a=1"), listOf("a=2"))
	diff.Hash = "malformed"
	if diff.Check() == nil {
		t.Error("a difference with a malformed hash passes the check, want an error")
	}
}

// The result would have the right hash, but the fields that the hash omits could be those of another list.
func TestADifferenceAppliesOnlyToItsBase(t *testing.T) {
	diff := Diff(listOf("a=1"), listOf("a=3"))
	if got, err := Patch(listOf("a=2"), diff); !errors.Is(err, ErrWrongBase) {
		t.Errorf("patching another list gives %+v, %v; want ErrWrongBase", got, err)
	}
}

func TestADifferenceRemovesOnlyWhatItsListLacks(t *testing.T) {
	next := listOf("a=2")
	next.Removed = []Name{{"pos/till", "a"}}
	if diff := Diff(listOf("a=1"), next); len(diff.Removed) != 0 {
		t.Errorf("the difference removes %v, want nothing", diff.Removed)
	}
}

func TestAListWithoutACentreIsNeverResumed(t *testing.T) {
	if (List{}).IsCentreResumed() {
		t.Error("a list without a centre and without a resume is resumed, want it not to be")
	}
}

// Older sites store these values without knowing them, and obey them once they are upgraded.
func TestAPauseKeepsItsReleasedForm(t *testing.T) {
	resumed := Settings{Resume: Resume{Centre: "mesh/1", Hash: "hash"}}
	for name, row := range map[string]struct {
		settings        Settings
		want            Resume
		isPaused, holds bool
	}{
		"resumed":              {resumed, resumed.Resume, false, false},
		"paused":               {resumed.WithPause(), Resume{"mesh/1", "paused"}, true, false},
		"holding":              {resumed.WithNewTagsHeld(), Resume{"hold-new-tags", "paused"}, true, true},
		"paused while holding": {resumed.WithNewTagsHeld().WithPause(), Resume{"hold-new-tags", "paused"}, true, true},
		"only the mark":        {Settings{Resume: Resume{Centre: "hold-new-tags"}}, Resume{Centre: "hold-new-tags"}, false, false},
	} {
		if s := row.settings; s.Resume != row.want || s.IsPaused() != row.isPaused || s.HoldsNewTags() != row.holds {
			t.Errorf("%s: %+v is paused: %t, and holds new tags: %t; want %+v, %t and %t",
				name, s.Resume, s.IsPaused(), s.HoldsNewTags(), row.want, row.isPaused, row.holds)
		}
	}
}

func TestAManifestOfADifferenceKeepsItsTypeAndDigest(t *testing.T) {
	const dockerList = "application/vnd.docker.distribution.manifest.list.v2+json"
	body := `{"schemaVersion":2,"manifests":[]}`
	d := digest.SHA512.FromString(body)
	for _, mediaType := range []string{oci.TypeIndex, dockerList} {
		got, _, err := List{Manifests: []Manifest{{Repo: "app", MediaType: mediaType, Body: body}}}.FindManifest("app", d)
		if got.MediaType != mediaType || got.Digest != d || err != nil {
			t.Errorf("the manifest is %+v, %v; want the type %s and the digest %s", got, err, mediaType, d)
		}
	}
}
