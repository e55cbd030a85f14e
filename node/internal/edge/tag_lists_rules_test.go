package edge

import (
	"testing"

	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/node/internal/deletion"
)

// A tag of these rows has the group g or h, and with "grace" it stands for one that an earlier hold has marked. The
// repository o belongs to another scope, and the tag new was not known before the list.
func TestWhichTagsAHoldMarks(t *testing.T) {
	runStateRows(t, map[string]stateRow{
		"a known tag that is still copied":  {tags: "a:v=1 a:w=", want: "a:w"},
		"a new tag that a client pulled":    {tags: "a:v=1 a:new=2", want: "a:new"},
		"a held tag that is served":         {tags: "a:v=1 a:w=2,grace", want: "a:w"},
		"no tag to stay at":                 {tags: "a:w=2,grace b:v=1"},
		"another scope":                     {tags: "o:v=1 o:w="},
		"a signature is no tag to stay at":  {tags: "a:sig=2 a:w="},
		"nor a tag of its own digest":       {tags: "a:sig=1 a:w="},
		"such a tag is not held either":     {tags: "a:v=1 a:sig="},
		"but is released like an image":     {tags: "a:sig=1,wanted=1,grace"},
		"a blocked tag is none either":      {tags: "a:v=bad a:w="},
		"a fallback without a blocked tag":  {tags: "a:v=1 a:w=,fallback", want: "a:w"},
		"a fallback for a blocked tag":      {tags: "a:v=bad a:w=,fallback a:x=", want: "a:x"},
		"a recall releases its group":       {tags: "a:v=bad a:w=,g b:v=1 b:w=,g c:v=1 c:w=,h", want: "c:w"},
		"but no tag without a group":        {tags: "a:v=bad a:w= b:v=1 b:w=", want: "b:w"},
		"nor beside a good tag":             {tags: "a:u=1 a:v=bad a:w=,g b:v=1 b:w=,g", want: "a:w b:w"},
		"a new repository releases nothing": {tags: "a:w=,g b:v=1 b:w=,g", want: "b:w"},
	}, func(s *siteState) []string {
		s.scope.List.Settings = s.scope.List.Settings.WithNewTagsHeld()
		s.ledger.Scopes[""] = s.scope
		wasKnown := map[string]bool{}
		for key, tag := range s.ledger.Tags {
			wasKnown[key] = parseName(key).Tag != "new"
			tag.IsHeld = !tag.GraceBegan.IsZero()
			if tag.Current.Digest == "" {
				tag.Wanted = digestOf("1")
			}
			if parseName(key).Repo != "o" {
				tag.Scope = ""
			}
		}

		s.applier.markHeldTags(t.Context(), s.ledger, wasKnown)
		return s.listTags(func(tag *ownedTag) bool { return tag.IsHeld })
	})
}

func TestATagThatStaysForTheSitesOwnPinIsNewToAList(t *testing.T) {
	t.Parallel()
	l := &ledger{Tags: map[string]*ownedTag{"a:listed": {}, "a:pinned": {KeptFor: deletion.Pinned}}}
	if known := l.listKnownTags(); !known["a:listed"] || known["a:pinned"] {
		t.Errorf("the known tags are %v, want only a:listed", known)
	}
}

func TestATagListOmitsOnlyWhatIsBlockedOnTheSitesPlatforms(t *testing.T) {
	index := newIndex("app")
	type row struct {
		tag       string
		platforms []string
		isOmitted bool
	}
	runRows(t, map[string]row{
		"all platforms":        {"v", nil, true},
		"the blocked platform": {"v", []string{"linux/arm64"}, true},
		"another platform":     {"v", []string{"linux/amd64"}, false},
		"an absent tag":        {"absent", nil, false},
	}, func(m *testMesh, r row) {
		m.place("a", index)
		image := index.as("a:v")
		image.Platforms = r.platforms
		m.apply(image)
		if m.IsTagOmitted(m.t.Context(), "a", r.tag) {
			m.t.Error("a site without blocks omits the tag, want it listed")
		}

		m.cfg.Blocks = &fakeBlocks{blocked: index.children[1].Digest}

		if got := m.IsTagOmitted(m.t.Context(), "a", r.tag); got != r.isOmitted {
			m.t.Errorf("the tag is omitted: %t, want %t", got, r.isOmitted)
		}
	})
}

// A member of an earlier version may have accepted the resume, and left the mark in the ledger.
func TestAMarkOmitsItsTagOnlyWhileTheListHoldsNewTags(t *testing.T) {
	runRows(t, map[string]sitelist.Settings{
		"holding": sitelist.Settings{}.WithNewTagsHeld(),
		"paused":  sitelist.Settings{}.WithPause(),
	}, func(m *testMesh, settings sitelist.Settings) {
		m.applyInTurn("a:v=1")
		m.must(m.cfg.Ledger.update(m.t.Context(), func(l *ledger) error {
			l.Tags["a:v"].IsHeld = true
			l.Scopes[""].List.Settings = settings
			return nil
		}))

		if got, want := m.IsTagOmitted(m.t.Context(), "a", "v"), settings.HoldsNewTags(); got != want {
			m.t.Errorf("the marked tag is omitted: %t, want %t", got, want)
		}
	})
}
