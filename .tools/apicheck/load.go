package main

import (
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"maps"
	"os"
	"strings"

	"golang.org/x/tools/go/packages"
)

// loader type-checks modules from source, without the bodies of functions. Export data would need
// a compilation of every release.
type loader struct {
	files *token.FileSet
	// dependencies has the checked packages of other modules by their folders, since the releases
	// share most of them. A folder has one entry for each combination of its imports' versions.
	dependencies map[string][]dependency
}

// dependency is a checked package with the imports that it was checked against.
type dependency struct {
	types   *types.Package
	imports importMap
}

// importMap resolves the import paths of one package.
type importMap map[string]*types.Package

// Import implements types.Importer.
func (m importMap) Import(path string) (*types.Package, error) {
	pkg, isListed := m[path]
	if !isListed {
		return nil, fmt.Errorf("the go command did not list %s", path)
	}
	return pkg, nil
}

func newLoader() *loader {
	return &loader{files: token.NewFileSet(), dependencies: map[string][]dependency{}}
}

// loadPackages returns the packages of the module in dir, by their paths within the module. The
// caller may change them, but not their dependencies.
func (l *loader) loadPackages(dir string) (map[string]*types.Package, error) {
	listed, err := packages.Load(&packages.Config{
		Dir:  dir,
		Env:  append(os.Environ(), "CGO_ENABLED=0"),
		Mode: packages.NeedName | packages.NeedFiles | packages.NeedImports | packages.NeedDeps | packages.NeedModule,
	}, "./...")
	if err != nil {
		return nil, fmt.Errorf("load %s: %w", dir, err)
	}
	for pkg := range packages.Postorder(listed) {
		pkg.Types, err = l.loadTypes(pkg)
		if err != nil {
			return nil, fmt.Errorf("load %s: %w", dir, err)
		}
	}
	byPath := map[string]*types.Package{}
	for _, pkg := range listed {
		byPath[strings.TrimPrefix(pkg.PkgPath, pkg.Module.Path+"/")] = pkg.Types
	}
	return byPath, nil
}

// loadTypes returns the types of a package whose imports already have theirs.
func (l *loader) loadTypes(pkg *packages.Package) (*types.Package, error) {
	if len(pkg.Errors) > 0 {
		return nil, pkg.Errors[0]
	}
	if pkg.PkgPath == "unsafe" {
		return types.Unsafe, nil
	}
	imports := importMap{}
	for path, imported := range pkg.Imports {
		imports[path] = imported.Types
	}
	if pkg.Module != nil && pkg.Module.Main {
		return l.checkDeclarations(pkg, imports)
	}
	for _, known := range l.dependencies[pkg.Dir] {
		if maps.Equal(known.imports, imports) {
			return known.types, nil
		}
	}
	checked, err := l.checkDeclarations(pkg, imports)
	if err != nil {
		return nil, err
	}
	l.dependencies[pkg.Dir] = append(l.dependencies[pkg.Dir], dependency{checked, imports})
	return checked, nil
}

func (l *loader) checkDeclarations(pkg *packages.Package, imports importMap) (*types.Package, error) {
	var files []*ast.File
	for _, name := range pkg.GoFiles {
		file, err := parser.ParseFile(l.files, name, nil, parser.SkipObjectResolution)
		if err != nil {
			return nil, err
		}
		files = append(files, file)
	}
	config := types.Config{Importer: imports, IgnoreFuncBodies: true}
	return config.Check(pkg.PkgPath, l.files, files, nil)
}
