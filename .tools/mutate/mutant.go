package main

import (
	"crypto/sha256"
	"fmt"
	"go/ast"
	"go/types"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/tools/go/packages"
)

type mutant struct {
	id       string // stays the same when lines move or other functions change
	path     string
	line     int
	function string
	operator operator
	change   string
	wrapper  wrapper
	verdict  verdict
	detail   string // the test that failed, the batch that timed out, or why the mutant is harmless
}

// wrapper is the text around a piece of source that lets a mutant be switched on. It adds no line.
type wrapper struct {
	start, end           int    // offsets in the file
	prefix, suffix       string // the first # in prefix stands for the mutant's number
	commaStart, commaEnd int    // offsets of a binary operator that becomes a comma, or zero
}

func (m *mutant) String() string {
	return fmt.Sprintf("%s:%d %s: %s", m.path, m.line, m.function, m.change)
}

// findMutants returns the mutants of a scope. Of two that wrap the same source, the outer one comes first.
func findMutants(pkg *packages.Package, s scope) ([]*mutant, error) {
	var mutants []*mutant
	var usedNames []string
	for _, file := range pkg.Syntax {
		path := filepath.Join(s.dir, filepath.Base(pkg.Fset.File(file.Pos()).Name()))
		source, err := os.ReadFile(path)
		if err != nil {
			return nil, err
		}
		for _, decl := range file.Decls {
			function, ok := decl.(*ast.FuncDecl)
			if !ok || function.Body == nil {
				continue
			}
			f := finder{pkg: pkg, file: file, source: source, path: path, function: nameFunction(function)}
			matches := s.matchNames(path, f.function)
			usedNames = append(usedNames, matches...)
			if (len(s.names) > 0 && len(matches) == 0) || function.Name.Name == "Error" {
				continue
			}
			ast.PreorderStack(function.Body, nil, f.visit)
			mutants = append(mutants, f.mutants...)
		}
	}
	for _, name := range s.names {
		if !slices.Contains(usedNames, name) {
			return nil, fmt.Errorf("%q matches no function and no file with functions", name)
		}
	}
	assignIDs(mutants)
	return slices.DeleteFunc(mutants, func(m *mutant) bool { return !s.hasLine(m.path, m.line) }), nil
}

func nameFunction(function *ast.FuncDecl) string {
	if function.Recv == nil {
		return function.Name.Name
	}
	receiver, _, _ := strings.Cut(types.ExprString(function.Recv.List[0].Type), "[")
	return strings.TrimPrefix(receiver, "*") + "." + function.Name.Name
}

func assignIDs(mutants []*mutant) {
	type identity struct{ path, function, change string }
	occurrences := map[identity]int{}
	for _, m := range mutants {
		key := identity{m.path, m.function, m.change}
		occurrences[key]++
		m.id = hashText(fmt.Sprint(key, occurrences[key]))
	}
}

func hashText(text string) string {
	return fmt.Sprintf("%.5x", sha256.Sum256([]byte(text)))
}

// selectMutants applies -operators, -survivors and -sample, and keeps the order.
func selectMutants(mutants []*mutant, o options) ([]*mutant, error) {
	operators := strings.Split(o.operators, ",")
	mutants = slices.DeleteFunc(mutants, func(m *mutant) bool { return !slices.Contains(operators, string(m.operator)) })
	if o.survivorsPath != "" {
		survivors, err := readSurvivors(o.survivorsPath)
		if err != nil {
			return nil, err
		}
		mutants = slices.DeleteFunc(mutants, func(m *mutant) bool { return !survivors[m.id] })
	}
	if o.sampleSize <= 0 || o.sampleSize >= len(mutants) {
		return mutants, nil
	}
	// Ranking by a hash keeps most of a sample when the code changes.
	rank := func(m *mutant) string { return hashText(fmt.Sprint(o.seed, m.id)) }
	var ranks []string
	for _, m := range mutants {
		ranks = append(ranks, rank(m))
	}
	slices.Sort(ranks)
	return slices.DeleteFunc(mutants, func(m *mutant) bool { return rank(m) >= ranks[o.sampleSize] }), nil
}
