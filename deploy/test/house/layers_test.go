package house

import (
	"slices"
	"strings"
	"testing"
)

// A stack lists layers from the top. A package imports only its own layer and those below. Names in one row are peers, and
// do not import each other. A name stands for a folder with all that is below it, and the longest one that matches counts.
type stack [][]string

var stacks = map[string]stack{
	"the top-level folders": {
		{"deploy"},
		{"cmd"},
		{"node"},
		{"api", "mesh"},
		{"metadata"},
		{"internal"},
	},
	"the blobs and the metadata": {
		{"mesh", "metadata"},
	},
	"the layers of mesh": {
		{"mesh"},
		{"mesh/internal/download"},
		{"mesh/internal/reconcile"},
		{"mesh/internal/deltas"},
		{"mesh/internal/link"},
		{"mesh/internal/peers", "mesh/gossip"},
		{"mesh/delta", "mesh/recode", "mesh/upstream", "mesh/line", "mesh/ring"},
		{"mesh/internal/cores", "mesh/internal/linkqueue", "mesh/internal/plan", "mesh/internal/schedule", "mesh/arith"},
	},
	"the layers of metadata": {
		{"metadata"},
		{"metadata/internal"},
		{"metadata/state"},
		{"metadata/wire"},
	},
	"the supported packages": {
		{"api"},
		{"api/client"},
		{"api/admin", "api/internal/transfer"},
		{"api/sitelist"},
	},
}

// locate returns the row of the package and its name there, or -1.
func (s stack) locate(pkg string) (row int, name string) {
	row = -1
	for i, names := range s {
		for _, folder := range names {
			if len(folder) > len(name) && strings.HasPrefix(pkg+"/", folder+"/") {
				row = i
				name = folder
			}
		}
	}
	return row, name
}

// forbids reports whether an import points up or sideways.
func (s stack) forbids(importer, imported string) bool {
	fromRow, from := s.locate(importer)
	toRow, to := s.locate(imported)
	return fromRow >= 0 && toRow >= 0 && from != to && toRow <= fromRow
}

func TestImportsPointDown(t *testing.T) {
	for _, p := range packages(t) {
		importer := strings.TrimPrefix(p.ImportPath, module+"/")
		if row, _ := stacks["the top-level folders"].locate(importer); row < 0 {
			t.Errorf("%s is in none of the top-level folders", importer)
		}

		for _, path := range p.Imports {
			imported, isLocal := strings.CutPrefix(path, module+"/")
			for name, layers := range stacks {
				if isLocal && layers.forbids(importer, imported) {
					t.Errorf("%s imports %s, which is not below it among %s", importer, imported, name)
				}
			}
		}
	}
}

func TestStackForbidsOnlyImportsThatPointUpOrSideways(t *testing.T) {
	layers := stack{{"a"}, {"a/low", "b"}, {"c"}}
	for _, row := range []struct {
		importer, imported string
		isForbidden        bool
	}{
		{"a", "c", false},
		{"a/x", "a/y", false},
		{"a", "a/low", false},
		{"c", "another", false},
		{"c", "a/x", true},
		{"a/low/x", "a", true},
		{"a/low", "b", true},
		{"a/lower", "b", false},
	} {
		if got := layers.forbids(row.importer, row.imported); got != row.isForbidden {
			t.Errorf("the import of %s by %s is forbidden: %t, want %t", row.imported, row.importer, got, row.isForbidden)
		}
	}
}

func TestLibrariesStayInTheirHomes(t *testing.T) {
	for _, p := range packages(t) {
		importer := strings.TrimPrefix(p.ImportPath, module+"/")
		for _, path := range p.Imports {
			for library, home := range homes {
				if strings.HasPrefix(path+"/", library+"/") && !slices.Contains(home, importer) {
					t.Errorf("%s imports %s, whose home is %s", importer, path, strings.Join(home, ", "))
				}
			}
		}
	}
}
