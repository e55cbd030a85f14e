package autoapply

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

// mesh is a store with the sections "value" and "settings". Like a password, a value is not part of its
// revision. It has no Raft, so that a test decides the order in which nodes see their files;
// TestApplyFile in package node uses a real mesh.
type mesh struct {
	records  map[string]settings.Record
	version  uint64
	values   string // every value that was committed, in order
	secrets  string // one letter for each secret of the mesh, the primary first
	refusal  error  // returned for every document
	noLeader bool
	hasZones bool   // "settings" is accepted
	onChange func() // runs once, before the next commit
}

func (*mesh) ListRepositories(string) ([]string, error) { return nil, errors.ErrUnsupported }

func (m *mesh) Version() uint64 { return m.version }

func (m *mesh) Sync(context.Context) error {
	if m.noLeader {
		return oci.ErrUnavailable
	}
	return nil
}

func (m *mesh) List(prefix string) (records []settings.Record, err error) {
	for key, r := range m.records {
		if strings.HasPrefix(key, prefix) {
			records = append(records, r)
		}
	}
	return records, nil
}

func (m *mesh) Change(_ context.Context, _ string, changes ...settings.Change) (bool, error) {
	if interleave := m.onChange; interleave != nil {
		m.onChange = nil
		interleave()
	}
	if slices.ContainsFunc(changes, func(c settings.Change) bool { return c.If != nil && *c.If != m.records[c.Key].Revision }) {
		return false, oci.ErrConflict
	}
	m.version++
	for _, c := range changes {
		m.records[c.Key] = settings.Record{Key: c.Key, Value: c.Value, Revision: m.version}
		if c.Key == "value" {
			m.values += string(c.Value)
		}
	}
	return true, nil
}

func (m *mesh) Export(*settings.Plan) (settings.Content, error) {
	value := string(m.records["value"].Value)
	return settings.Content{Lines: []string{value}}, nil
}

func (m *mesh) NewDraft() settings.Draft {
	var value string
	return settings.Draft{Fields: map[string]any{"value": &value}, Stage: func(_ context.Context, p *settings.Plan, _ *settings.Source) ([]string, error) {
		if value != string(m.records["value"].Value) {
			p.Stage(settings.Change{Key: "value", Value: []byte(value)})
		}
		return []string{value}, m.refusal
	}}
}

// zoneSection is the deferred section of a mesh.
type zoneSection struct{ *mesh }

func (zoneSection) Export(*settings.Plan) (settings.Content, error) { return settings.Content{}, nil }

func (s zoneSection) NewDraft() settings.Draft {
	return settings.Draft{Fields: map[string]any{deferredField: new(string)}, Stage: func(_ context.Context, p *settings.Plan, _ *settings.Source) ([]string, error) {
		if !s.hasZones {
			return nil, oci.ErrDenied.Because("too few zones")
		}
		p.Stage(settings.Change{Key: deferredField, Value: []byte("set")})
		return nil, nil
	}}
}

func (m *mesh) start(t *testing.T, dir string, isNew bool) *Applier {
	a, err := New(Config{
		Path: filepath.Join(dir, "mesh.yaml"), StatePath: filepath.Join(dir, "applied.json"), IsNewNode: isNew,
		Document: func() settings.Document {
			return settings.Document{Store: m, Sections: []settings.Section{m, zoneSection{m}}}
		},
		Check: func([]byte) error { return nil },
		Seal:  func(_, text string) ([]byte, error) { return []byte(m.secrets[:1] + text), nil },
		Unseal: func(_ string, sealed []byte) (string, bool, error) {
			if i := strings.IndexByte(m.secrets, sealed[0]); i >= 0 {
				return string(sealed[1:]), i == 0, nil
			}
			return "", false, errors.New("another secret")
		},
		Audit: func(ctx context.Context) (context.Context, func(string)) { return ctx, func(string) {} }, Log: slog.New(slog.DiscardHandler),
	})
	if err != nil {
		t.Fatal(err)
	}
	return a
}

func newMesh() *mesh { return &mesh{records: map[string]settings.Record{}, secrets: "x"} }

func saveValue(t *testing.T, dir, value string) {
	if err := os.WriteFile(filepath.Join(dir, "mesh.yaml"), []byte("value: "+value+"\n"), 0o600); err != nil {
		t.Fatal(err)
	}
}

func settle(t *testing.T, nodes ...*Applier) {
	for range 3 {
		for _, a := range nodes {
			if a != nil {
				a.nextAttempt = time.Time{}
				a.poll(t.Context())
			}
		}
	}
}

// TestOrderOfVersions plays steps on the nodes 0, 1 and 2. After each step, all of them poll.
//
//	0=A   the file of node 0 becomes A; the node starts if it is not running
//	0-    the node stops      0+  it starts      b  a backup is made
//	*=M   a command sets M    s=yx  the mesh's secrets change    r  the backup's history is restored
func TestOrderOfVersions(t *testing.T) {
	t.Parallel()
	for _, row := range []struct{ name, steps, values, warnings string }{
		{"a rolling change", "0=A 1=A 0=B 1=B", "AB", ""},
		{"a kubelet is two versions late", "0=A 1=A 0=B 0=C 1=B", "ABC", "1 ignored"},
		{"a rollback", "0=A 1=A 0=B 1=B 1=A 0=A", "ABA", ""},
		{"a rollback at a node that has only followed", "0=A 1=A 0=B 1=B 1=A", "ABA", "0 ignored"},
		{"a version arrives after its rollback", "0=A 1=A 0=B 0=A 1=B 1=A", "ABA", ""},
		{"a rollback while the node is down", "0=A 0=B 0- 0=A", "ABA", ""},
		{"a rollback by way of a bad file", "0=A 0=B 0=[ 0=A", "ABA", ""},
		{"a bad file", "0=A 0=[ 0- 0+", "A", "0 not applied"},
		{"an outdated node restarts", "0=A 1=A 0=B 0- 1- 1+", "AB", "1 ignored"},
		{"a new node has an old file", "0=A 0=B 2=A", "AB", "2 ignored"},
		{"an outdated node gets a new version", "0=A 1=A 0=B 1=C", "ABC", "0 ignored"},
		{"a command survives restarts and new nodes", "0=A *=M 0- 0+ 1=A 1-", "AM", "0 drifted"},
		{"a command at a running node", "0=A *=M", "AM", "0 drifted"},
		{"a change undoes a command", "0=A *=M 0=B", "AMB", ""},
		{"the mesh's secret changes", "0=A *=M 0- s=yx 0+ 0- s=y 0+", "AM", "0 drifted"},
		{"a restore", "0=A *=M r", "AMA", ""},
		{"a restore with an outdated file", "0=A b 0=B 1=B 0=C 1- r 1+", "ABC", "1 ignored"},
		{"an outdated file is updated after a restore", "0=A 1=A 0=B 0- r 1=C", "ABC", ""},
		{"another mesh's history with an outdated file", "0=A 1=A 0=B 0- 1- s=y 0+ 1+", "AB", "1 ignored"},
		{"a restore repeats a sequence number", "0=A b 0=B 0- r 1=C 0=A", "ABC", "0 ignored"},
		{"a restore from another mesh", "0=A *=M 0- s=y 0+", "AMA", ""},
		{"a restore after a rollback", "0=A 1=A 0=B 0=A 0- *=M r", "ABAMA", ""},
		{"the secret of a single version returns", "0=A 0- s=y 0=C 0- s=x 0=A", "ACA", ""},
		{"each secret keeps its history", "0=A 0- s=y 0=C 0=D 0=E 0- s=x 0=B 0- s=y 2=C", "ACDEB", "2 ignored"},
		{"a wrong secret does not lose the history", "0=A 0=B 0- s=y 0=C 0- s=x 0=B 2=A", "ABCB", "2 ignored"},
	} {
		m, dirs, nodes := newMesh(), []string{t.TempDir(), t.TempDir(), t.TempDir()}, make([]*Applier, 3)
		key, backup := historyTable().Prefix+historyID, settings.Record{}
		for step := range strings.FieldsSeq(row.steps) {
			switch i := int(step[0] - '0'); {
			case step == "b":
				backup = m.records[key]
			case step == "r":
				m.version++
				m.records[key] = backup
				if backup.Key == "" {
					delete(m.records, key)
				}
			case step[0] == 's':
				m.secrets = step[2:]
			case step[0] == '*':
				_, _ = m.Change(t.Context(), "", settings.Change{Key: "value", Value: []byte(step[2:])})
			case step[1] == '-':
				nodes[i] = nil
			default:
				if step[1] == '=' {
					saveValue(t, dirs[i], step[2:])
				}
				if nodes[i] == nil {
					nodes[i] = m.start(t, dirs[i], false)
					if err := settings.Reseal(t.Context(), m, SecretKinds()[0].List, nodes[i].cfg.Seal, nodes[i].cfg.Unseal); err != nil {
						t.Fatal(err)
					}
				}
			}
			settle(t, nodes...)
		}
		warnings := ""
		for i, a := range nodes {
			for _, kind := range []string{"ignored", "drifted", "not applied"} {
				if s := a.Status(); strings.Contains(s.Failure+s.Difference, kind+" ") || strings.Contains(s.Failure+s.Difference, kind+",") {
					warnings += fmt.Sprint(i, " ", kind)
				}
			}
		}
		if m.values != row.values || warnings != row.warnings {
			t.Errorf("%s: the mesh had %s, with warnings %q; want %s and %q", row.name, m.values, warnings, row.values, row.warnings)
		}
	}
}

// TestOvertaken: a node that has decided on a version does not commit it after a later one.
func TestOvertaken(t *testing.T) {
	t.Parallel()
	m, slow, fast := newMesh(), t.TempDir(), t.TempDir()
	saveValue(t, slow, "A")
	m.onChange = func() {
		saveValue(t, fast, "A")
		a := m.start(t, fast, false)
		settle(t, a)
		saveValue(t, fast, "B")
		settle(t, a)
	}
	settle(t, m.start(t, slow, false))
	if m.values != "AB" {
		t.Errorf("the mesh had %s", m.values)
	}
}

func TestFileThatIsBeingWritten(t *testing.T) {
	t.Parallel()
	m, dir := newMesh(), t.TempDir()
	a := m.start(t, dir, false)
	for _, value := range []string{"A", "AB", "ABC", "ABC"} {
		saveValue(t, dir, value)
		a.poll(t.Context())
	}
	if m.values != "ABC" {
		t.Errorf("the mesh had %s", m.values)
	}
}

// TestJoinDuringUpgrade: a new node waits for the mesh's answer, but not until old members can take
// the document. An outage is no reason to warn of a file that is applied.
func TestJoinDuringUpgrade(t *testing.T) {
	t.Parallel()
	m, dir := newMesh(), t.TempDir()
	saveValue(t, dir, "A")
	m.noLeader, m.refusal = true, oci.ErrUnsupported.Because("a member is too old")
	a := m.start(t, dir, true)
	settle(t, a)
	if a.CheckOpen() == nil {
		t.Error("open before the mesh has answered")
	}
	m.noLeader = false
	settle(t, a)
	if a.CheckOpen() != nil || !strings.Contains(a.Status().Failure, "not applied") {
		t.Errorf("after the refusal: %v, %+v", a.CheckOpen(), a.Status())
	}
	m.refusal = nil
	settle(t, a)
	m.noLeader = true
	a = m.start(t, dir, false)
	settle(t, a)
	if m.values != "A" || a.Status() != (Status{}) {
		t.Errorf("the mesh had %s: %+v", m.values, a.Status())
	}
}

// TestDeferredSettings: settings hold back no other section of an existing mesh, and when they follow,
// they undo no command.
func TestDeferredSettings(t *testing.T) {
	t.Parallel()
	m, dir := newMesh(), t.TempDir()
	saveValue(t, dir, "A\nsettings: zones")
	a := m.start(t, dir, false)
	settle(t, a)
	_, _ = m.Change(t.Context(), "", settings.Change{Key: "value", Value: []byte("M")})
	settle(t, a)
	if m.values != "AM" || !strings.Contains(a.Status().Failure, "too few zones") || a.Status().Difference == "" {
		t.Errorf("without the zones, the mesh had %s: %+v", m.values, a.Status())
	}
	m.hasZones = true
	settle(t, a)
	if m.values != "AM" || m.records[deferredField].Value == nil || a.Status().Failure != "" {
		t.Errorf("with the zones, the mesh had %s: %+v", m.values, a.Status())
	}
	if h, err := a.loadHistory(m); err != nil || h.IsPartial || !h.isCurrent(h.versionOf(a.document)) {
		t.Errorf("the file is not the current version of %+v: %v", h, err)
	}
}

// The node may stop right after the poll that applies its file.
func TestOnePollStoresTheWholeOutcome(t *testing.T) {
	t.Parallel()
	for _, hasZones := range []bool{true, false} {
		m, dir := newMesh(), t.TempDir()
		m.hasZones = hasZones
		saveValue(t, dir, "A\nsettings: zones")
		a := m.start(t, dir, false)

		a.poll(t.Context())

		h, err := a.loadHistory(m)
		if err != nil || h.IsPartial == hasZones || (a.Status().Failure == "") != hasZones {
			t.Errorf("with zones: %t, the history is %+v, %v, and the status %+v; want both partial only without them", hasZones, h, err, a.Status())
		}
		if seen, want := loadSeenVersion(a.cfg.StatePath), (seenVersion{Version: h.versionOf(a.document), Sequence: h.Sequence}); seen != want {
			t.Errorf("with zones: %t, the node has stored %+v; want %+v", hasZones, seen, want)
		}
	}
}

func TestAReplicaThatMayBeBehindDecidesNothing(t *testing.T) {
	t.Parallel()
	m, dir := newMesh(), t.TempDir()
	saveValue(t, dir, "A")
	m.noLeader = true
	a := m.start(t, dir, false)

	settle(t, a)

	if m.values != "" || !strings.Contains(a.Status().Failure, "read-only") {
		t.Errorf("the mesh had %q: %+v; want nothing, and a warning that it is read-only", m.values, a.Status())
	}

	m.noLeader = false
	settle(t, a)
	m.noLeader = true
	other := m.start(t, t.TempDir(), false)
	saveValue(t, filepath.Dir(other.cfg.Path), "A")
	settle(t, other)
	if seen := loadSeenVersion(other.cfg.StatePath); seen != (seenVersion{}) {
		t.Errorf("a node with an applied file has stored %+v; want nothing, since it cannot know that it has kept up", seen)
	}
}

func TestANewNodeOpensWithoutComparingAnAppliedFile(t *testing.T) {
	t.Parallel()
	m, first, second := newMesh(), t.TempDir(), t.TempDir()
	saveValue(t, first, "A")
	saveValue(t, second, "A")
	settle(t, m.start(t, first, false))
	m.refusal = oci.ErrUnavailable
	a := m.start(t, second, true)

	settle(t, a)

	var withoutFile *Applier
	if err := errors.Join(a.CheckOpen(), withoutFile.CheckOpen()); err != nil {
		t.Errorf("a node with an applied file, or one without any, refuses clients: %v", err)
	}
}

func TestOnlyAFullHistoryCanHaveForgottenAnUnchangedFile(t *testing.T) {
	t.Parallel()
	for length, isDue := range map[int]bool{maxVersions - 1: true, maxVersions: false} {
		h := history{Versions: make([]string, length)}
		last := seenVersion{Version: "unchanged"}
		if h.shouldApply("unchanged", last) != isDue || !h.shouldApply("changed", last) {
			t.Errorf("with %d versions, want a changed file to be due, and an unchanged one: %t", length, isDue)
		}
	}
}

// TestJoinWithInvalidFile: the node serves once it has the mesh's settings, and its status quotes nothing.
func TestJoinWithInvalidFile(t *testing.T) {
	t.Parallel()
	m, dir := newMesh(), t.TempDir()
	saveValue(t, dir, "{passwordFrom: {env: hunter2}}")
	m.noLeader = true
	a := m.start(t, dir, true)
	settle(t, a)
	if a.CheckOpen() == nil {
		t.Error("open before the mesh has answered")
	}
	m.noLeader = false
	settle(t, a)
	if failure := a.Status().Failure; a.CheckOpen() != nil || !strings.Contains(failure, "line 1") || strings.Contains(failure, "hunter2") {
		t.Errorf("%v, %s", a.CheckOpen(), failure)
	}
}

func TestFileCorrectedBeforeCreation(t *testing.T) {
	t.Parallel()
	m, dir := newMesh(), t.TempDir()
	saveValue(t, dir, "[")
	a := m.start(t, dir, true)
	if a.ApplyToNewMesh(t.Context()) == nil {
		t.Error("a mesh is created with an invalid file")
	}
	saveValue(t, dir, "A")
	if err := a.ApplyToNewMesh(t.Context()); err != nil || m.values != "A" {
		t.Errorf("the mesh had %s: %v", m.values, err)
	}
}

func TestRestAfterFullDisk(t *testing.T) {
	t.Parallel()
	m, dir := newMesh(), t.TempDir()
	saveValue(t, dir, "A")
	m.refusal = oci.ErrDiskFull
	a := m.start(t, dir, false)
	a.poll(t.Context())
	if a.nextAttempt.IsZero() {
		t.Error("the next poll stages the document again")
	}
}

func TestSpellingsOfTheInitialComment(t *testing.T) {
	t.Parallel()
	for top, want := range map[string]bool{
		"---\n# apply: only to a new mesh":            true,
		"%YAML 1.1\n--- # apply: only to a new mesh":  true,
		"# Managed\n\n  #Apply:  only to a new mesh.": true,
		"#\u00a0apply: only to a new mesh \t":         true,
		"# apply: only to a new mesh if you dare":     false,
		"# # apply: only to a new mesh":               false,
		"value: A\n# apply: only to a new mesh":       false,
	} {
		if got := isInitial([]byte(top + "\nsettings: x\n")); got != want {
			t.Errorf("a document that begins with %q is initial: %v, want %v", top, got, want)
		}
	}
}

func TestInitialDocumentUndoesNothing(t *testing.T) {
	t.Parallel()
	m := newMesh()
	start := func(dir, value string, isNew bool) *Applier {
		text := "# a comment\r\n# apply: only to a new mesh\r\nsettings: x\nvalue: " + value + "\n"
		if err := os.WriteFile(filepath.Join(dir, "mesh.yaml"), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		return m.start(t, dir, isNew)
	}
	check := func(event string, a *Applier) {
		settle(t, a)
		if m.values != "AM" || a.Status() != (Status{}) || a.CheckOpen() != nil {
			t.Errorf("after %s, the mesh has had %s, with %+v and %v; want AM, no warning and an open node", event, m.values, a.Status(), a.CheckOpen())
		}
	}

	dir := t.TempDir()
	first := start(dir, "A", true)
	if err := first.ApplyToNewMesh(t.Context()); err != nil {
		t.Fatal(err)
	}
	_, _ = m.Change(t.Context(), "", settings.Change{Key: "value", Value: []byte("M")})
	settle(t, start(t.TempDir(), "B", true))
	m.hasZones = true
	check("a command, and another file while a section is deferred", first)
	if m.records[deferredField].Key == "" {
		t.Error("the deferred section has not followed")
	}

	_, _ = m.Change(t.Context(), "", settings.Change{Key: deferredField, Value: []byte("changed")})
	check("a restart", start(dir, "A", false))
	if got := string(m.records[deferredField].Value); got != "changed" {
		t.Errorf("after a command and a restart, the deferred section is %q; want it as the command left it", got)
	}
	check("a new node with another file", start(t.TempDir(), "B", true))
	m.secrets = "y"
	check("a new secret", start(dir, "A", false))
	delete(m.records, historyTable().Prefix+historyID)
	check("a restore", start(t.TempDir(), "A", true))
}

func TestSupersededFileThatIsCurrentAgainCompletesAPartialVersion(t *testing.T) {
	t.Parallel()
	const withZones = "A\n" + deferredField + ": x"
	m := newMesh()
	firstDir := t.TempDir()
	secondDir := t.TempDir()
	saveValue(t, firstDir, withZones)
	saveValue(t, secondDir, withZones)
	first := m.start(t, firstDir, true)
	second := m.start(t, secondDir, true)
	settle(t, first, second)

	saveValue(t, firstDir, "B")
	settle(t, first, second)
	saveValue(t, firstDir, withZones)
	settle(t, first)
	m.hasZones = true

	err := second.reconcile(t.Context(), false)

	if _, isSet := m.records[deferredField]; !isSet || m.values != "ABA" || err != nil {
		t.Errorf("after the values %s, the deferred section is set: %t, with %v; want it set after ABA", m.values, isSet, err)
	}
}

func TestForgottenFileLeavesTheStoredVersionAlone(t *testing.T) {
	t.Parallel()
	m := newMesh()
	currentDir := t.TempDir()
	outdatedDir := t.TempDir()
	saveValue(t, currentDir, "A")
	saveValue(t, outdatedDir, "A")
	current := m.start(t, currentDir, true)
	outdated := m.start(t, outdatedDir, true)
	settle(t, current, outdated)
	saveValue(t, currentDir, "B")
	settle(t, current, outdated)
	if err := os.Remove(outdated.cfg.StatePath); err != nil {
		t.Fatal(err)
	}

	m.secrets = "y" // the history can no longer be read, as after a restore from another mesh
	err := outdated.reconcile(t.Context(), false)

	if _, statErr := os.Stat(outdated.cfg.StatePath); !errors.Is(statErr, os.ErrNotExist) {
		t.Errorf("after a comparison that ends with %v, the node has stored %+v; want no write", err, outdated.seen)
	}
}
