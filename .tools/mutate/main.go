// Command mutate plants small bugs in a package, one at a time, and lists those that its tests miss.
//
//	mutate [FLAG...] PACKAGE [FILE-OR-FUNCTION...]
//	mutate [FLAG...] -diff COMMIT [PACKAGE]
//
// It runs at the root of the repository. A file is a name or a pattern that ends in ".go", and a function is
// Name or Type.Name. The default is the package's lines in guards/*.txt, or else the whole package.
//
// All mutants of a package are compiled into one test program, in which an environment variable switches one
// on. The working tree is never changed. Survivors need judgement, so they leave the exit status at 0.
//
//	scope.go      which files, functions and lines to mutate
//	mutant.go     mutants, their ids and samples
//	operators.go  the changes that are made
//	exempt.go     the code that is left alone
//	build.go      the test program, with switches.go.txt added to the package
//	sandbox.go    one run of a test, with limits and away from the checkout and the network
//	trial.go      which tests run for a mutant, and the verdict
//	report.go     the output, and the file for -survivors
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"slices"
	"strings"
	"syscall"
)

type options struct {
	diffBase      string
	operators     string
	seed          int
	sampleSize    int
	testPackage   string
	runPattern    string
	skipPattern   string
	survivorsPath string
	reportPath    string
	jobs          int
	isListOnly    bool
}

func main() {
	var o options
	flag.StringVar(&o.diffBase, "diff", "", "mutate only the lines that changed since the branch left this `commit`")
	flag.StringVar(&o.operators, "operators", defaultOperators, "the kinds of change; \"error\" adds ignored errors")
	flag.IntVar(&o.seed, "seed", 1, "seed of the sample")
	flag.IntVar(&o.sampleSize, "sample", 0, "mutants for each package (default all)")
	flag.StringVar(&o.testPackage, "tests", "", "run the tests of this `package` instead")
	flag.StringVar(&o.runPattern, "run", "", "run only the top-level tests that match this `regexp`")
	flag.StringVar(&o.skipPattern, "skip", "", "skip the tests that match this `regexp`")
	flag.StringVar(&o.survivorsPath, "survivors", "", "try only the mutants that this `report` lists as survived, unreached or pending")
	flag.StringVar(&o.reportPath, "report", "", "write every verdict to this `file`, also after an interrupt")
	flag.IntVar(&o.jobs, "jobs", 3, "tests that run at once")
	flag.BoolVar(&o.isListOnly, "list", false, "list the mutants and run nothing")
	flag.Parse()

	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	err := run(ctx, o, flag.Args())
	stop()
	if err != nil {
		fmt.Fprintln(os.Stderr, "mutate:", err)
		os.Exit(1)
	}
}

func run(ctx context.Context, o options, args []string) error {
	for name := range strings.SplitSeq(o.operators, ",") {
		if !slices.Contains(strings.Split(allOperators, ","), name) {
			return fmt.Errorf("operator %q is none of %s", name, allOperators)
		}
	}
	scopes, err := findScopes(ctx, o.diffBase, args)
	if err != nil {
		return err
	}
	if len(scopes) == 0 {
		fmt.Println("mutate: no product code differs from", o.diffBase)
	}
	var all []*mutant
	var failures error
	for _, s := range scopes {
		mutants, err := mutatePackage(ctx, o, s)
		all = append(all, mutants...)
		if err != nil {
			failures = errors.Join(failures, fmt.Errorf("%s: %w", s.dir, err))
		}
		if ctx.Err() != nil {
			break
		}
	}
	if o.reportPath == "" || len(all) == 0 {
		return failures
	}
	return errors.Join(failures, writeReport(o.reportPath, all))
}

// mutatePackage prints and returns the verdicts. After an interrupt, some are still pending.
func mutatePackage(ctx context.Context, o options, s scope) ([]*mutant, error) {
	pkg, err := loadPackage(ctx, s.dir)
	if err != nil {
		return nil, err
	}
	mutants, err := findMutants(pkg, s)
	if err != nil {
		return nil, err
	}
	mutants, err = selectMutants(mutants, o)
	if err != nil {
		return nil, err
	}
	if o.isListOnly || len(mutants) == 0 {
		for _, m := range mutants {
			fmt.Println(m)
		}
		fmt.Printf("mutate: %s: %d mutants\n", s.dir, len(mutants))
		return mutants, nil
	}
	testDir := s.dir
	if o.testPackage != "" {
		testDir = o.testPackage
	}
	box, err := newSandbox(ctx, testDir)
	if err != nil {
		return nil, err
	}
	defer box.remove()
	if err := buildProgram(ctx, pkg, mutants, testDir, box.program); err != nil {
		return nil, err
	}
	t := newTrial(box, mutants, o)
	if err := t.recordBaselines(ctx); err != nil {
		return nil, err
	}
	err = t.judgeMutants(ctx)
	printVerdicts(s.dir, mutants)
	return mutants, err
}
