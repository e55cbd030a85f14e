// Command crosscheck type-checks a package and all its dependencies for other platforms:
//
//	crosscheck PACKAGE OS/ARCHITECTURE...
//
// It takes a fraction of the time of a build, but misses the errors of the assembler and the linker.
package main

import (
	"errors"
	"fmt"
	"os"
	"strings"

	"golang.org/x/tools/go/packages"
)

func main() {
	if len(os.Args) < 3 {
		fmt.Fprintln(os.Stderr, "usage: crosscheck PACKAGE OS/ARCHITECTURE...")
		os.Exit(2)
	}
	for _, platform := range os.Args[2:] {
		if err := checkTypes(os.Args[1], platform); err != nil {
			fmt.Fprintf(os.Stderr, "crosscheck: %s: %v\n", platform, err)
			os.Exit(1)
		}
	}
}

func checkTypes(pattern, platform string) error {
	system, architecture, isValid := strings.Cut(platform, "/")
	if !isValid {
		return errors.New("want OS/ARCHITECTURE")
	}
	// With NeedDeps, every package is checked from source, with the bodies of its functions.
	loaded, err := packages.Load(&packages.Config{
		Env:  append(os.Environ(), "CGO_ENABLED=0", "GOOS="+system, "GOARCH="+architecture),
		Mode: packages.NeedName | packages.NeedImports | packages.NeedDeps | packages.NeedModule | packages.NeedTypes,
	}, pattern)
	if err != nil {
		return err
	}
	if len(loaded) == 0 {
		return fmt.Errorf("%s matches no package", pattern)
	}
	var problems []error
	for pkg := range packages.Postorder(loaded) {
		for _, problem := range pkg.Errors {
			problems = append(problems, problem)
		}
	}
	return errors.Join(problems...)
}
