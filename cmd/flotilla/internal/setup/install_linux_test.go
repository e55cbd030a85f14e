package setup

import (
	"encoding/json"
	"maps"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/systemd"
)

// oldOutput has what version 0.9.0 wrote: a directory, the machine of its node a, and that node's files from two copies of
// the directory, first after --add c, and then after --renew. Its keys and secrets belong to no mesh.
const oldOutput = "testdata/0.9.0"

// machine is a directory that stands for /etc/flotilla.
type machine struct {
	t   *testing.T
	dir string
}

func newMachine(t *testing.T) machine {
	m := machine{t, t.TempDir()}
	putFile(t, m.dir, "flotilla.env", "")
	return m
}

func newOldMachine(t *testing.T) machine {
	m := machine{t, t.TempDir()}
	for name, text := range readDirectory(t, oldOutput+"/machine") {
		putFile(t, m.dir, name, strings.ReplaceAll(text, "/etc/flotilla", m.dir))
	}
	return m
}

// install is Install without config validate, which needs the program. It returns the warnings.
func (m machine) install(f MachineFile, options InstallOptions) (string, error) {
	s := service{envFile: filepath.Join(m.dir, "flotilla.env"), user: owner{os.Geteuid(), os.Getegid()}}
	s.variables = systemd.Unit{"EnvironmentFile": {s.envFile}}.ReadEnvironment()
	s.variables["FLOTILLA_DATA"] = m.dir

	in := newInstallation(s, f)
	if err := in.plan(m.t.Context(), options); err != nil {
		return "", err
	}
	return strings.Join(in.Warnings, "\n"), in.writePlan()
}

// wantAccepted installs f. An empty warning stands for none.
func (m machine) wantAccepted(f MachineFile, warning string) {
	m.t.Helper()
	got, err := m.install(f, InstallOptions{})
	if err != nil || !strings.Contains(got, warning) || (warning == "" && got != "") {
		m.t.Fatalf("install gave the error %v and the warnings %q; want success with the warning %q", err, got, warning)
	}
}

func (m machine) wantRefused(f MachineFile, cause string) {
	m.t.Helper()
	before := readDirectory(m.t, m.dir)
	_, err := m.install(f, InstallOptions{})
	if err == nil || !strings.Contains(err.Error(), cause) {
		m.t.Fatalf("install gave %v; want a refusal with %q", err, cause)
	}
	if !maps.Equal(before, readDirectory(m.t, m.dir)) {
		m.t.Errorf("the refusal %q has changed the machine", cause)
	}
}

// forgetCount makes the record that of an earlier version of install.
func (m machine) forgetCount() {
	var record MachineFile
	must(m.t, json.Unmarshal([]byte(readDirectory(m.t, m.dir)[recordFile]), &record))
	putFile(m.t, m.dir, recordFile, encodeJSON(record))
}

func copyDirectory(t *testing.T, from string) string {
	dir := t.TempDir()
	for name, text := range readDirectory(t, from) {
		putFile(t, dir, name, text)
	}
	return dir
}

func readMachineFile(t *testing.T, path string) MachineFile {
	t.Helper()
	f, err := ReadMachineFile(path)
	must(t, err)
	return f
}

// workstation runs init with a clock that begins after oldOutput was written, so that its certificates never expire.
type workstation struct {
	t   *testing.T
	now time.Time
}

func newWorkstation(t *testing.T) *workstation {
	return &workstation{t, readMachineFile(t, oldOutput+"/a-renewed.flotilla").Written}
}

// run returns the file of the node a.
func (w *workstation) run(dir string, r Request) MachineFile {
	w.t.Helper()
	w.now = w.now.Add(time.Minute)
	r.Dir = dir
	_, err := Update(r, w.now)
	must(w.t, err)
	return readNode(w.t, dir, "a")
}

// setUp returns a new directory, and the machine of its node a.
func (w *workstation) setUp() (string, machine) {
	dir := w.t.TempDir()
	m := newMachine(w.t)
	m.wantAccepted(w.run(dir, Request{Registry: "registry.example", Nodes: []string{"a=127.0.0.1", "b=127.0.0.2"}}), "")
	return dir, m
}

func TestStaleCopyUndoesNothing(t *testing.T) {
	add := Request{Add: []string{"c=127.0.0.3"}}
	renew := Request{Renews: true}
	for name, row := range map[string]struct {
		current, stale []Request
		cause          string
	}{
		"one change in each": {[]Request{add}, []Request{renew}, "would remove the node c, the certificate's name 127.0.0.3: make your change in the copy"},
		"more in the stale":  {[]Request{add}, []Request{renew, renew, renew}, "lacks the last installed change"},
		"fewer in the stale": {[]Request{add, renew, renew}, []Request{renew}, "lacks the last installed change"},
		"a name":             {[]Request{{TLSNames: []string{"lb.example"}}}, []Request{renew}, "remove the certificate's name lb.example"},
		"nothing is removed": {[]Request{renew}, []Request{add}, "lacks the last installed change: make"},
		"no change":          {[]Request{add}, []Request{{}}, "older than the installed one"},
	} {
		for _, origin := range []string{"new", "old directory", "old install"} {
			t.Run(name+", "+origin, func(t *testing.T) {
				w := newWorkstation(t)
				dir, m := w.setUp()
				if origin == "old directory" {
					dir = copyDirectory(t, oldOutput+"/directory")
					m = newOldMachine(t)
				}
				safe := copyDirectory(t, dir)
				for _, r := range row.current {
					m.wantAccepted(w.run(dir, r), "")
				}
				if origin == "old install" {
					m.forgetCount()
				}

				for _, r := range row.stale {
					m.wantRefused(w.run(safe, r), row.cause)
				}
				m.wantAccepted(w.run(dir, Request{}), "")
				w.run(dir, renew)
				m.wantAccepted(w.run(dir, Request{Remove: []string{"b"}}), "the file removes the node b, the certificate's name 127.0.0.2")
			})
		}
	}
}

func TestForceChoosesTheOtherCopy(t *testing.T) {
	w := newWorkstation(t)
	dir, m := w.setUp()
	safe := copyDirectory(t, dir)
	right := w.run(dir, Request{Add: []string{"c=127.0.0.3"}})
	wrong := w.run(safe, Request{Add: []string{"d=127.0.0.4"}})
	m.wantAccepted(wrong, "")

	m.wantRefused(right, "--force")
	warnings, err := m.install(right, InstallOptions{IsForced: true})
	if err != nil || !strings.Contains(warnings, "removes the node d") {
		t.Fatalf("--force gave %v and %q; want a warning that it removes d", err, warnings)
	}
	m.wantRefused(wrong, "would remove the node c")
	m.wantRefused(wrong, historyFile+" contains "+right.lineage.Versions[1])
	m.wantAccepted(w.run(dir, Request{Renews: true}), "")
}

func TestCopyThatOnlyWritesAFileAgainIsNoChange(t *testing.T) {
	w := newWorkstation(t)
	dir, m := w.setUp()
	other := copyDirectory(t, dir)
	renewed := w.run(dir, Request{Renews: true})

	must(t, os.Remove(filepath.Join(other, "a.flotilla")))
	m.wantAccepted(w.run(other, Request{}), "")
	m.wantAccepted(renewed, "")
}

func TestChangeThatWasTakenBackStaysSo(t *testing.T) {
	w := newWorkstation(t)
	dir, m := w.setUp()
	document := readDirectory(t, dir)[documentFile]
	safe := copyDirectory(t, dir)

	putFile(t, dir, documentFile, document+"rules: []\n")
	between := w.run(dir, Request{})
	putFile(t, dir, documentFile, document)
	m.wantAccepted(w.run(dir, Request{}), "")

	m.wantRefused(between, "older")
	m.wantRefused(w.run(safe, Request{Renews: true}), "lacks the last installed change")
	m.wantRefused(w.run(safe, Request{Renews: true}), "lacks the last installed change")
	m.forgetCount()
	m.wantRefused(between, "older")
}

func TestNewSecretCountsAsAChange(t *testing.T) {
	w := newWorkstation(t)
	dir, m := w.setUp()
	first := readNode(t, dir, "a")
	putFile(t, dir, secretFile, strings.Repeat("B", 44))
	m.wantAccepted(w.run(dir, Request{}), "differs from the file's secret")
	m.wantRefused(first, "older")
}

func TestOutputOfTheEarlierVersion(t *testing.T) {
	w := newWorkstation(t)
	first := readNode(t, oldOutput+"/directory", "a")
	withC := readMachineFile(t, oldOutput+"/a-with-c.flotilla")
	renewed := readMachineFile(t, oldOutput+"/a-renewed.flotilla")

	t.Log("its files install in the order of their times")
	m := newMachine(t)
	m.wantAccepted(first, "")
	m.wantAccepted(withC, "")
	m.wantRefused(first, "older")
	m.wantAccepted(renewed, "removes the node c")

	t.Log("its directory stays as it is without a change, and continues its machine")
	dir := copyDirectory(t, oldOutput+"/directory")
	m = newOldMachine(t)
	m.wantAccepted(w.run(dir, Request{}), "")
	if !maps.Equal(readDirectory(t, dir), readDirectory(t, oldOutput+"/directory")) {
		t.Error("a run without a change has written to the directory")
	}
	counted := w.run(dir, Request{Add: []string{"d=127.0.0.4"}})
	m.wantAccepted(counted, "")
	m.wantRefused(renewed, "older")

	t.Log("a later file without a count must remove nothing")
	uncounted := counted
	uncounted.lineage = nil
	m.wantAccepted(uncounted, "")
	m.wantAccepted(counted, "")
	renewed.Written = w.now.Add(time.Hour)
	m.wantRefused(renewed, "earlier version of flotilla init than the installed one, and would remove the node d")

	t.Log("a copy is stale also if the earlier version made the change that it lacks")
	m = newOldMachine(t)
	m.wantAccepted(withC, "")
	m.wantRefused(counted, "would remove the node c")
}

// A machine may have missed changes that the history does not have, or may know more of them than it.
func TestDirectoryWithoutItsHistory(t *testing.T) {
	w := newWorkstation(t)
	dir, behind := w.setUp()
	current := newMachine(t)
	w.run(dir, Request{Renews: true})
	current.wantAccepted(w.run(dir, Request{Renews: true}), "")

	putFile(t, dir, historyFile, "{")
	wantRefusal(t, Request{Dir: dir}, historyFile+" is damaged")
	must(t, os.Remove(filepath.Join(dir, historyFile)))
	next := w.run(dir, Request{Renews: true})
	behind.wantAccepted(next, "")
	current.wantAccepted(next, "")
}

func TestOrderOfASitesFiles(t *testing.T) {
	authority := newAuthority(t, "Centre", nil, year).encode()
	now := time.Now()
	m := newMachine(t)
	m.wantAccepted(NewSiteFile("https://r.example", authority, "shop", "1", now), "")
	m.wantRefused(NewSiteFile("https://r.example", authority, "shop", "2", now.Add(-time.Second)), "copy the file that was written at")
	m.wantAccepted(NewSiteFile("https://r.example", authority, "shop", "2", now.Add(time.Second)), "")
	m.wantAccepted(NewSiteFile("https://r.example", "", "shop", "3", now.Add(time.Minute)), `removes the CA "Centre"`)
}

func TestInstallWarnsOfAnotherAuthority(t *testing.T) {
	dir := createDirectory(t, "r.example a=127.0.0.1 b=127.0.0.2")
	m := newMachine(t)
	m.wantAccepted(readNode(t, dir, "a"), "")

	root := newAuthority(t, "Company", nil, year)
	putFile(t, dir, AuthorityFile, readDirectory(t, dir)[AuthorityFile]+root.encode())
	update(t, newImport(t, dir, newServer(t, root, year)))
	m.wantAccepted(readNode(t, dir, "a"), "from another CA")
}

func TestLostDirectoryPointsToTheManual(t *testing.T) {
	w := newWorkstation(t)
	_, m := w.setUp()
	other, _ := w.setUp()
	m.wantRefused(readNode(t, other, "a"), lostDirectoryAdvice)

	wantRefusal(t, Request{Dir: m.dir}, lostDirectoryAdvice)
	wantRefusal(t, Request{Dir: m.dir, Registry: "r.example", Nodes: []string{"a.example"}}, lostDirectoryAdvice)
	wantRefusal(t, Request{Dir: m.dir, Registry: "r.example", Nodes: []string{"a.example"}, Renews: true}, lostDirectoryAdvice)

	page, err := os.ReadFile("../../../../" + manualPage)
	must(t, err)
	for _, heading := range []string{"If the directory is lost", "Changing the CA", "Starting again"} {
		if !strings.Contains(string(page), "# "+heading+"\n") {
			t.Errorf("messages name the section %q, which %s lacks", heading, manualPage)
		}
	}
}

func TestReadableSecretsAreNamed(t *testing.T) {
	dir := createDirectory(t, "r.example a.example")
	must(t, os.Chmod(filepath.Join(dir, AuthorityFile), 0o644))
	wantWarnings(t, Request{Dir: dir})

	for _, name := range []string{authorityKeyFile, secretFile, keyFile, documentFile, PasswordFile, "a.flotilla"} {
		path := filepath.Join(dir, name)
		for _, mode := range []os.FileMode{0o604, 0o640} {
			must(t, os.Chmod(path, mode))
			wantWarnings(t, Request{Dir: dir}, "chmod 0600 "+path)
		}
		must(t, os.Chmod(path, 0o600))
	}
}
