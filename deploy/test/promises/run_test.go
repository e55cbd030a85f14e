//go:build linux && amd64

package promises

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"
	"time"
)

const (
	// pullPatience is how long a pull must keep failing to refute a claim. Shrinking takes shrinkPatience, and
	// confirms its result with pullPatience.
	pullPatience, shrinkPatience = 20 * time.Second, 2 * time.Second
)

// count is, for an action, its steps and those that took effect. For a claim, it is the pulls and the checks.
type count struct {
	all, done int
	denied    int // how often a claim was asked for while it was known to be false
}

// tally counts actions and claims by their names.
type tally map[string]count

func (t tally) add(name string, all, done int) {
	t[name] = count{t[name].all + all, t[name].done + done, t[name].denied}
}

func (t tally) addDenial(c claim) { t.merge(tally{string(c): {denied: 1}}) }

func (t tally) merge(other tally) {
	for name, c := range other {
		t[name] = count{t[name].all + c.all, t[name].done + c.done, t[name].denied + c.denied}
	}
}

func (t tally) String() string {
	var text strings.Builder
	for _, name := range slices.Sorted(maps.Keys(actions)) {
		fmt.Fprintf(&text, "action %-21s %5d of %5d took effect\n", name, t[name].done, t[name].all)
	}
	for _, c := range allClaims {
		n := t[string(c)]
		fmt.Fprintf(&text, "claim  %-21s %5d checks, with %5d pulls; denied %d times while false\n", c, n.done, n.all, n.denied)
	}
	for _, name := range []string{objectsPruned, objectsDownloaded} {
		fmt.Fprintf(&text, "bucket %-21s %5d\n", name, t[name].done)
	}
	return text.String()
}

// outcome is the result of a script.
type outcome struct {
	violation *violation
	stuck     error  // why the script ended without a verdict
	steps     script // those that ran
	trace     string // the same, with their times and errors as comments
	tally     tally
	pulls     pullResults // of the step "compare"
}

// runOptions says how a script runs.
type runOptions struct {
	patience   time.Duration // see pullPatience
	isDirected bool          // each step must have the outcome that it wants
	isSingle   bool          // the centre is only a1
	program    string        // see world
}

func runScript(ctx context.Context, steps script, options runOptions) outcome {
	if steps.isCompared() {
		return runComparison(ctx, steps, options)
	}
	return runSteps(ctx, steps, options)
}

// runSteps runs the steps in a new world, up to the first violation.
func runSteps(ctx context.Context, steps script, options runOptions) (o outcome) {
	keepIn := os.Getenv("PROMISE_KEEP")
	dir, err := os.MkdirTemp(keepIn, "promises")
	if err != nil {
		return outcome{stuck: err}
	}
	if keepIn == "" {
		defer os.RemoveAll(dir)
	} else {
		o.trace = "# data and logs: " + dir + "\n"
	}
	w, err := newWorld(dir, options.patience)
	if err != nil {
		return outcome{stuck: err}
	}
	defer w.close()
	w.program = options.program
	w.isPatient = steps.isCompared() // a timeout in one world would look like a difference
	if options.isSingle {
		w.centre = w.centre[:1]
		w.centre[0].ZoneRate = 0
		w.shop.ZoneRate = 0
	}
	runStep := w.runStep
	if options.isDirected {
		runStep = w.runDirectedStep
	}
	o.tally, o.stuck = w.tally, w.start(ctx, steps)
	for i := 0; i < len(steps) && o.stuck == nil && o.violation == nil; i++ {
		began := time.Now()
		err := runStep(ctx, steps[i])
		o.steps = steps[:i+1]
		o.trace += fmt.Sprintf("%s  # %.1f s: %.300s\n", steps[i], time.Since(began).Seconds(), strings.ReplaceAll(cmp.Or(err, errors.New("ok")).Error(), "\n", "; "))
		if errors.Is(err, errStuck) || ctx.Err() != nil {
			o.stuck = cmp.Or(ctx.Err(), err)
		} else {
			o.violation, _ = errors.AsType[*violation](err)
		}
	}
	o.pulls = w.pulls
	return o
}

func (w *world) runStep(ctx context.Context, s step) error {
	err := actions[s.action].run(w, ctx, s)
	if s.repo == mirroredRepo && s.action != "check-monitor" {
		w.mirrorChanged = w.now()
	}
	for _, m := range w.allMachines() {
		err = cmp.Or(m.checkRunning(), err)
	}
	w.tally.add(s.action, 1, 0)
	if err == nil {
		w.tally.add(s.action, 0, 1)
	}
	return err
}

// shrinkFailure returns the outcome of the shortest script that it finds to refute the same claim.
func shrinkFailure(ctx context.Context, failed outcome, options runOptions, timeout time.Duration) outcome {
	isSame := func(o outcome) bool { return o.violation != nil && o.violation.claim == failed.violation.claim }
	limited, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	hasty := options
	hasty.patience = shrinkPatience
	short := shrinkScript(limited, failed.steps, func(steps script) bool {
		return isSame(runScript(limited, steps, hasty))
	})
	for try := 0; try < 3 && len(short) < len(failed.steps); try++ {
		if o := runScript(ctx, short, options); isSame(o) {
			return o
		}
	}
	return failed
}
