package e2e

import (
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"syscall"
	"testing"

	"github.com/flotilla-registry/flotilla/node"
)

const ciRule = `rules: [{who: [ci], repositories: ["team/**"], allow: [pull, push]}]`

func startNodeWithCI(t *testing.T) *operatedNode {
	n := startOperatedNode(t, node.Config{Name: "a"})
	for _, line := range []string{"robot add first --admin", "robot add ci", "apply -f " + n.saveFile(ciRule)} {
		n.run(line)
	}
	return n
}

func TestTerminalAsksBeforeAnythingIsDropped(t *testing.T) {
	t.Parallel()
	n := startNodeWithCI(t)
	answer := func(line, reply string) outcome {
		person, program := terminal(t)
		fmt.Fprintln(person, reply)
		return runInProcess(t, n.cfg.Listen, n.cfg.SecretFile, program, line)
	}
	for _, line := range []string{"team add pos --admin ci", "pin add --site shop --repo app --together", "upstream add a.example --offline --deny x",
		"sync add a.example/app --prune", "apply -f " + n.saveFile(ciRule+"\nanonymous: {pull: [app]}\nsettings: {copies: 2}")} {
		if got := answer(line, "n"); got.code != 0 {
			t.Fatalf("%s drops nothing: %+v", line, got)
		}
	}
	apply := func(document string) string { return "apply -f " + n.saveFile(document) }
	before := n.run("get --all").stdout
	for _, row := range [][2]string{
		{apply(`anonymous: {}`), "- anonymous: pull app"},
		{apply(`robots: [{name: first, admin: true}]`), "this removes the robot ci"},
		{apply(`{rules: [], anonymous: {pull: [app]}}`), "- rule: who [ci]"},
		{apply(`syncs: []`), "- sync"},
	} {
		got := answer(row[0], "n")
		shown, _, asks := strings.Cut(got.stderr, "Proceed?")
		if !asks || !strings.Contains(shown, row[1]) || !strings.Contains(shown, n.cfg.Listen) || n.run("get --all").stdout != before {
			t.Errorf("%q: %+v", row, got)
		}
	}
	for _, line := range []string{"team add pos --admin first", "upstream add a.example --deny="} {
		if got := answer(line, "n"); got.code != 0 || strings.Contains(got.stderr, "Proceed?") {
			t.Errorf("%s names what it changes, and needs no question: %+v", line, got)
		}
	}
}

// shell is an interactive bash on a terminal.
type shell struct {
	t      *testing.T
	person *os.File
	screen string // file with all that the terminal has shown
	seen   int    // bytes of screen that earlier calls have matched
}

func startBash(t *testing.T, n *operatedNode) *shell {
	if _, err := exec.LookPath("bash"); err != nil {
		t.Skip("no bash here")
	}
	person, program := terminal(t)
	bash := exec.Command("bash", "--norc", "--noprofile", "-i")
	bash.Dir = t.TempDir()
	bash.Env = []string{"PATH=" + filepath.Dir(build(t)) + ":/usr/bin:/bin", "HOME=" + bash.Dir, "TERM=dumb", "COLUMNS=500", "PS1=prompt>",
		"FLOTILLA_SERVER=" + n.cfg.Listen, "FLOTILLA_SECRET_FILE=" + n.cfg.SecretFile}
	bash.Stdin, bash.Stdout, bash.Stderr = program, program, program
	bash.SysProcAttr = &syscall.SysProcAttr{Setsid: true, Setctty: true}
	screen, err := os.Create(filepath.Join(bash.Dir, "screen"))
	if err == nil {
		err = bash.Start()
	}
	if err != nil {
		t.Fatal(err)
	}
	program.Close() // so that the copy ends with bash
	var copier sync.WaitGroup
	copier.Go(func() { _, _ = io.Copy(screen, person) })
	t.Cleanup(func() {
		_ = bash.Process.Kill()
		_ = bash.Wait()
		copier.Wait()
		screen.Close()
	})
	s := &shell{t: t, person: person, screen: screen.Name()}
	s.typeUntil("", "prompt>")
	return s
}

// typeUntil presses keys, and returns what the terminal shows until it matches the regular expression end.
func (s *shell) typeUntil(keys, end string) (shown string) {
	s.t.Helper()
	fmt.Fprint(s.person, keys)
	await(s.t, end, func() error {
		all, _ := os.ReadFile(s.screen)
		match := regexp.MustCompile(end).FindIndex(all[s.seen:])
		if match == nil {
			return fmt.Errorf("the terminal shows %q", all[s.seen:])
		}
		shown = string(all[s.seen:][:match[1]])
		s.seen += match[1]
		return nil
	})
	return shown
}

func TestPipedDocumentAsksAtThePromptButNotInAScript(t *testing.T) {
	t.Parallel()
	n := startNodeWithCI(t)
	s := startBash(t, n)
	const line = "echo 'rules: []' | flotilla apply -f -\n"
	if shown := s.typeUntil(line, "Proceed|prompt>"); !strings.HasSuffix(shown, "Proceed") {
		t.Fatalf("no question: %s", shown)
	}
	s.typeUntil("n\n", "prompt>")
	s.typeUntil("flotilla apply -f "+n.saveFile("rules: []")+"\n", "Proceed")
	s.typeUntil("n\n", "prompt>")
	n.run("access check ci push team/app")
	script := "flotilla team add pos --admin ci; flotilla team add pos; flotilla apply -f " + n.saveFile("teams: []") + "; " + line
	if shown := s.typeUntil("bash "+n.saveFile(script)+"\n", "Proceed|prompt>"); strings.HasSuffix(shown, "Proceed") || !strings.Contains(shown, "- rule: who [ci]") {
		t.Errorf("in a script: %s", shown)
	}
}
