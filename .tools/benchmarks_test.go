package tools

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"testing/fstest"
)

const benchmarkTargets = `
pass: ; @echo $@ >>started; printf 'no newline'
below: ; @echo $@ >>started; echo BELOW GOAL
skip: ; @echo $@ >>started; echo SKIPPED
fail: ; @echo $@ >>started; false
long: ; @echo $@ >>started; test -z "$$INTERRUPT" || kill "$$INTERRUPT"
`

// TestBenchmarksResume runs benchmarks.sh several times in one folder. Each step starts from the logs of those before it.
func TestBenchmarksResume(t *testing.T) {
	files := fstest.MapFS{
		"Makefile":                     {Data: []byte(benchmarkTargets)},
		"docs/reference/benchmarks.md": {Data: []byte("`make pass`, `make below`, `make skip`, `make fail`\nmake long\n")},
		"flotilla":                     {Data: []byte("#!/bin/sh\necho 1.0\n"), Mode: 0o755},
	}
	for _, name := range []string{"deploy/test/bench/benchmarks.sh", "deploy/test/lib/lib.sh", "deploy/test/versions.env"} {
		data, err := os.ReadFile("../" + name)
		if err != nil {
			t.Fatal(err)
		}
		files[name] = &fstest.MapFile{Data: data, Mode: 0o755}
	}
	dir := t.TempDir()
	if err := os.CopyFS(dir, files); err != nil {
		t.Fatal(err)
	}

	for _, step := range []struct {
		name, before, wantStarted, wantText string
		wantStatus                          int
	}{
		{"an interrupted run", "export INTERRUPT=$$", "pass below skip fail long", "FAILED make fail", 130},
		{"the rest", "true", "skip fail long", "of 5 commands, 1 failed and 1 were skipped", 1},
		{"a deleted log", "rm .cache/benchmarks/pass.log", "pass skip fail", "ok make long (from an earlier run", 1},
		{"only what has passed", "set -- pass below", "", "of 2 commands, 0 failed", 0},
		{"overlapping patterns", "set -- fail 'skip|fail'", "fail skip", "of 2 commands, 1 failed", 1},
		{"another binary of the same version", "echo >>flotilla", "pass below skip fail long", "BELOW GOAL make below", 1},
	} {
		cmd := exec.Command("bash", "-c", step.before+` && : >started && exec deploy/test/bench/benchmarks.sh "$@"`)
		cmd.Dir = dir
		cmd.Env = []string{"PATH=" + os.Getenv("PATH"), "FLOTILLA=flotilla"}
		out, err := cmd.CombinedOutput()
		if cmd.ProcessState.ExitCode() != step.wantStatus {
			t.Fatalf("%s: got %v, want exit status %d:\n%s", step.name, err, step.wantStatus, out)
		}
		if !strings.Contains(string(out), step.wantText) {
			t.Errorf("%s: want %q in the output:\n%s", step.name, step.wantText, out)
		}

		started, err := os.ReadFile(filepath.Join(dir, "started"))
		if err != nil {
			t.Fatal(err)
		}
		if got := strings.Join(strings.Fields(string(started)), " "); got != step.wantStarted {
			t.Errorf("%s: started %q, want %q:\n%s", step.name, got, step.wantStarted, out)
		}
	}
}
