package main

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"
)

const exampleSource = `package example

import "log"

func mayDelete(age int, isPinned bool) bool {
	log.Print("age ", age+1)
	return age > 7 && !isPinned
}
`

const exampleTest = `package example

import (
	"os"
	"testing"
)

func TestMayDelete(t *testing.T) {
	if os.Remove("example.go") == nil || !mayDelete(9, false) || mayDelete(7, false) {
		t.Fail()
	}
}
`

func TestVerdicts(t *testing.T) {
	t.Chdir(t.TempDir())
	files := map[string]string{"go.mod": "module example\ngo 1.27\n", "example.go": exampleSource, "example_test.go": exampleTest}
	o := options{operators: allOperators, reportPath: "report"}
	mutate := func() error {
		_, err := runGit(t.Context(), "init", "-q")
		for name, text := range files {
			err = errors.Join(err, os.WriteFile(name, []byte(text), 0o644))
		}
		return errors.Join(err, run(t.Context(), o, []string{"."}))
	}
	expect := func(want ...string) {
		t.Helper()
		err := mutate()
		report, _ := os.ReadFile(o.reportPath)
		var got []string
		for line := range strings.Lines(string(report)) {
			fields := strings.Fields(line)
			got = append(got, fields[0]+" "+fields[2])
		}
		if err != nil || !slices.Equal(got, want) {
			t.Fatalf("%v; want %q in:\n%s", err, want, report)
		}
	}
	expect("caught negate", "caught condition", "unreached condition", "caught boundary", "survived constant", "caught constant")

	files["example.go"] = "// This comment moves all lines.\n" + exampleSource
	files["example_test.go"] = strings.Replace(exampleTest, "(7, false)", "(9, true)", 1)
	o.survivorsPath = o.reportPath
	expect("caught condition", "survived constant")

	files["example_test.go"] = strings.Replace(exampleTest, "!mayDelete", "mayDelete", 1)
	if err := mutate(); err == nil || !strings.Contains(err.Error(), "fails without a mutant") {
		t.Errorf("a failing test: %v", err)
	}
}

func TestBatchesHaveEveryTestOnceAndInOrder(t *testing.T) {
	var tests []baseline
	for _, name := range strings.Fields("A B C D E F") {
		tests = append(tests, baseline{name, outcome{cpu: time.Second}})
	}

	var got []string
	for _, batch := range joinIntoBatches(tests) {
		got = append(got, fmt.Sprint(batch.name, " ", batch.cpu))
	}
	if want := []string{"A 1s", "B|C 2s", "D|E|F 3s"}; !slices.Equal(got, want) {
		t.Errorf("the batches are %q, want %q", got, want)
	}
}

// A renamed function would otherwise stop a whole list, and only when someone runs it.
func TestEveryListNamesExistingCode(t *testing.T) {
	t.Chdir("../..")
	o := options{guardList: allGuards, operators: defaultOperators}
	scopes, err := findScopes(t.Context(), o, nil)
	if err != nil || len(scopes) == 0 {
		t.Fatalf("the lists name %d packages, %v; want some", len(scopes), err)
	}

	if _, _, err := findTargets(t.Context(), o, scopes); err != nil {
		t.Error(err)
	}
}

func TestHangIsNoCatch(t *testing.T) {
	cmd := exec.Command("sleep", "600")
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	if result, err := superviseProcess(cmd, 0); result.verdict != timedOut {
		t.Errorf("%+v, %v", result, err)
	}
}

func TestDiffSelectsNewLines(t *testing.T) {
	changes := parseDiff("+++ a/x.go\n@@ -1 +2 @@\n+one\n@@ -5,2 +6,0 @@\n@@ -9,0 +9,3 @@ func f() {\n+++ /dev/null\n@@ -1,4 +0,0 @@\n")
	if got := fmt.Sprint(changes); got != "map[a/x.go:[{2 2} {9 11}]]" {
		t.Error(got)
	}
}
