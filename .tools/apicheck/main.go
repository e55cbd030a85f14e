// Command apicheck prints the incompatible changes between the exported Go APIs of old checkouts of
// a module and a new one. Each line has the name of the old folder and a change:
//
//	apicheck [-additions LIST] OLD-DIR... NEW-DIR
//
// The rules are those of golang.org/x/exp/apidiff, except that a type may move to another
// package of the module behind an alias. The exit status is 0 if the comparison succeeded,
// whatever it found.
//
// With -additions, it prints instead how the file LIST differs from the names that NEW-DIR
// exports beyond the last OLD-DIR. additions.txt describes the format.
package main

import (
	"errors"
	"flag"
	"fmt"
	"go/types"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"golang.org/x/exp/apidiff"
)

// exportPrefix starts each exported name in a merged package. Its capital letter keeps the
// name exported although a lower-case package path follows.
const exportPrefix = "Ω"

// mergedPath is the import path of a merged package.
const mergedPath = "merged"

// methodPrefix matches the package that apidiff prints before a method. It is redundant,
// because the receiver's merged name contains the package.
var methodPrefix = regexp.MustCompile(`^[^ ]*?\.(\(\*)?` + mergedPath + `\.`)

func main() {
	listFile := flag.String("additions", "", "check the added names against this `list`")
	flag.Parse()
	if flag.NArg() < 2 {
		fmt.Fprintln(os.Stderr, "usage: apicheck [-additions LIST] OLD-DIR... NEW-DIR")
		os.Exit(2)
	}
	last := flag.NArg() - 1
	findings, err := compareModules(flag.Args()[:last], flag.Arg(last), *listFile)
	if err != nil {
		fmt.Fprintln(os.Stderr, "apicheck:", err)
		os.Exit(1)
	}
	for _, line := range findings {
		fmt.Println(line)
	}
}

func compareModules(oldDirs []string, newDir, listFile string) ([]string, error) {
	if listFile == "" {
		return findBreaks(oldDirs, newDir)
	}
	list, err := os.ReadFile(listFile)
	if err != nil {
		return nil, err
	}
	return checkAdditions(oldDirs[len(oldDirs)-1], newDir, string(list))
}

// findBreaks returns the incompatible changes from each module in oldDirs to the one in newDir.
// Each begins with the name of the old folder.
func findBreaks(oldDirs []string, newDir string) ([]string, error) {
	l := newLoader()
	newAPI, err := l.loadMerged(newDir)
	if err != nil {
		return nil, err
	}
	var breaks []string
	for _, dir := range oldDirs {
		oldAPI, err := l.loadMerged(dir)
		if err != nil {
			return nil, err
		}
		for _, change := range compareAPIs(oldAPI, newAPI) {
			breaks = append(breaks, filepath.Base(dir)+" "+change)
		}
	}
	return breaks, nil
}

// compareAPIs returns the incompatible changes between two merged packages, sorted.
func compareAPIs(oldAPI, newAPI *types.Package) []string {
	var breaks []string
	unmerge := strings.NewReplacer(mergedPath+".", "", exportPrefix, "")
	for _, change := range apidiff.Changes(oldAPI, newAPI).Changes {
		if !change.Compatible {
			breaks = append(breaks, unmerge.Replace(methodPrefix.ReplaceAllString(change.Message, "$1")))
		}
	}
	slices.Sort(breaks)
	return slices.Compact(breaks)
}

// isImportable reports whether other modules can import pkg.
func isImportable(pkg *types.Package) bool {
	return pkg.Name() != "main" && !slices.Contains(strings.Split(pkg.Path(), "/"), "internal")
}

// loadMerged returns the API of the module in dir as one package, with names such as
// "Ωapi/auth.Account". apidiff follows an alias and compares fields, methods and comparability
// only within one package. Across packages it reports every moved type and compares nothing.
func (l *loader) loadMerged(dir string) (*types.Package, error) {
	loaded, err := l.loadPackages(dir)
	if err != nil {
		return nil, err
	}
	merged := types.NewPackage(mergedPath, mergedPath)
	for path, pkg := range loaded {
		for _, name := range pkg.Scope().Names() {
			object := pkg.Scope().Lookup(name)
			isPublic := isImportable(pkg) && object.Exported()
			mergedName := path + "." + name
			if isPublic {
				mergedName = exportPrefix + mergedName
			}
			// Private and internal types move too: aliases and signatures can expose them.
			object = moveObject(object, merged, mergedName)
			if isPublic {
				merged.Scope().Insert(object)
			}
		}
	}
	if merged.Scope().Len() == 0 {
		return nil, errors.New(dir + " exports nothing")
	}
	return merged, nil
}

// moveObject returns a package-level object as a member of pkg with a new name.
func moveObject(object types.Object, pkg *types.Package, name string) types.Object {
	switch object := object.(type) {
	case *types.TypeName:
		// Every use of a type points to this object, so it must be overwritten in place.
		*object = *types.NewTypeName(object.Pos(), pkg, name, resolveGenericAlias(object.Type()))
		return object
	case *types.Const:
		return types.NewConst(object.Pos(), pkg, name, object.Type(), object.Val())
	case *types.Func:
		return types.NewFunc(object.Pos(), pkg, name, object.Signature())
	default:
		return types.NewVar(object.Pos(), pkg, name, object.Type())
	}
}

// resolveGenericAlias returns the generic type G for "type A[T any] = G[T]", and any other
// type unchanged. apidiff would take G[T] for an instance that differs from G.
func resolveGenericAlias(t types.Type) types.Type {
	alias, isAlias := t.(*types.Alias)
	target, isNamed := types.Unalias(t).(*types.Named)
	if !isAlias || !isNamed || alias.TypeParams().Len() == 0 || alias.TypeParams().Len() != target.TypeArgs().Len() {
		return t
	}
	for i := range alias.TypeParams().Len() {
		if target.TypeArgs().At(i) != alias.TypeParams().At(i) {
			return t
		}
	}
	return target.Origin()
}
