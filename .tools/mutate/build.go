package main

import (
	"cmp"
	"context"
	_ "embed"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/tools/go/packages"
)

//go:embed switches.go.txt
var switchesSource string

func loadPackage(ctx context.Context, dir string) (*packages.Package, error) {
	mode := packages.NeedName | packages.NeedFiles | packages.NeedSyntax | packages.NeedTypes | packages.NeedTypesInfo
	loaded, err := packages.Load(&packages.Config{Context: ctx, Mode: mode}, "./"+dir)
	if err != nil {
		return nil, err
	}
	if len(loaded) != 1 {
		return nil, errors.New("name exactly one package")
	}
	if len(loaded[0].Errors) > 0 {
		return nil, loaded[0].Errors[0]
	}
	return loaded[0], nil
}

// buildProgram compiles the tests of testDir with the mutants. Those on a line that the compiler rejects become invalid.
func buildProgram(ctx context.Context, pkg *packages.Package, mutants []*mutant, testDir, program string) error {
	for {
		overlay, err := writeOverlay(filepath.Dir(program), pkg, mutants)
		if err != nil {
			return err
		}
		cmd := exec.CommandContext(ctx, "go", "test", "-c", "-vet=off", "-ldflags=-s -w", "-overlay", overlay, "-o", program, "./"+testDir)
		output, err := cmd.CombinedOutput()
		if err == nil {
			return nil
		}
		canRetry := false
		for _, m := range mutants {
			if m.verdict == pending && strings.Contains(string(output), fmt.Sprintf("/%s:%d:", filepath.Base(m.path), m.line)) {
				m.verdict = invalid
				canRetry = true
			}
		}
		if !canRetry {
			return fmt.Errorf("compile the tests: %w\n%s", err, output)
		}
	}
}

// writeOverlay writes the mutated files into dir, and returns the path of their list for the go command.
func writeOverlay(dir string, pkg *packages.Package, mutants []*mutant) (string, error) {
	wrappers := map[string][]wrapper{}
	for i, m := range mutants {
		if m.verdict != invalid {
			w := m.wrapper
			w.prefix = strings.Replace(w.prefix, "#", strconv.Itoa(i+1), 1)
			wrappers[m.path] = append(wrappers[m.path], w)
		}
	}
	placeholders := strings.NewReplacer("PACKAGE", pkg.Name, "COUNT", strconv.Itoa(len(mutants)))
	files := map[string]string{"mutant_switches.go": placeholders.Replace(switchesSource)}
	for path, list := range wrappers {
		source, err := os.ReadFile(path)
		if err != nil {
			return "", err
		}
		files[filepath.Base(path)] = applyWrappers(source, list)
	}
	overlay := struct{ Replace map[string]string }{map[string]string{}}
	for name, text := range files {
		path := filepath.Join(dir, name)
		overlay.Replace[filepath.Join(pkg.Dir, name)] = path
		if err := os.WriteFile(path, []byte(text), 0o644); err != nil {
			return "", err
		}
	}
	encoded, err := json.Marshal(overlay)
	if err != nil {
		return "", err
	}
	path := filepath.Join(dir, "overlay.json")
	return path, os.WriteFile(path, encoded, 0o644)
}

func applyWrappers(source []byte, wrappers []wrapper) string {
	// The longest comes first, so that it encloses the others that start or end with it.
	slices.SortStableFunc(wrappers, func(a, b wrapper) int { return cmp.Compare(b.end-b.start, a.end-a.start) })
	source = slices.Clone(source)
	insertions := map[int]string{}
	for _, w := range wrappers {
		insertions[w.start] += w.prefix
		insertions[w.end] = w.suffix + insertions[w.end]
		copy(source[w.commaStart:w.commaEnd], ", ")
	}
	var text strings.Builder
	for offset, b := range source {
		text.WriteString(insertions[offset])
		text.WriteByte(b)
	}
	return text.String()
}
