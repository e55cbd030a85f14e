package api_test

import (
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// layers are the first words of file names, from the bottom up. All other files are the core.
var layers = []string{"core", "registry", "admin", "page"}

// joiners are the constructor and the table of routes. They are in the core, but may use every layer.
var joiners = []string{"New", "newRouter", "listRegistryRoutes", "listAdminRoutes"}

func layerOf(file string) int {
	word, _, _ := strings.Cut(strings.TrimSuffix(file, ".go"), "_")
	return max(0, slices.Index(layers, word))
}

func TestFilesUseOnlyTheirLayerAndThoseBelow(t *testing.T) {
	t.Parallel()
	positions := token.NewFileSet()
	files := parseProductFiles(t, positions)
	fileOf := func(p token.Pos) string { return positions.Position(p).Filename }

	// Without an importer, the names of other packages are errors, but those of this package are still resolved.
	info := types.Info{Uses: map[*ast.Ident]types.Object{}}
	checker := types.Config{Error: func(error) {}}
	own, _ := checker.Check("api", positions, files, &info)

	downward := 0
	for _, file := range files {
		ast.Inspect(file, func(node ast.Node) bool {
			if function, ok := node.(*ast.FuncDecl); ok {
				return !slices.Contains(joiners, function.Name.Name)
			}
			name, _ := node.(*ast.Ident)
			used := info.Uses[name]
			if used == nil || used.Pkg() != own {
				return true
			}

			from, to := layerOf(fileOf(name.Pos())), layerOf(fileOf(used.Pos()))
			if from < to {
				t.Errorf("%s uses %s of %s; move that into the layer %s or below",
					positions.Position(name.Pos()), name.Name, fileOf(used.Pos()), layers[from])
			} else if from > to {
				downward++
			}
			return true
		})
	}
	if downward == 0 {
		t.Error("no file uses a lower layer, so the names were not resolved")
	}
}

func parseProductFiles(t *testing.T, positions *token.FileSet) (files []*ast.File) {
	names, err := filepath.Glob("*.go")
	requireSuccess(t, err)

	for _, name := range names {
		if strings.HasSuffix(name, "_test.go") {
			continue
		}
		file, err := parser.ParseFile(positions, name, nil, 0)
		requireSuccess(t, err)
		files = append(files, file)
	}
	return files
}
