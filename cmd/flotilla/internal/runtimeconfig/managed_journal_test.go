package runtimeconfig

import (
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

const (
	journalFile = "etc/containerd/.flotilla-agent.json"
	dockerHosts = hostsDir + "docker.io/hosts.toml"
	caCopy      = hostsDir + managedCAFile
)

// managedMachine is a machine whose containerd the agent a configures.
type managedMachine struct {
	Managed
	t *testing.T
}

func newManagedMachine(t *testing.T, files ...string) managedMachine {
	root := machine(t, append([]string{configFile, configWithHosts}, files...)...)
	return managedMachine{Managed{Root: root, ConfigFile: DefaultContainerdConfig, Owner: "a"}, t}
}

func (m managedMachine) path(file string) string { return filepath.Join(m.Root, file) }

func (m managedMachine) read(file string) string { return tree(m.t, m.Root)["/"+file] }

func (m managedMachine) write(file, content string) {
	must(m.t, os.WriteFile(m.path(file), []byte(content), 0o600))
}

func (m managedMachine) apply(registries ...string) []Change {
	m.t.Helper()
	changes, _, err := m.Apply(managedSetup(m.t, registries...))
	must(m.t, err)
	return changes
}

func TestTheAgentChangesNothingThatItCouldNotTakeBack(t *testing.T) {
	for name, files := range map[string][]string{
		"a damaged journal":            {journalFile, "{"},
		"an unreadable journal":        {journalFile + "/file", ""},
		"an unreadable copy of the CA": {caCopy + "/file", ""},
		"a lone marker in that copy":   {caCopy, endMarker},
	} {
		m := newManagedMachine(t, files...)
		before := snapshot(t, m.Root)

		_, _, err := m.Apply(managedSetup(t, "docker.io"))
		_, restoreErr := m.Restore(true)

		if after := snapshot(t, m.Root); err == nil || !maps.Equal(before, after) || (restoreErr != nil) != strings.HasSuffix(name, "journal") {
			t.Errorf("with %s, Apply and Restore return %v and %v, and leave %q; want a failure, and %q", name, err, restoreErr, after, before)
		}
	}
}

func TestNoFileIsChangedBeforeTheJournalIsSaved(t *testing.T) {
	root := machine(t, "file", "")
	j := &journal{root: root, file: filepath.Join(root, "file/journal.json"), Files: map[string]originalFile{}}

	err := j.install(Fragment{file: "/hosts.toml", text: "a = 1\n"})

	if left := tree(t, root); err == nil || len(left) != 1 {
		t.Errorf("without a journal, the installation leaves %q, %v; want an error and no new file", left, err)
	}
}

func TestAFailedWriteOfTheAgentIsAnErrorAndNoChange(t *testing.T) {
	m := newManagedMachine(t, hostsDir+"other", "")
	must(t, os.Symlink("absent", m.path(hostsDir+"docker.io")))

	changes, _, err := m.Apply(managedSetup(t, "docker.io"))

	if !strings.Contains(fmt.Sprint(err), "docker.io is not configured") || len(changes) != 1 || changes[0].Path != m.path(caCopy) {
		t.Errorf("Apply makes the changes %v, %v; want only the copy of the CA, and an error", changes, err)
	}
}

func TestRestoreKeepsWhatOthersDidMeanwhile(t *testing.T) {
	const mine = "# mine\n"
	command := string(insertMarkedBlock(nil, 0, "[host.\"http://old.example\"]\n"))
	appendLine := func(m managedMachine) { m.write(dockerHosts, m.read(dockerHosts)+mine) }
	for name, row := range map[string]struct {
		files     []string
		meanwhile func(managedMachine)
		want      string
	}{
		"a line in the agent's file":      {meanwhile: appendLine, want: mine},
		"a line in a file of the command": {files: []string{dockerHosts, command}, meanwhile: appendLine, want: mine},
		"a fragment of the command":       {meanwhile: func(m managedMachine) { m.write(dockerHosts, command) }, want: command},
		"a deletion":                      {files: []string{dockerHosts, mine}, meanwhile: func(m managedMachine) { must(t, os.Remove(m.path(dockerHosts))) }},
		"a new password": {
			files: []string{dockerHosts, command + mine},
			meanwhile: func(m managedMachine) {
				s := managedSetup(t, "docker.io")
				s.Password = "new"
				_, _, err := m.Apply(s)
				must(t, err)
			},
			want: command + mine,
		},
	} {
		m := newManagedMachine(t, row.files...)
		m.apply("docker.io")
		row.meanwhile(m)

		_, err := m.Restore(false)

		if got := m.read(dockerHosts); err != nil || got != row.want || m.read(journalFile) != "" {
			t.Errorf("after %s, Restore leaves %q, %v; want %q, and no journal", name, got, err, row.want)
		}
	}
}

func TestTheCopyOfTheCAStaysWhileAFileMayNameIt(t *testing.T) {
	m := newManagedMachine(t)
	before := snapshot(t, m.Root)
	const damaged, other = hostsDir + "ghcr.io/hosts.toml", hostsDir + "quay.io/hosts.toml" // both sort after the copy
	m.apply("ghcr.io", "quay.io")
	sound := m.read(damaged)
	m.write(damaged, sound+endMarker)

	withoutCA := managedSetup(t, "ghcr.io", "quay.io")
	withoutCA.CAPEM = ""
	withoutCA.CAFile = "/ignored.pem"
	_, _, err := m.Apply(withoutCA)
	if err == nil || m.read(caCopy) == "" || m.read(damaged) != sound+endMarker || strings.Contains(m.read(other), ".pem") {
		t.Errorf("with a damaged file, Apply leaves %q, %v; want an error, the copy and that file, and no CA for quay.io", tree(t, m.Root), err)
	}

	_, err = m.Restore(false)
	if err == nil || m.read(caCopy) == "" || m.read(other) != "" {
		t.Errorf("with a damaged file, Restore leaves %q, %v; want an error, and only the copy and that file", tree(t, m.Root), err)
	}

	m.write(damaged, sound)
	m.Owner = "b"
	changes, err := m.Restore(true)
	if after := snapshot(t, m.Root); err != nil || len(changes) != 2 || !maps.Equal(before, after) {
		t.Errorf("after the repair, Restore makes the changes %v, %v, and leaves %q; want 2, and %q", changes, err, after, before)
	}
}

func TestTheAgentTakesBackWhatASetupNoLongerNeeds(t *testing.T) {
	m := newManagedMachine(t, hostsDir+"quay.io/hosts.toml", otherMirrorHosts)
	m.apply("docker.io", "quay.io")

	_, _, err := m.Apply(Setup{Nodes: nodeURLs(t, "http://10.0.0.9"), Registries: []string{"docker.io"}})

	if err != nil || m.read(caCopy) != "" || m.read(hostsDir+"quay.io/hosts.toml") != otherMirrorHosts {
		t.Errorf("a setup without the CA and quay.io leaves %q, %v; want neither", tree(t, m.Root), err)
	}
}

func TestTheAgentHidesAPasswordAgainButRewritesNothingElse(t *testing.T) {
	m := newManagedMachine(t)
	m.apply("docker.io")
	must(t, os.Chmod(m.path(dockerHosts), 0o644))
	saved, err := os.Stat(m.path(journalFile))
	must(t, err)

	changes := m.apply("docker.io")

	now, err := os.Stat(m.path(journalFile))
	if err != nil || !os.SameFile(saved, now) || len(changes) != 1 || isReadableByOthers(m.path(dockerHosts)) {
		t.Errorf("Apply makes the changes %v, %v; want only the mode of the file with the password, and the same journal", changes, err)
	}
}

func TestWithoutItsJournalTheAgentRemovesOnlyItsOwnFiles(t *testing.T) {
	m := newManagedMachine(t)
	must(t, os.Mkdir(m.path(hostsDir), 0o755))
	before := snapshot(t, m.Root)
	m.apply("docker.io", "quay.io")
	must(t, os.Remove(m.path(journalFile)))

	m.apply("quay.io")
	if left := m.read(dockerHosts); left != "" {
		t.Errorf("a setup without docker.io leaves %q; want its file removed", left)
	}

	for range 2 {
		_, err := m.Restore(false)
		if after := snapshot(t, m.Root); err != nil || !maps.Equal(before, after) {
			t.Errorf("Restore leaves %q, %v; want %q", after, err, before)
		}
	}
}

func TestRestoreRemovesOnlyTheFoldersThatTheAgentMade(t *testing.T) {
	m := newManagedMachine(t)
	m.HostsDir = "/new/certs.d"
	before := snapshot(t, m.Root)
	m.apply("docker.io")
	_, err := m.Restore(false)
	if after := snapshot(t, m.Root); err != nil || !maps.Equal(before, after) {
		t.Errorf("Restore leaves %q, %v; want %q", after, err, before)
	}

	m.apply("docker.io", "ghcr.io", "quay.io")
	must(t, os.RemoveAll(m.path("new/certs.d/quay.io")))
	m.apply("docker.io")
	for _, folder := range []string{"new/certs.d/ghcr.io", "new/certs.d/quay.io"} {
		must(t, os.Mkdir(m.path(folder), 0o755))
	}

	_, err = m.Restore(false)
	if left, _ := os.ReadDir(m.path(m.HostsDir)); err != nil || len(left) != 2 {
		t.Errorf("Restore leaves %v, %v; want the two folders that the user has made again", left, err)
	}
}

func TestRestoreDoesNotCutAFileThatHasGrownTooLarge(t *testing.T) {
	m := newManagedMachine(t)
	m.apply("docker.io")
	grown := m.read(dockerHosts) + strings.Repeat("#", maxFileSize)
	m.write(dockerHosts, grown)

	_, err := m.Restore(false)

	if got := m.read(dockerHosts); err == nil || got != grown {
		t.Errorf("Restore leaves %d bytes, %v; want an error, and all %d", len(got), err, len(grown))
	}
}

func TestTheAgentLeavesAConflictAloneAndCopiesNoSettingOfOthers(t *testing.T) {
	const mine = "capabilities = ['pull'] # with a secret\n"
	m := newManagedMachine(t, hostsDir+"_default/hosts.toml", mine, dockerHosts, mine)

	_, _, err := m.Apply(managedSetup(t, "docker.io", "quay.io"))

	if !strings.Contains(fmt.Sprint(err), "quay.io is not configured") || m.read(hostsDir+"quay.io/hosts.toml") != "" {
		t.Errorf("Apply leaves %q, %v; want no file for quay.io, which would hide the default", tree(t, m.Root), err)
	}
	if strings.Contains(m.read(journalFile), `"content"`) || !strings.Contains(m.read(caCopy), "certificates") {
		t.Errorf("Apply leaves %q; want the CA in its copy, and no content in the journal", tree(t, m.Root))
	}
}

func TestTheAgentWarnsOfMirrorsThatItsFilesHide(t *testing.T) {
	m := newManagedMachine(t, hostsDir+"_default/hosts.toml", "[host.\"http://peer.example\"]\n")

	_, warnings, err := m.Apply(managedSetup(t, "quay.io"))

	if err != nil || !strings.Contains(fmt.Sprint(warnings), "no longer applies to quay.io") {
		t.Errorf("Apply gives the warnings %q, %v; want one about the default mirror", warnings, err)
	}
}

func TestTheJournalListsEachFolderOnceAndGoesWithItsLastFile(t *testing.T) {
	j := &journal{file: filepath.Join(t.TempDir(), "journal"), Files: map[string]originalFile{"/a/file": {}}, Folders: []string{"/b", "/a", "/b"}}

	must(t, j.save())
	if content, err := os.ReadFile(j.file); !strings.Contains(string(content), `["/a","/b"]`) {
		t.Errorf("the journal is %s, %v; want each folder once, in order", content, err)
	}

	clear(j.Files)
	must(t, j.save())
	if _, err := os.Stat(j.file); err == nil {
		t.Error("the empty journal stays; want it removed")
	}
}

func TestFoldersAreRemovedAfterTheirChildren(t *testing.T) {
	j := &journal{root: t.TempDir(), Folders: []string{"/a/b", "/a"}}
	must(t, os.MkdirAll(j.path("/a/b"), 0o700))

	must(t, j.restoreExcept(nil))

	if len(j.Folders) > 0 {
		t.Errorf("the folders %q stay; want none", j.Folders)
	}
}

func TestTheJournalRecordsEachMissingFolderBelowTheRoot(t *testing.T) {
	dir := t.TempDir()
	j := &journal{root: filepath.Join(dir, "root"), file: filepath.Join(dir, "journal"), Files: map[string]originalFile{}}

	must(t, j.install(Fragment{file: "/a/b/ca.crt", text: "certificate\n"}))

	if want := []string{"/a", "/a/b"}; !slices.Equal(j.Folders, want) {
		t.Errorf("the journal has the folders %q; want %q", j.Folders, want)
	}
}
