// Command mutate plants small bugs in a package, one at a time, and lists those that its tests miss.
//
//	mutate [FLAG...] PACKAGE [FILE-OR-FUNCTION...]
//	mutate [FLAG...] -guards LIST [PACKAGE]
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
//	harmless.go   the survivors that need no test, with their reasons in harmless/
//	report.go     the output, and the file for -survivors
package main

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"golang.org/x/tools/go/packages"
)

type options struct {
	diffBase      string
	guardList     string
	operators     string
	seed          int
	sampleSize    int
	testPackage   string
	runPattern    string
	skipPattern   string
	isShort       bool
	maxTestCPU    time.Duration
	survivorsPath string
	reportPath    string
	jobs          int
	isListOnly    bool
}

func main() {
	var o options
	flag.StringVar(&o.diffBase, "diff", "", "mutate only the lines that changed since the branch left this `commit`")
	flag.StringVar(&o.guardList, "guards", "", "mutate the code that guards/`LIST`.txt names; \"all\" stands for every list")
	flag.StringVar(&o.operators, "operators", defaultOperators, "the kinds of change; \"error\" adds ignored errors")
	flag.IntVar(&o.seed, "seed", 1, "seed of the sample")
	flag.IntVar(&o.sampleSize, "sample", 0, "number of mutants, from all packages together (default all)")
	flag.StringVar(&o.testPackage, "tests", "", "run the tests of this `package` instead")
	flag.StringVar(&o.runPattern, "run", "", "run only the top-level tests that match this `regexp`")
	flag.StringVar(&o.skipPattern, "skip", "", "skip the tests that match this `regexp`")
	flag.BoolVar(&o.isShort, "short", false, "run the tests with -short")
	flag.DurationVar(&o.maxTestCPU, "max-test-cpu", 0, "leave out the tests that need more CPU `time` than this without a mutant (default no limit)")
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

	scopes, err := findScopes(ctx, o, args)
	if err != nil {
		return err
	}
	if len(scopes) == 0 {
		fmt.Println("mutate: no product code differs from", o.diffBase)
	}

	targets, all, err := findTargets(ctx, o, scopes)
	if err != nil {
		return err
	}

	var failures error
	for _, t := range targets {
		if err := mutatePackage(ctx, o, t); err != nil {
			failures = errors.Join(failures, fmt.Errorf("%s: %w", t.dir, err))
		}
		if ctx.Err() != nil {
			break
		}
	}
	if len(scopes) > 1 {
		fmt.Println("mutate: total:", countVerdicts(all))
	}

	if o.reportPath == "" || len(all) == 0 {
		return failures
	}
	return errors.Join(failures, writeReport(o.reportPath, all))
}

// target is a package with the mutants that were selected in it.
type target struct {
	dir     string
	pkg     *packages.Package
	reasons reasons
	mutants []*mutant
}

// loadTarget warns of outdated reasons and does not fail, because they hide no survivor.
func loadTarget(ctx context.Context, dir string) (target, error) {
	pkg, err := loadPackage(ctx, dir)
	if err != nil {
		return target{}, err
	}
	reasons, err := readReasons(dir)
	if err != nil {
		return target{}, err
	}

	mutants, err := findMutants(pkg, scope{dir: dir})
	if err != nil {
		return target{}, err
	}
	if ids := reasons.listOutdated(mutants); len(ids) > 0 {
		fmt.Fprintf(os.Stderr, "mutate: warning: the code has changed; remove from %s: %s\n", reasonsPath(dir), strings.Join(ids, " "))
	}
	return target{dir: dir, pkg: pkg, reasons: reasons}, nil
}

// findTargets selects mutants from all scopes together, so that a sample gives each mutant the same chance.
// It returns them by package, and as one list.
func findTargets(ctx context.Context, o options, scopes []scope) ([]target, []*mutant, error) {
	var targets []target
	var all []*mutant
	for _, s := range scopes {
		t, err := loadTarget(ctx, s.dir)
		if err != nil {
			return nil, nil, fmt.Errorf("%s: %w", s.dir, err)
		}
		mutants, err := findMutants(t.pkg, s)
		if err != nil {
			return nil, nil, fmt.Errorf("%s: %w", s.dir, err)
		}
		targets = append(targets, t)
		all = append(all, mutants...)
	}

	all, err := selectMutants(all, o)
	if err != nil {
		return nil, nil, err
	}

	for _, m := range all {
		i := slices.IndexFunc(targets, func(t target) bool { return t.dir == filepath.Dir(m.path) })
		targets[i].mutants = append(targets[i].mutants, m)
	}
	if len(targets) > 1 {
		targets = slices.DeleteFunc(targets, func(t target) bool { return len(t.mutants) == 0 })
	}
	return targets, all, nil
}

// mutatePackage sets and prints the verdicts. After an interrupt, some are still pending.
func mutatePackage(ctx context.Context, o options, t target) error {
	if o.isListOnly || len(t.mutants) == 0 {
		for _, m := range t.mutants {
			fmt.Println(m)
		}
		fmt.Printf("mutate: %s: %d mutants\n", t.dir, len(t.mutants))
		return nil
	}

	testDir := cmp.Or(o.testPackage, t.dir)
	box, err := newSandbox(ctx, testDir)
	if err != nil {
		return err
	}
	defer box.remove()
	if err := buildProgram(ctx, t.pkg, t.mutants, testDir, box.program); err != nil {
		return err
	}

	trial := newTrial(box, t.mutants, o)
	if err := trial.recordBaselines(ctx); err != nil {
		return err
	}
	err = trial.judgeMutants(ctx)
	t.reasons.markHarmless(t.mutants)
	printVerdicts(t.dir, t.mutants)
	return err
}
