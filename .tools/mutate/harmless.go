package main

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
)

const harmlessDir = ".tools/mutate/harmless"

// reasons says, by the id of a mutant, why no test needs to catch it. An id changes with the mutated expression,
// so a reason does not outlive the code that it was written for.
type reasons map[string]string

func reasonsPath(dir string) string {
	return filepath.Join(harmlessDir, dir+".txt")
}

// readReasons reads the file of one package. A line has the form "FUNCTION ID...: REASON".
func readReasons(dir string) (reasons, error) {
	path := reasonsPath(dir)
	text, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}

	all := reasons{}
	for line := range strings.Lines(string(text)) {
		line = strings.TrimSpace(line)
		if line == "" {
			continue
		}

		subject, reason, _ := strings.Cut(line, ": ")
		fields := strings.Fields(subject)
		if len(fields) < 2 || reason == "" {
			return nil, fmt.Errorf(`%s: %q does not have the form "FUNCTION ID...: REASON"`, path, line)
		}

		for _, id := range fields[1:] {
			all[id] = reason
		}
	}
	return all, nil
}

// markHarmless changes the verdict of the survivors that have a reason. They still run, so that a catch counts as one.
func (r reasons) markHarmless(mutants []*mutant) {
	for _, m := range mutants {
		if m.verdict.isSurvivor() && r[m.id] != "" {
			m.verdict = harmless
			m.detail = r[m.id]
		}
	}
}

// listOutdated returns the ids that none of a package's mutants has.
func (r reasons) listOutdated(mutants []*mutant) []string {
	exists := map[string]bool{}
	for _, m := range mutants {
		exists[m.id] = true
	}

	var ids []string
	for id := range r {
		if !exists[id] {
			ids = append(ids, id)
		}
	}
	slices.Sort(ids)
	return ids
}
