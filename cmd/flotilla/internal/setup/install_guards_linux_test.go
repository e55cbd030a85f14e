package setup

import (
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/internal/test/disktrace"
)

// newNodeFile returns the file of the node a, in a mesh with the node b.
func newNodeFile() MachineFile {
	return MachineFile{
		Mesh: "mesh-1", Registry: "r.example",
		Settings: map[string]string{"name": "a", "advertise": "127.0.0.1", "expect": "a,b"},
		Files:    map[string]string{secretFile: "secret\n", keyFile: "key", certificateFile: "certificate", AuthorityFile: "authority", documentFile: "document"},
	}
}

func newShopFile() MachineFile {
	return NewSiteFile("https://r.example", "authority", "shop", "fle_a", time.Now())
}

// begin returns an installation of f, whose data directory is m.dir/data.
func (m machine) begin(f MachineFile) *installation {
	s := service{
		envFile: filepath.Join(m.dir, "flotilla.env"), user: owner{os.Geteuid(), os.Getegid()},
		variables: map[string]string{"FLOTILLA_DATA": filepath.Join(m.dir, "data")},
	}
	return newInstallation(s, f)
}

// outcome is what a step of an installation does with something that the machine has.
type outcome string

const (
	unchanged outcome = "unchanged"
	written   outcome = "written"
	warned    outcome = "kept with a warning"
	refused   outcome = "refused"
)

func (in *installation) describeOutcome(err error, isWritten bool) outcome {
	switch {
	case err != nil:
		return refused
	case isWritten:
		return written
	case len(in.Warnings) > 0:
		return warned
	}
	return unchanged
}

func TestMachineTakesOnlyItsOwnRole(t *testing.T) {
	m := newMachine(t)
	m.wantAccepted(newNodeFile(), "")

	other := newNodeFile()
	other.Settings["name"] = "b"
	m.wantRefused(other, "the node b")

	must(t, os.Remove(filepath.Join(m.dir, recordFile)))
	must(t, os.Mkdir(filepath.Join(m.dir, recordFile), 0o700))
	if err := m.begin(newNodeFile()).loadRecord(); err == nil || strings.Contains(err.Error(), "delete") {
		t.Errorf("a record that cannot be read: got %v, want the error of the read", err)
	}
}

func TestFileOfAnotherMachine(t *testing.T) {
	// The address is one for documentation. It is only compared with those of this machine.
	const elsewhere = "192.0.2.1"
	withHost := func(host string) MachineFile {
		f := newNodeFile()
		f.Settings["advertise"] = host
		return f
	}
	otherShop := NewSiteFile("https://r.example", "", "other", "fle_b", time.Now())

	for name, row := range map[string]struct {
		file, previous MachineFile
		confirmedName  string
		isAccepted     bool
	}{
		"an own address":                  {file: withHost("127.0.0.1"), isAccepted: true},
		"an own address and a wrong name": {file: withHost("127.0.0.1"), confirmedName: "b"},
		"another address":                 {file: withHost(elsewhere)},
		"another address, confirmed":      {file: withHost(elsewhere), confirmedName: "a", isAccepted: true},
		"another address, as installed":   {file: withHost(elsewhere), previous: withHost(elsewhere), isAccepted: true},
		"another address than installed":  {file: withHost(elsewhere), previous: withHost("127.0.0.1")},

		"a new site":                    {file: newShopFile(), isAccepted: true},
		"a new site and a wrong name":   {file: newShopFile(), confirmedName: "other"},
		"the installed site":            {file: newShopFile(), previous: newShopFile(), isAccepted: true},
		"another site":                  {file: otherShop, previous: newShopFile()},
		"another site, confirmed":       {file: otherShop, previous: newShopFile(), confirmedName: "other", isAccepted: true},
		"another site and the old name": {file: otherShop, previous: newShopFile(), confirmedName: "shop"},
	} {
		in := newMachine(t).begin(row.file)
		in.previous.MachineFile = row.previous
		if err := in.checkMachine(t.Context(), row.confirmedName); (err == nil) != row.isAccepted {
			t.Errorf("a file for %s: got %v, want it accepted: %t", name, err, row.isAccepted)
		}
	}
}

func TestHostNameConfirmsTheMachine(t *testing.T) {
	host, err := os.Hostname()
	must(t, err)
	host = strings.ToLower(host) + ".invalid"

	f := newNodeFile()
	f.Settings["advertise"] = host
	f.Settings["join"] = host + ":7946"
	if err := newMachine(t).begin(f).checkMachine(t.Context(), ""); err != nil {
		t.Errorf("the file for %s: got %v, want it accepted", host, err)
	}
}

func TestInstallNeverReplacesASecret(t *testing.T) {
	const member, joining = `{"Cluster":"c"}`, `{}`
	alone := newNodeFile()
	alone.Settings["expect"] = "a"

	for name, row := range map[string]struct {
		file          MachineFile
		isFirst       bool
		state, secret string
		want          outcome
		advice        string
	}{
		"a new machine":                  {file: newNodeFile(), isFirst: true, want: written},
		"a new machine that is alone":    {file: alone, isFirst: true, want: written},
		"the same secret":                {file: newNodeFile(), isFirst: true, state: member, secret: " secret", want: unchanged},
		"the data of another mesh":       {file: newNodeFile(), isFirst: true, state: member, want: refused},
		"the secret of another mesh":     {file: newNodeFile(), isFirst: true, secret: "other", want: refused},
		"a changed secret of a member":   {file: newNodeFile(), state: member, secret: "other", want: warned, advice: "workstation"},
		"a changed secret before a join": {file: newNodeFile(), state: joining, secret: "other", want: warned, advice: "delete"},
		"a lost disk":                    {file: newNodeFile(), want: written},
		"a lost disk of the only node":   {file: alone, want: refused},
		"a lost secret of the only node": {file: alone, state: member, want: written},

		"a new site":                       {file: newShopFile(), isFirst: true, want: unchanged},
		"a new site with a node's data":    {file: newShopFile(), isFirst: true, state: member, want: refused},
		"a site that has made its secret":  {file: newShopFile(), state: member, secret: "own", want: unchanged},
		"a new site with another's secret": {file: newShopFile(), isFirst: true, secret: "other", want: refused},
	} {
		in := newMachine(t).begin(row.file)
		if !row.isFirst {
			in.previous.Mesh = row.file.Mesh
		}
		must(t, os.Mkdir(in.dataDir(), 0o700))
		for file, text := range map[string]string{"node.json": row.state, secretFile: row.secret} {
			if text != "" {
				putFile(t, in.dataDir(), file, text)
			}
		}

		err := in.planSecret()
		if got := in.describeOutcome(err, in.secret != nil); got != row.want || !strings.Contains(strings.Join(in.Warnings, ""), row.advice) {
			t.Errorf("with %s, the secret is %s (%v, %q); want it %s", name, got, err, in.Warnings, row.want)
		}
		if in.HasRun != (row.state != "") {
			t.Errorf("with %s, the node counts as having run: %t", name, in.HasRun)
		}

		want := fileWrite{path: filepath.Join(in.dataDir(), secretFile), text: "secret\n", mode: 0o600, owner: in.user, flag: "secret-file"}
		if in.secret != nil && *in.secret != want {
			t.Errorf("with %s, the secret is written as %+v, want %+v", name, *in.secret, want)
		}
	}
}

func TestInstallKeepsTheUsersFiles(t *testing.T) {
	for name, row := range map[string]struct {
		isFirst bool
		text    string
		mode    fs.FileMode
		want    outcome
	}{
		"absent":                            {isFirst: true, want: written},
		"deleted since":                     {want: written},
		"in place":                          {isFirst: true, text: "key", mode: 0o640, want: unchanged},
		"in place, but open to all":         {isFirst: true, text: "key", mode: 0o644, want: written},
		"in place, with a mode of the user": {text: "key", mode: 0o600, want: unchanged},
		"of the last installation":          {text: "earlier", mode: 0o640, want: written},
		"of another mesh":                   {isFirst: true, text: "other", mode: 0o640, want: refused},
		"of the user":                       {text: "other", mode: 0o640, want: warned},
	} {
		f := newNodeFile()
		f.Files = map[string]string{keyFile: "key", secretFile: "secret"}
		m := newMachine(t)
		in := m.begin(f)
		if !row.isFirst {
			in.previous.MachineFile = MachineFile{Mesh: f.Mesh, Files: map[string]string{keyFile: hashText("earlier")}}
		}
		if row.text != "" {
			must(t, os.Chmod(putFile(t, m.dir, keyFile, row.text), row.mode))
		}

		err := in.planFiles()
		if got := in.describeOutcome(err, len(in.writes) > 0); got != row.want || in.NeedsRestart {
			t.Errorf("a key that is %s is %s (%v), with a restart: %t; want it %s, without one", name, got, err, in.NeedsRestart, row.want)
		}
	}
}

func TestRightsOfAFileInPlace(t *testing.T) {
	dir := t.TempDir()
	path := putFile(t, dir, keyFile, "key")
	link := filepath.Join(dir, "link")
	must(t, os.Symlink(path, link))
	self := owner{os.Geteuid(), os.Getegid()}

	for w, want := range map[fileWrite]bool{
		{path: path, mode: 0o600, owner: self}:                          false,
		{path: path, mode: 0o640, owner: self}:                          true,
		{path: path, mode: 0o600, owner: owner{self.uid, self.gid + 1}}: true,
		{path: link, mode: 0o640, owner: self}:                          false,
		{path: path + ".absent", mode: 0o640, owner: self}:              false,
	} {
		if got := w.isInPlaceWithOtherRights(); got != want {
			t.Errorf("%+v is in place with other rights: %t, want %t", w, got, want)
		}
	}
}

func TestOnlyASitesAuthorityNeedsARestart(t *testing.T) {
	in := newMachine(t).begin(newShopFile())
	must(t, in.planFiles())
	if !in.NeedsRestart {
		t.Errorf("a site with a new %s needs no restart, but it does not reload that file", AuthorityFile)
	}
}

func TestInstallKeepsTheUsersSettings(t *testing.T) {
	const unset = "-"
	for name, row := range map[string]struct {
		flag, present, installed, wanted string
		isMember                         bool

		want         outcome
		needsRestart bool
	}{
		"absent":                       {flag: "zone", present: unset, wanted: "new", want: written, needsRestart: true},
		"deleted since":                {flag: "zone", present: unset, installed: "old", wanted: "new", want: written, needsRestart: true},
		"as wanted":                    {flag: "zone", present: "new", wanted: "new", want: unchanged},
		"of the last installation":     {flag: "zone", present: "old", installed: "old", wanted: "new", isMember: true, want: written, needsRestart: true},
		"of the user":                  {flag: "zone", present: "own", installed: "old", wanted: "new", want: warned},
		"of another mesh":              {flag: "zone", present: "own", wanted: "new", want: refused},
		"an address to listen on":      {flag: "listen", present: "own", wanted: "new", want: warned},
		"an address for metrics":       {flag: "metrics-listen", present: "own", wanted: "new", want: warned},
		"an address to advertise":      {flag: "advertise", present: "own", wanted: "new", want: warned},
		"dropped by the file":          {flag: "zone", present: "old", installed: "old", want: written, needsRestart: true},
		"dropped, but of the user":     {flag: "zone", present: "own", installed: "old", want: unchanged},
		"the seeds of a member":        {flag: "join", present: unset, wanted: "new", isMember: true, want: written},
		"the nodes of a member":        {flag: "expect", present: unset, wanted: "new", isMember: true, want: written},
		"the seeds of a node to join":  {flag: "join", present: unset, wanted: "new", want: written, needsRestart: true},
		"as installed, and still kept": {flag: "zone", present: "old", installed: "old", wanted: "old", want: unchanged},
	} {
		f := MachineFile{Mesh: "mesh-1", Settings: map[string]string{}}
		if row.wanted != "" {
			f.Settings[row.flag] = row.wanted
		}
		in := newInstallation(service{variables: map[string]string{}}, f)
		in.isMember = row.isMember
		if row.installed != "" {
			in.previous.MachineFile = MachineFile{Mesh: f.Mesh, Settings: map[string]string{row.flag: row.installed}}
		}
		if row.present != unset {
			in.variables["FLOTILLA_"+strings.ToUpper(strings.ReplaceAll(row.flag, "-", "_"))] = row.present
		}

		err := in.planSettings()
		value, isWritten := in.settings[row.flag]
		if got := in.describeOutcome(err, isWritten); got != row.want || in.NeedsRestart != row.needsRestart || (isWritten && value != row.wanted) {
			t.Errorf("a setting that is %s is %s as %q (%v), with a restart: %t; want it %s, with a restart: %t", name, got, value, err, in.NeedsRestart, row.want, row.needsRestart)
		}
	}
}

func TestModesOfInstalledFiles(t *testing.T) {
	m := newMachine(t)
	envFile := putFile(t, t.TempDir(), "own.env", "AWS_SECRET_ACCESS_KEY=key\n")
	must(t, os.Chmod(envFile, 0o660))
	must(t, os.Remove(filepath.Join(m.dir, "flotilla.env")))
	must(t, os.Symlink(envFile, filepath.Join(m.dir, "flotilla.env")))

	in := m.begin(newNodeFile())
	must(t, in.plan(t.Context(), InstallOptions{}))
	must(t, in.writePlan())

	for name, want := range map[string]fs.FileMode{
		keyFile: 0o640, documentFile: 0o640, certificateFile: 0o644, AuthorityFile: 0o644, "data": 0o700, "data/" + secretFile: 0o600, "flotilla.env": 0o660,
	} {
		info, err := os.Stat(filepath.Join(m.dir, name))
		must(t, err)
		if got := info.Mode().Perm(); got != want {
			t.Errorf("%s has the mode %o, want %o", name, got, want)
		}
	}

	text, _, err := readIfExists(envFile)
	must(t, err)
	if !strings.HasPrefix(text, "AWS_SECRET_ACCESS_KEY=key\n") || !strings.Contains(text, "FLOTILLA_TLS_KEY="+in.locate(keyFile)) || strings.Contains(text, "FLOTILLA_=") {
		t.Errorf("the linked environment file is %q; want its own line, and the settings that name files", text)
	}
	if last := in.Written[len(in.Written)-2:]; !slices.Equal(last, []string{envFile, in.secretPath()}) {
		t.Errorf("install wrote %q; want the settings and then the secret last", in.Written)
	}
}

func TestInstallWritesTheEnvironmentFileOnlyForAChange(t *testing.T) {
	for _, settings := range []map[string]string{{}, {"zone": "z"}} {
		in := newMachine(t).begin(newNodeFile())
		in.settings = settings
		must(t, in.writePlan())
		if len(in.Written) != len(settings) {
			t.Errorf("for the changes %v, install wrote %q", settings, in.Written)
		}
	}
}

func TestFilesGoToTheServicesUser(t *testing.T) {
	in := newMachine(t).begin(newNodeFile())
	in.user = owner{in.user.uid + 1, in.user.gid + 2}
	must(t, in.plan(t.Context(), InstallOptions{}))

	// The service may read its key, but must not be able to replace it.
	for _, w := range in.writes {
		if want := (owner{os.Geteuid(), in.user.gid}); w.owner != want {
			t.Errorf("%s gets the owner %v, want %v", w.path, w.owner, want)
		}
	}
	if in.secret.owner != in.user {
		t.Errorf("the secret gets the owner %v, want %v", in.secret.owner, in.user)
	}

	// Only root can give a file away. Another user must get an error, and not a file that the service cannot read.
	w := fileWrite{path: in.locate(keyFile), mode: 0o600, owner: in.user}
	if err := w.save(); err != nil {
		if os.Geteuid() == 0 {
			t.Skipf("this root cannot give files away: %v", err)
		}
		return
	}
	again, err := (&installation{service: service{envFile: w.path}}).prepareEnvFile()
	must(t, err)
	if again.owner != in.user {
		t.Errorf("a saved file has the owner %v, or would lose it; want %v", again.owner, in.user)
	}
}

// With the secret alone, a node would create a mesh without accounts.
func TestFailedInstallLeavesNoSecret(t *testing.T) {
	in := newMachine(t).begin(newNodeFile())
	must(t, in.plan(t.Context(), InstallOptions{}))
	must(t, os.MkdirAll(filepath.Join(in.locate(documentFile), "in the way"), 0o700))

	err := in.writePlan()
	for _, path := range []string{in.secretPath(), in.locate(recordFile)} {
		if _, exists, _ := readIfExists(path); err == nil || exists {
			t.Errorf("an install that cannot write %s: got %v, and %s exists: %t", documentFile, err, path, exists)
		}
	}
}

func TestRemovalsNeedAFileThatKnowsTheInstalledOne(t *testing.T) {
	now := time.Now()
	for name, row := range map[string]struct {
		lineage          *lineage
		installedChanges int
		isRefused        bool
	}{
		"no lineage, over a file with one":    {nil, 1, true},
		"no lineage, over a file without one": {nil, 0, false},
		"a lineage that begins later":         {&lineage{UnknownUntil: now}, 1, false},
	} {
		in := &installation{file: MachineFile{Written: now.Add(time.Second), lineage: row.lineage}}
		in.previous = installRecord{MachineFile{Written: now}, row.installedChanges}
		if problem := in.findOrderProblem(true); (problem != "") != row.isRefused {
			t.Errorf("a newer file with %s: got the problem %q, want one: %t", name, problem, row.isRefused)
		}
	}
}

func TestRefusalNamesTheHistoryOnlyIfThereIsOne(t *testing.T) {
	for _, changes := range []int{0, 1} {
		in := newMachine(t).begin(newNodeFile())
		in.previous = installRecord{MachineFile{Written: time.Now()}, changes}
		if err := in.checkOrder(false); err == nil || strings.Contains(err.Error(), in.previous.fingerprint()) != (changes > 0) {
			t.Errorf("an older file over one with %d changes: got %v, want a refusal with the fingerprint only for a change", changes, err)
		}
	}
}

func TestOnlyInstalledCertificatesAreCompared(t *testing.T) {
	oldRoot := newAuthority(t, "Old", nil, 9*year)
	newRoot := newAuthority(t, "New", nil, 9*year)
	issuing := newAuthority(t, "Issuing", newRoot, 8*year)
	installed := map[string]string{certificateFile: newServer(t, oldRoot, year).encode(), AuthorityFile: oldRoot.encode()}
	next := map[string]string{certificateFile: newServer(t, issuing, year).encode() + issuing.encode()}

	for name, row := range map[string]struct {
		files        map[string]string
		isUsersOwn   bool
		wantRemovals int
		isWarned     bool
	}{
		"another authority":       {files: next, wantRemovals: 1, isWarned: true},
		"no certificate":          {wantRemovals: 1},
		"the user's own replaced": {files: next, isUsersOwn: true},
	} {
		m := newMachine(t)
		in := m.begin(MachineFile{Files: maps.Clone(row.files)})
		for file, text := range installed {
			putFile(t, m.dir, file, text)
		}
		if !row.isUsersOwn {
			in.previous.Files = MachineFile{Files: installed}.hashFiles()
		}

		in.warnOfNewAuthority()
		removals := in.listRemovals()
		if len(removals) != row.wantRemovals || strings.Contains(strings.Join(in.Warnings, ""), "CN=New") != row.isWarned {
			t.Errorf("%s: got the removals %q and the warnings %q; want %d, and the new root named: %t", name, removals, in.Warnings, row.wantRemovals, row.isWarned)
		}
	}
}

// A rename from another file system would fail, and others could see the secret's copy there.
func TestFileIsWrittenBesideItsPlace(t *testing.T) {
	dir := t.TempDir()
	t.Setenv("TMPDIR", filepath.Join(dir, "absent"))
	w := fileWrite{path: filepath.Join(dir, secretFile), mode: 0o600, owner: owner{os.Geteuid(), os.Getegid()}}
	if err := w.save(); err != nil {
		t.Errorf("saving a file without a folder for temporary files: %v", err)
	}
}

func TestFileIsDurableOnceItIsSaved(t *testing.T) {
	dir := t.TempDir()
	w := fileWrite{path: filepath.Join(dir, "file"), mode: 0o600, owner: owner{os.Geteuid(), os.Getegid()}}

	disktrace.ExpectOrder(t, dir, w.save, "sync .file.*", "rename .file.* file", "sync .")
	disktrace.ExpectFailure(t, dir, "sync .", w.save)
}

func TestSimilarNodeOrAuthorityHidesNoRemoval(t *testing.T) {
	installed := map[string]string{AuthorityFile: newAuthority(t, "Root", nil, year).encode()}
	twin := newAuthority(t, "Root", nil, year)
	m := newMachine(t)
	putFile(t, m.dir, AuthorityFile, installed[AuthorityFile])

	in := m.begin(MachineFile{Settings: map[string]string{"expect": "a,node10"}, Files: map[string]string{AuthorityFile: twin.encode()}})
	in.previous.Settings = map[string]string{"expect": "a,node1"}
	in.previous.Files = MachineFile{Files: installed}.hashFiles()

	if got, want := strings.Join(in.listRemovals(), ", "), `the node node1, the CA "Root"`; got != want {
		t.Errorf("a file with node10 and another CA of the same name removes %q, want %q", got, want)
	}
}
