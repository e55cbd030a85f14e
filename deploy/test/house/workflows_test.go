package house

import (
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// findWords returns the words in the pattern's first group, for all its matches in a file of the repository, sorted.
func findWords(t *testing.T, file, pattern string) []string {
	t.Helper()
	text, err := os.ReadFile(filepath.Join("../../..", file))
	if err != nil {
		t.Fatal(err)
	}
	var words []string
	for _, match := range regexp.MustCompile("(?m)"+pattern).FindAllStringSubmatch(string(text), -1) {
		words = append(words, strings.Fields(match[1])...)
	}
	if len(words) == 0 {
		t.Fatalf("%s has no match of %s", file, pattern)
	}
	slices.Sort(words)
	return words
}

func TestWorkflowNamesEveryCheck(t *testing.T) {
	want := findWords(t, ".ci/run", `^\w+_checks=\(([^)]*)\)`)
	got := findWords(t, ".github/workflows/checks.yml", `^ +targets: (.*)`)
	if !slices.Equal(got, want) {
		t.Errorf("the jobs of checks.yml run\n%v\nwant each check of .ci/run once:\n%v", got, want)
	}
}

func TestWorkflowsCallExistingTargets(t *testing.T) {
	targets := findWords(t, "Makefile", `^([a-z0-9-]+):.*## `)
	for _, file := range []string{".github/workflows/checks.yml", ".github/workflows/release.yml"} {
		for _, target := range findWords(t, file, `(?:targets:|run: make) (.*)`) {
			if !slices.Contains(targets, target) {
				t.Errorf("%s calls %s, which the Makefile lacks", file, target)
			}
		}
	}
}
