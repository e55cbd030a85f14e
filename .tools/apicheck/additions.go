package main

import (
	"fmt"
	"go/types"
	"maps"
	"slices"
	"strings"
)

// mayGrowFreely reports whether a package gains names with every feature: the client that users are
// meant to import, its JSON types, the generated format of the Raft log, and the fixtures of the tests.
func mayGrowFreely(path string) bool {
	return slices.Contains([]string{
		"api/admin", "api/client", "metadata/wire", "deploy/test/disktrace", "deploy/test/simnet", "deploy/test/sigstoretest",
		"deploy/test/fakes3",
	}, path)
}

// checkAdditions holds the names that newDir exports beyond oldDir against a list, whose rows are a name
// and its reason. It returns what must change in the list, as lines to print.
func checkAdditions(oldDir, newDir, list string) ([]string, error) {
	l := newLoader()
	released, err := l.listExports(oldDir)
	if err != nil {
		return nil, err
	}
	unlisted, err := l.listExports(newDir)
	if err != nil {
		return nil, err
	}
	maps.DeleteFunc(unlisted, func(name string, _ bool) bool { return released[name] })
	var problems []string
	for row := range strings.Lines(list) {
		words := strings.Fields(row)
		switch {
		case len(words) == 0 || strings.HasPrefix(words[0], "#"):
			continue
		case !unlisted[words[0]]:
			problems = append(problems, fmt.Sprintf("delete the row of %s: it is repeated, or names no addition", words[0]))
		case len(words) == 1:
			problems = append(problems, fmt.Sprintf("the row of %s gives no reason", words[0]))
		}
		delete(unlisted, words[0])
	}
	if len(unlisted) > 0 {
		problems = append(problems, "make these names private or internal, or add these rows, each followed by its reason:")
	}
	return append(problems, slices.Sorted(maps.Keys(unlisted))...), nil
}

// listExports returns the importable packages of the module in dir with their exported names, fields and
// methods, such as "mesh", "mesh.Blobs" and "mesh.Blobs.Open". It omits the packages that may grow freely.
func (l *loader) listExports(dir string) (map[string]bool, error) {
	loaded, err := l.loadPackages(dir)
	if err != nil {
		return nil, err
	}
	exports := map[string]bool{}
	for path, pkg := range loaded {
		if !isImportable(pkg) || mayGrowFreely(path) {
			continue
		}
		exports[path] = true
		for _, name := range pkg.Scope().Names() {
			object := pkg.Scope().Lookup(name)
			if !object.Exported() {
				continue
			}
			exports[path+"."+name] = true
			for _, member := range listMembers(object) {
				// A member from another importable package counts there, and not again for each alias.
				if member.Exported() && member.Pkg() != nil && (member.Pkg() == pkg || !isImportable(member.Pkg())) {
					exports[path+"."+name+"."+member.Name()] = true
				}
			}
		}
	}
	return exports, nil
}

// listMembers returns the fields and methods of a type, and nothing for other objects.
func listMembers(object types.Object) (members []types.Object) {
	if _, isType := object.(*types.TypeName); !isType {
		return nil
	}
	t := object.Type()
	if structure, ok := t.Underlying().(*types.Struct); ok {
		for field := range structure.Fields() {
			members = append(members, field)
		}
	}
	if !types.IsInterface(t) {
		t = types.NewPointer(t)
	}
	for method := range types.NewMethodSet(t).Methods() {
		members = append(members, method.Obj())
	}
	return members
}
