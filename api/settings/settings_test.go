package settings_test

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

// memoryStore is a settings.Store for one goroutine. Package node tests the same paths on Raft.
type memoryStore struct {
	records      map[string]settings.Record
	commits      uint64
	beforeCommit func() // runs once, to simulate a concurrent request
}

func (*memoryStore) ListRepositories(string) ([]string, error) { return nil, errors.ErrUnsupported }

func (s *memoryStore) Version() uint64            { return s.commits }
func (s *memoryStore) Sync(context.Context) error { return nil }

func (s *memoryStore) List(prefix string) (records []settings.Record, err error) {
	for _, key := range slices.Sorted(maps.Keys(s.records)) {
		if strings.HasPrefix(key, prefix) {
			records = append(records, s.records[key])
		}
	}
	return records, nil
}

func (s *memoryStore) Change(_ context.Context, _ string, changes ...settings.Change) (bool, error) {
	if hook := s.beforeCommit; hook != nil {
		s.beforeCommit = nil
		hook()
	}
	for _, c := range changes {
		if c.If != nil && *c.If != s.records[c.Key].Revision {
			return false, oci.ErrConflict
		}
	}
	s.commits++
	for _, c := range changes {
		delete(s.records, c.Key)
		if c.Value != nil {
			s.records[c.Key] = settings.Record{Key: c.Key, Value: c.Value, Revision: s.commits}
		}
	}
	return true, nil
}

type hook struct {
	Name     string        `yaml:"name"`
	Timeout  time.Duration `yaml:"timeout,omitempty"`
	Password string        `yaml:"password,omitempty"`
}

// hookKind is a minimal settings.Kind.
type hookKind struct{ table settings.Table[hook] }

func (k hookKind) List(p *settings.Plan) ([]hook, error) {
	return settings.Compile(k.table, p, func(row settings.Row[hook]) (hook, error) { return row.Value, nil })
}

func (hookKind) Normalize(_ *settings.Plan, h hook) (hook, error) {
	h.Name = strings.ToLower(h.Name)
	if h.Name == "" {
		return h, oci.ErrUnsupported.Because("a name is required")
	}
	return h, nil
}

func (hookKind) Describe(h hook) (id, line string) { return h.Name, fmt.Sprint(h.Name, " ", h.Timeout) }

func (k hookKind) Put(_ context.Context, p *settings.Plan, h hook) error {
	return k.table.Put(p, h.Name, h)
}

func (k hookKind) Delete(_ context.Context, p *settings.Plan, h hook) error {
	return k.table.Delete(p, h.Name)
}

// newDocument returns a document with the sections "first" and "second", of two rows each at most.
func newDocument() (settings.Document, *memoryStore) {
	store := &memoryStore{records: map[string]settings.Record{}}
	d := settings.Document{Store: store}
	for _, name := range []string{"first", "second"} {
		d.Sections = append(d.Sections, settings.ListSection(name, hookKind{settings.Table[hook]{Prefix: name + "/", Noun: "hooks", Max: 2}}))
	}
	return d, store
}

func mustApply(t *testing.T, d settings.Document, text string, opts settings.ApplyOptions) string {
	t.Helper()
	changes, _, err := d.Apply(t.Context(), []byte(text), opts)
	if err != nil {
		t.Fatalf("%s: %v", text, err)
	}
	return changes
}

func mustExport(t *testing.T, d settings.Document) (text, etag string) {
	t.Helper()
	b, etag, err := d.Export()
	if err != nil {
		t.Fatal(err)
	}
	return string(b), etag
}

func TestApplyCommitsOnce(t *testing.T) {
	d, store := newDocument()
	const text = "first: [{name: B}, {name: a, timeout: 5s}]\nsecond: [{name: c}]"
	planned := mustApply(t, d, text, settings.ApplyOptions{DryRun: true})
	if want := "+ a 5s\n+ b 0s\n+ c 0s\n"; planned != want || store.commits != 0 {
		t.Fatalf("dry run: %q and %d commits, want %q and none", planned, store.commits, want)
	}
	if applied := mustApply(t, d, text, settings.ApplyOptions{}); applied != planned || store.commits != 1 {
		t.Fatalf("apply: %q in %d commits", applied, store.commits)
	}
	exported, etag := mustExport(t, d)
	for _, again := range []string{text, exported} {
		if changes := mustApply(t, d, again, settings.ApplyOptions{IfMatch: etag}); changes != "" || store.commits != 1 {
			t.Errorf("%q changes %q", again, changes)
		}
	}
	// The first table is full, so this works only if deletions come first.
	if changes := mustApply(t, d, "first: [{name: a, timeout: 5s}, {name: d}]\nsecond:", settings.ApplyOptions{}); changes != "- b 0s\n+ d 0s\n" {
		t.Errorf("replacing a row changes %q", changes)
	}
}

func TestFailedApplyChangesNothing(t *testing.T) {
	for second, want := range map[string]*oci.Error{
		"[{name: x}, {name: y}, {name: z}]": oci.ErrDenied,
		"[{timeout: 1s}]":                   oci.ErrUnsupported,
		"[{name: x, timeout: soon}]":        oci.ErrUnsupported,
	} {
		for _, dryRun := range []bool{true, false} {
			d, store := newDocument()
			_, _, err := d.Apply(t.Context(), []byte("first: [{name: a}]\nsecond: "+second), settings.ApplyOptions{DryRun: dryRun})
			if !errors.Is(err, want) || !strings.Contains(err.Error(), "line 2: second[") || store.commits != 0 {
				t.Errorf("%s, dry run %t: %v after %d commits", second, dryRun, err, store.commits)
			}
		}
	}
}

func TestIfMatchCoversOnlyReplacedSections(t *testing.T) {
	d, _ := newDocument()
	mustApply(t, d, "first: [{name: a}]", settings.ApplyOptions{})
	_, etag := mustExport(t, d)
	mustApply(t, d, "second: [{name: b}]", settings.ApplyOptions{})
	if _, _, err := d.Apply(t.Context(), []byte("second: []"), settings.ApplyOptions{IfMatch: etag}); !errors.Is(err, oci.ErrOutdated) {
		t.Errorf("replacing a section that changed: %v", err)
	}
	mustApply(t, d, "first: []", settings.ApplyOptions{IfMatch: etag})
}

func TestConcurrentChange(t *testing.T) {
	for _, isConditional := range []bool{false, true} {
		d, store := newDocument()
		mustApply(t, d, "first: [{name: a}]", settings.ApplyOptions{})
		var opts settings.ApplyOptions
		if isConditional {
			_, opts.IfMatch = mustExport(t, d)
		}
		store.beforeCommit = func() { mustApply(t, d, "first: [{name: a, timeout: 1s}]", settings.ApplyOptions{}) }
		changes, _, err := d.Apply(t.Context(), []byte("first: [{name: a, timeout: 2s}]"), opts)
		if (isConditional && !errors.Is(err, oci.ErrOutdated)) || (!isConditional && (err != nil || changes != "- a 1s\n+ a 2s\n")) {
			t.Errorf("If-Match %q: %q, %v", opts.IfMatch, changes, err)
		}
	}
}

func TestErrorsHidePasswords(t *testing.T) {
	for _, entry := range []string{
		"name: a\n    password: *hunter2",
		"name: a\n    password: !hunter2",
		"name: a\n    password: !hunter2 x",
		"name: a\n    password: &hunter2",
		"name: a\n    password: {hunter2}",
		"name: a\n    password: x: hunter2",
		"name: a\n    password:hunter2",
		"name: a\n    password:hunter2: x",
		"{name: a, password: abc,hunter2}",
		"{name: a, password: abc,hunter2: x}",
		"{name: a, password: abc,*hunter2}",
		"{name: a, password:hunter2}",
	} {
		d, _ := newDocument()
		_, _, err := d.Apply(t.Context(), []byte("first:\n  - "+entry), settings.ApplyOptions{})
		if err == nil || strings.Contains(err.Error(), "hunter2") || !strings.Contains(err.Error(), "line ") {
			t.Errorf("%q: %v", entry, err)
		}
	}
}

func TestUnreadableRowIsSkipped(t *testing.T) {
	d, store := newDocument()
	store.records["first/new"] = settings.Record{Key: "first/new", Value: []byte(`{"Name":{}}`), Revision: 1}
	mustApply(t, d, "first: [{name: a}]", settings.ApplyOptions{})
	if text, _ := mustExport(t, d); text != "first:\n  - name: a\n" || len(store.records) != 2 {
		t.Errorf("exported %q of %v", text, store.records)
	}
}

func TestSectionWithoutValueWarnsAndStays(t *testing.T) {
	d, _ := newDocument()
	warningsOf := func(text string) string {
		changes, result, err := d.Apply(t.Context(), []byte(text), settings.ApplyOptions{})
		if err != nil || changes != "" {
			t.Fatalf("%s: %q, %v", text, changes, err)
		}
		return strings.Join(result.Warnings, "\n")
	}
	const commentedOut = "first: []\nsecond:\n#  - {name: a}\n"
	if got := warningsOf(commentedOut); got != "" {
		t.Errorf("without stored entries: %s", got)
	}
	mustApply(t, d, "second: [{name: a}]", settings.ApplyOptions{})
	if got, want := warningsOf(commentedOut), "line 2: second: has no value, so its stored entries stay in effect; to remove them, write second: []"; got != want {
		t.Errorf("warning %q, want %q", got, want)
	}
	if got := warningsOf("first: []"); got != "" {
		t.Errorf("with the section omitted: %s", got)
	}
}

func TestEditKeepsAConcurrentChange(t *testing.T) {
	_, store := newDocument()
	kind := hookKind{settings.Table[hook]{Prefix: "first/", Noun: "hooks", Max: 2}}
	addTimeout := func(d time.Duration) string {
		changes, _, err := settings.Edit(t.Context(), store, "", kind, func(p *settings.Plan) (hook, error) {
			all, err := kind.List(p)
			return hook{Name: "a", Timeout: all[0].Timeout + d}, err
		})
		if err != nil {
			t.Fatal(err)
		}
		return changes
	}
	newHook := func(*settings.Plan) (hook, error) { return hook{Name: "a"}, nil }
	if _, err := settings.Add(t.Context(), store, "", kind, newHook); err != nil {
		t.Fatal(err)
	}
	store.beforeCommit = func() { addTimeout(time.Minute) }
	if got := addTimeout(time.Second); got != "- a 1m0s\n+ a 1m1s\n" {
		t.Errorf("changes %q", got)
	}
	if before := store.commits; addTimeout(0) != "" || store.commits != before {
		t.Error("an edit without a difference was committed")
	}
}

// Commands can add more accounts than one document may.
func TestLargeDocumentOfStoredEntries(t *testing.T) {
	t.Parallel()
	d, store := newDocument()
	for i := range 1500 {
		key := fmt.Sprint("first/", i)
		store.records[key] = settings.Record{Key: key, Value: fmt.Appendf(nil, `{"Name":"%d"}`, i), Revision: 1}
	}
	text, _ := mustExport(t, d)
	text = strings.Replace(text, "  - name: \"700\"\n", "", 1)
	if changes := mustApply(t, d, text, settings.ApplyOptions{}); changes != "- 700 0s\n" {
		t.Errorf("the changes are %q", changes)
	}
}
