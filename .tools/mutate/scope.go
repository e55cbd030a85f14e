package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"math"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

const (
	guardDir  = ".tools/mutate/guards"
	allGuards = "all"
)

// scope is the part of one package that gets mutants.
type scope struct {
	dir     string
	names   []string               // patterns of files and functions; empty for all
	changes map[string][]lineRange // by the file's path; nil for all lines
}

type lineRange struct{ first, last int }

// matchNames returns the patterns that select a function, which is given as Name or Type.Name.
func (s scope) matchNames(path, function string) []string {
	var matches []string
	_, method, _ := strings.Cut(function, ".")
	for _, name := range s.names {
		subject := function
		if strings.HasSuffix(name, ".go") {
			subject = filepath.Base(path)
		}
		if isMatch, _ := filepath.Match(name, subject); isMatch || name == method {
			matches = append(matches, name)
		}
	}
	return matches
}

func (s scope) hasLine(path string, line int) bool {
	return s.changes == nil || slices.ContainsFunc(s.changes[path], func(r lineRange) bool {
		return r.first <= line && line <= r.last
	})
}

func findScopes(ctx context.Context, o options, args []string) ([]scope, error) {
	if o.diffBase != "" {
		return findChangedScopes(ctx, o.diffBase, args)
	}
	if len(args) > 1 {
		return []scope{{dir: filepath.Clean(args[0]), names: args[1:]}}, nil
	}
	if len(args) == 0 && o.guardList == "" {
		return nil, errors.New("name a package, a list with -guards, or a commit with -diff")
	}

	guards, err := readGuards(cmp.Or(o.guardList, allGuards))
	if err != nil {
		return nil, err
	}
	if len(args) == 1 {
		dir := filepath.Clean(args[0])
		if o.guardList != "" && guards[dir] == nil {
			return nil, fmt.Errorf("the list %s names nothing in %s", o.guardList, dir)
		}
		return []scope{{dir: dir, names: guards[dir]}}, nil
	}

	var scopes []scope
	for _, dir := range slices.Sorted(maps.Keys(guards)) {
		scopes = append(scopes, scope{dir: dir, names: guards[dir]})
	}
	return scopes, nil
}

// findChangedScopes returns the changed lines of the package in args, or else of all packages.
func findChangedScopes(ctx context.Context, base string, args []string) ([]scope, error) {
	changes, err := readChanges(ctx, base)
	if err != nil {
		return nil, err
	}
	if len(args) > 0 {
		return []scope{{dir: filepath.Clean(args[0]), names: args[1:], changes: changes}}, nil
	}

	dirs := map[string]bool{}
	for path := range changes {
		dirs[filepath.Dir(path)] = true
	}
	var scopes []scope
	for _, dir := range slices.Sorted(maps.Keys(dirs)) {
		scopes = append(scopes, scope{dir: dir, changes: changes})
	}
	return scopes, nil
}

// readGuards returns the names that a list has for each directory. A line has the form "dir NAME...", and a # starts a comment.
func readGuards(list string) (map[string][]string, error) {
	pattern := list
	if list == allGuards {
		pattern = "*"
	}
	paths, err := filepath.Glob(filepath.Join(guardDir, pattern+".txt"))
	if err != nil {
		return nil, err
	}
	if len(paths) == 0 && list != allGuards {
		return nil, fmt.Errorf("%s has no list %s.txt", guardDir, list)
	}

	guards := map[string][]string{}
	for _, path := range paths {
		text, err := os.ReadFile(path)
		if err != nil {
			return nil, err
		}
		for line := range strings.Lines(string(text)) {
			line, _, _ = strings.Cut(line, "#")
			fields := strings.Fields(line)
			if len(fields) > 0 {
				dir := filepath.Clean(fields[0])
				guards[dir] = append(guards[dir], fields[1:]...)
			}
		}
	}
	return guards, nil
}

// readChanges returns the lines of product code that are new since the branch left base, committed or not.
func readChanges(ctx context.Context, base string) (map[string][]lineRange, error) {
	product := []string{"--", "*.go", ":!*_test.go", ":!*/testdata/*", ":!.tools", ":!deploy"}
	diff, err := runGit(ctx, append([]string{"diff", "-U0", "--no-prefix", "--no-color", "--no-ext-diff", "--merge-base", base}, product...)...)
	if err != nil {
		return nil, err
	}
	untracked, err := runGit(ctx, append([]string{"ls-files", "--others", "--exclude-standard"}, product...)...)
	if err != nil {
		return nil, err
	}
	changes := parseDiff(diff)
	for path := range strings.FieldsSeq(untracked) {
		changes[path] = []lineRange{{1, math.MaxInt}}
	}
	return changes, nil
}

func parseDiff(diff string) map[string][]lineRange {
	header := regexp.MustCompile(`(?m)^\+\+\+ (\S+)|^@@ \S+ \+(\d+)(?:,(\d+))? @@`)
	changes := map[string][]lineRange{}
	var path string
	for _, match := range header.FindAllStringSubmatch(diff, -1) {
		if match[1] != "" {
			path = match[1]
			continue
		}
		first, _ := strconv.Atoi(match[2])
		count := 1
		if match[3] != "" {
			count, _ = strconv.Atoi(match[3])
		}
		if count > 0 {
			changes[path] = append(changes[path], lineRange{first, first + count - 1})
		}
	}
	return changes
}

func runGit(ctx context.Context, args ...string) (string, error) {
	cmd := exec.CommandContext(ctx, "git", args...)
	cmd.Stderr = os.Stderr
	output, err := cmd.Output()
	if err != nil {
		return "", fmt.Errorf("git %s: %w", args[0], err)
	}
	return string(output), nil
}
