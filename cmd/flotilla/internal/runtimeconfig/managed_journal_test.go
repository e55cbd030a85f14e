package runtimeconfig

import (
	"fmt"
	"maps"
	"os"
	"path/filepath"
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
	const last = hostsDir + "quay.io/hosts.toml" // sorts after the copy
	m.apply("docker.io", "quay.io")
	sound := m.read(last)
	m.write(last, sound+endMarker)

	withoutCA := managedSetup(t, "docker.io", "quay.io")
	withoutCA.CAPEM = ""
	withoutCA.CAFile = "/ignored.pem"
	_, _, err := m.Apply(withoutCA)
	if err == nil || m.read(caCopy) == "" || m.read(last) != sound+endMarker || strings.Contains(m.read(dockerHosts), ".pem") {
		t.Errorf("with a damaged file, Apply leaves %q, %v; want an error, the copy and that file, and no CA for docker.io", tree(t, m.Root), err)
	}

	_, err = m.Restore(false)
	if err == nil || m.read(caCopy) == "" || m.read(dockerHosts) != "" {
		t.Errorf("with a damaged file, Restore leaves %q, %v; want an error, and only the copy and that file", tree(t, m.Root), err)
	}

	m.write(last, sound)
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
	m := newManagedMachine(t, hostsDir+"quay.io/hosts.toml", otherMirrorHosts)
	must(t, os.Mkdir(m.path(hostsDir+"empty.example"), 0o755))
	before := snapshot(t, m.Root)
	m.apply("docker.io")
	must(t, os.Remove(m.path(journalFile)))

	for range 2 {
		_, err := m.Restore(false)
		if after := snapshot(t, m.Root); err != nil || !maps.Equal(before, after) {
			t.Errorf("Restore leaves %q, %v; want %q", after, err, before)
		}
	}
}
