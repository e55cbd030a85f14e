package settings_test

import (
	"context"
	"errors"
	"slices"
	"strings"
	"testing"

	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

// textSection has one field, whose text is also its line, its revision, and the stored value of the key name.
// It records its calls in the store, which can fail them.
type textSection struct {
	store     *recordingStore
	name      string
	needs     string
	hasChecks bool                 // its draft has Verify and Review
	onStage   func(*settings.Plan) // may be nil
}

func (s textSection) Export(p *settings.Plan) (settings.Content, error) {
	records, err := p.List(s.name)
	if err != nil || len(records) == 0 {
		return settings.Content{}, err
	}
	text := string(records[0].Value)
	return settings.Content{Value: map[string]string{s.name: text}, Lines: []string{text}, Revision: text}, nil
}

func (s textSection) NewDraft() settings.Draft {
	var text string
	draft := settings.Draft{Fields: map[string]any{s.name: &text}, Needs: s.needs}
	draft.Stage = func(_ context.Context, p *settings.Plan, _ *settings.Source) ([]string, error) {
		if s.onStage != nil {
			s.onStage(p)
		}
		p.Stage(settings.Change{Key: s.name, Value: []byte(text)})
		return []string{text}, s.store.recordCall("stage " + s.name)
	}
	if s.hasChecks {
		draft.Verify = func(*settings.Plan, *settings.Source) error { return s.store.recordCall("verify " + s.name) }
		draft.Review = func(context.Context, *settings.Plan) error { return s.store.recordCall("review " + s.name) }
	}
	return draft
}

// newTextDocument returns a document with the given sections, on store.
func newTextDocument(store *recordingStore, sections ...textSection) settings.Document {
	d := settings.Document{Store: store}
	for _, section := range sections {
		section.store = store
		d.Sections = append(d.Sections, section)
	}
	return d
}

func newABCDocument(store *recordingStore) settings.Document {
	return newTextDocument(store, textSection{name: "a"}, textSection{name: "b"}, textSection{name: "c"})
}

func TestApplyReplacesOnlyTheSectionsOfTheDocument(t *testing.T) {
	for text, want := range map[string]string{
		"a: x":       "a=x b=2 c=3",
		"b: x":       "a=1 b=x c=3",
		"c: x":       "a=1 b=2 c=x",
		"c: y\na: x": "a=x b=2 c=y",
		"b:":         "a=1 b=2 c=3",
		"b:\nc: x":   "a=1 b=2 c=x",
		"$schema: x": "a=1 b=2 c=3",
		"{}":         "a= b=2 c=3",
		"a:":         "a= b=2 c=3",
		"a:\nc: x":   "a= b=2 c=x",
		`b: ""`:      "a=1 b= c=3",
	} {
		store := newStore("a", "1", "b", "2", "c", "3")
		_, _, err := newABCDocument(store).Apply(t.Context(), []byte(text), settings.ApplyOptions{})
		if got := store.content(); got != want || err != nil {
			t.Errorf("applying %q returns %v and leaves %q, want %q", text, err, got, want)
		}
	}
}

func TestApplyRefusesAMalformedDocumentAsAWhole(t *testing.T) {
	for _, text := range []string{"", "# a comment", "null", "[]", "a: [", "a: x\nd: y", "a: x\nb: []", "a: x\nA: y", "a: x\n---\nb: y", "a: x\n---\n["} {
		store := newStore("a", "1")
		_, _, err := newABCDocument(store).Apply(t.Context(), []byte(text), settings.ApplyOptions{})
		if got := store.content(); !errors.Is(err, oci.ErrUnsupported) || got != "a=1" {
			t.Errorf("applying %q returns %v and leaves %q, want %v and no change", text, err, got, oci.ErrUnsupported)
		}
	}
}

func TestApplyComparesTheRevisionOfEachChangedSection(t *testing.T) {
	// The section c is empty, so the current entity tag is "11-22".
	for _, tc := range []struct {
		name, text, ifMatch string
		isInvalid           bool
		want                error
	}{
		{name: "no condition", text: "a: x"},
		{name: "any revision", text: "a: x", ifMatch: "*"},
		{name: "current", text: "{a: x, b: x, c: x}", ifMatch: `"11-22"`},
		{name: "current without quotes", text: "{a: x, b: x, c: x}", ifMatch: "11-22"},
		{name: "first stale", text: "{a: x, b: x}", ifMatch: `"10-22"`, want: oci.ErrOutdated},
		{name: "last stale", text: "{a: x, b: x}", ifMatch: `"11-20"`, want: oci.ErrOutdated},
		{name: "swapped", text: "a: x", ifMatch: `"22-11"`, want: oci.ErrOutdated},
		{name: "shorter revision", text: "a: x", ifMatch: `"1-22"`, want: oci.ErrOutdated},
		{name: "longer revision", text: "a: x", ifMatch: `"111-22"`, want: oci.ErrOutdated},
		{name: "quoted star", text: "a: x", ifMatch: `"*"`, want: oci.ErrOutdated},
		{name: "read while all was empty", text: "a: x", ifMatch: `""`, want: oci.ErrOutdated},
		{name: "section not read", text: "b: x", ifMatch: `"11"`, want: oci.ErrOutdated},
		{name: "empty section not read", text: "c: x", ifMatch: `"11"`},
		{name: "section emptied since", text: "c: x", ifMatch: `"11-22-33"`, want: oci.ErrOutdated},
		{name: "stale but omitted", text: "b: x", ifMatch: `"10-22"`},
		{name: "stale but unchanged", text: "{a: 11, b: x}", ifMatch: `"10-22"`},
		{name: "stale and invalid", text: "a: 11", ifMatch: `"10-22"`, isInvalid: true, want: oci.ErrOutdated},
		{name: "current and invalid", text: "a: x", ifMatch: `"11-22"`, isInvalid: true, want: errInjected},
	} {
		for _, isDryRun := range []bool{false, true} {
			store := newStore("a", "11", "b", "22")
			if tc.isInvalid {
				store.failures = map[string]error{"stage a": errInjected}
			}
			// Revisions go by position, also if the order of staging differs.
			d := newTextDocument(store, textSection{name: "a", needs: "b"}, textSection{name: "b"}, textSection{name: "c"})
			_, _, err := d.Apply(t.Context(), []byte(tc.text), settings.ApplyOptions{IfMatch: tc.ifMatch, DryRun: isDryRun})

			wantCommit := tc.want == nil && !isDryRun
			if hasCommitted := store.countCalls("change") > 0; !errors.Is(err, tc.want) || hasCommitted != wantCommit {
				t.Errorf("%s, dry run %t: Apply returns %v and commits: %t; want %v and %t", tc.name, isDryRun, err, hasCommitted, tc.want, wantCommit)
			}
		}
	}
}

func TestApplyComparesRevisionsAfterItHasCaughtUp(t *testing.T) {
	for _, isDryRun := range []bool{false, true} {
		store := newStore("a", "1")
		store.onSync = func() { store.write("a", "2") }
		_, _, err := newABCDocument(store).Apply(t.Context(), []byte("a: x"), settings.ApplyOptions{IfMatch: `"1"`, DryRun: isDryRun})
		if !errors.Is(err, oci.ErrOutdated) {
			t.Errorf("dry run %t: Apply with the revision of a stale replica returns %v, want %v", isDryRun, err, oci.ErrOutdated)
		}
	}
}

func TestApplyRunsItsStepsInOrderUntilOneFails(t *testing.T) {
	// The document omits c, which is reviewed but not verified. The section b has no checks.
	planning := []string{
		"sync",
		"list a", "stage a", "list b", "stage b", "list d", "stage d",
		"verify a", "verify d",
		"review a", "review c", "review d",
		"after staging",
	}
	for isDryRun, steps := range map[bool][]string{true: planning, false: append(slices.Clone(planning), "change")} {
		for failingCall := range len(steps) + 1 {
			store := newStore()
			store.failingCall = failingCall
			addCheck := func(p *settings.Plan) { p.AfterStaging(func() error { return store.recordCall("after staging") }) }
			d := newTextDocument(store,
				textSection{name: "a", hasChecks: true, onStage: addCheck},
				textSection{name: "b"},
				textSection{name: "c", hasChecks: true},
				textSection{name: "d", hasChecks: true},
			)
			_, _, err := d.Apply(t.Context(), []byte("{d: x, b: x, a: x}"), settings.ApplyOptions{DryRun: isDryRun})

			wantSteps := steps
			var wantErr error
			if failingCall > 0 {
				wantSteps = steps[:failingCall]
				wantErr = errInjected
			}
			if !errors.Is(err, wantErr) || !slices.Equal(store.calls, wantSteps) {
				t.Errorf("dry run %t, failure of call %d: Apply returns %v after %q, want %v after %q", isDryRun, failingCall, err, store.calls, wantErr, wantSteps)
			}
		}
	}
}

func TestApplyStagesANeededSectionFirstAndOnce(t *testing.T) {
	for _, tc := range []struct {
		needs [3]string // of the sections a, b and c
		want  string
	}{
		{[3]string{}, "abc"},
		{[3]string{"c", "", ""}, "cab"},
		{[3]string{"", "c", ""}, "acb"},
		{[3]string{"c", "c", ""}, "cab"},
		{[3]string{"", "", "a"}, "abc"},
		{[3]string{"absent", "", ""}, "abc"},
	} {
		var order string
		var sections []textSection
		for i, name := range []string{"a", "b", "c"} {
			sections = append(sections, textSection{name: name, needs: tc.needs[i], onStage: func(*settings.Plan) { order += name }})
		}
		changes := mustApply(t, newTextDocument(newStore(), sections...), "{c: 3, b: 2, a: 1}", settings.ApplyOptions{})
		if wantChanges := "+ 1\n+ 2\n+ 3\n"; order != tc.want || changes != wantChanges {
			t.Errorf("with the needs %q, Apply stages %s and returns %q; want %s and %q", tc.needs, order, changes, tc.want, wantChanges)
		}
	}
}

func TestSectionsSeeTheOptionsOfApply(t *testing.T) {
	for _, isDryRun := range []bool{false, true} {
		want := settings.ApplyOptions{Actor: "alice", DryRun: isDryRun, ConfirmedDeletions: 3, AcceptedMissing: 4, IsUnattended: true}
		var got settings.ApplyOptions
		var actor string
		d := newTextDocument(newStore(), textSection{name: "a", onStage: func(p *settings.Plan) {
			got = p.Options()
			actor = p.Actor()
			p.Warnf("warning")
		}})
		_, result, err := d.Apply(t.Context(), []byte("a: x"), want)
		if got != want || actor != "alice" {
			t.Errorf("the section sees %+v and the actor %q, want %+v and alice", got, actor, want)
		}
		if err != nil || !result.Everywhere || !slices.Equal(result.Warnings, []string{"warning"}) {
			t.Errorf("dry run %t: Apply returns %+v, %v; want the section's warning, and everywhere", isDryRun, result, err)
		}
	}
}

func TestApplyRefusesWhatTheStoreWouldRefuse(t *testing.T) {
	const maxValue = 256 << 10
	value := make([]byte, maxValue+1)
	// With keys of one byte, 16 such values fill a commit. The section's own key takes one more byte.
	filling := slices.Repeat([]int{maxValue - 1}, 15)
	for _, tc := range []struct {
		name  string
		sizes []int
		want  error
	}{
		{"largest value", []int{maxValue}, nil},
		{"too large a value", []int{1, maxValue + 1}, oci.ErrDenied},
		{"largest commit", append([]int{maxValue - 2}, filling...), nil},
		{"too large a commit", append([]int{maxValue - 1}, filling...), oci.ErrDenied},
	} {
		d := newTextDocument(newStore(), textSection{name: "a", onStage: func(p *settings.Plan) {
			for i, size := range tc.sizes {
				p.Stage(settings.Change{Key: string(rune('A' + i)), Value: value[:size]})
			}
		}})
		for _, isDryRun := range []bool{false, true} {
			if _, _, err := d.Apply(t.Context(), []byte(`a: ""`), settings.ApplyOptions{DryRun: isDryRun}); !errors.Is(err, tc.want) {
				t.Errorf("%s, dry run %t: Apply returns %v, want %v", tc.name, isDryRun, err, tc.want)
			}
		}
	}
}

// fixedSection exports its content, and takes no document.
type fixedSection struct {
	settings.Section
	content settings.Content
	err     error
}

func (s fixedSection) Export(*settings.Plan) (settings.Content, error) { return s.content, s.err }

// unencodable is a value that YAML cannot encode.
type unencodable struct{}

func (unencodable) MarshalYAML() (any, error) { return nil, errInjected }

func TestExportJoinsSectionsAndRevisions(t *testing.T) {
	empty := fixedSection{}
	plain := fixedSection{content: settings.Content{Value: map[string][]int{"b": {2}}, Revision: "2"}}
	first := fixedSection{content: settings.Content{Value: map[string]int{"a": 1}, Revision: "1"}}
	fieldless := fixedSection{content: settings.Content{Value: struct{}{}, Revision: "0"}}
	for _, tc := range []struct {
		name               string
		sections           []settings.Section
		wantText, wantETag string
	}{
		{"nothing stored", []settings.Section{empty, empty}, "{}\n", `""`},
		{"empty sections around one", []settings.Section{empty, plain, empty, empty}, "b:\n  - 2\n", `"-2"`},
		{"one section", []settings.Section{first, empty}, "a: 1\n", `"1"`},
		{"two sections", []settings.Section{first, empty, plain}, "a: 1\nb:\n  - 2\n", `"1--2"`},
		{"section without fields alone", []settings.Section{fieldless}, "{}\n", `"0"`},
		{"section without fields and another", []settings.Section{fieldless, plain}, "b:\n  - 2\n", `"0-2"`},
	} {
		text, etag := mustExport(t, settings.Document{Sections: tc.sections})
		if text != tc.wantText || etag != tc.wantETag {
			t.Errorf("%s: Export returns %q with the tag %s, want %q with %s", tc.name, text, etag, tc.wantText, tc.wantETag)
		}
	}
}

func TestExportLeavesOutNoSection(t *testing.T) {
	healthy := fixedSection{content: settings.Content{Value: map[string]int{"a": 1}}}
	for name, section := range map[string]fixedSection{
		"read":    {err: errInjected},
		"encoded": {content: settings.Content{Value: unencodable{}}},
	} {
		text, _, err := settings.Document{Sections: []settings.Section{healthy, section}}.Export()
		if text != nil || err == nil || !strings.Contains(err.Error(), errInjected.Error()) {
			t.Errorf("Export with a section that cannot be %s returns %q, %v; want only the failure", name, text, err)
		}
	}
}
