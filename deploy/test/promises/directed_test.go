//go:build linux && amd64

package promises

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"
)

// The values of step.want. Without one, a step of a directed script must take effect.
const (
	wantDenial  = "no"      // flotilla must deny the claim
	wantRefusal = "refusal" // flotilla must refuse the request
	wantAny     = "any"     // only a violation counts, as in a random script
)

// denialPeriod is the time that flotilla gets to make a false claim. A slow machine can only hide one.
const denialPeriod = 600 * time.Millisecond

// claimExpected stands for what a directed script expects of a step.
const claimExpected claim = "outcome of the step"

// singleFolder has the scripts whose centre is one node. They cost a fraction, and hold no elections.
const singleFolder = "testdata/single"

// runDirectedStep repeats a step until it has the outcome that the script wants, as a patient user would.
func (w *world) runDirectedStep(ctx context.Context, s step) error {
	w.isPatient = s.want == ""
	w.expectsDenial = s.want == wantDenial
	if s.want == wantAny {
		return w.runStep(ctx, s)
	}
	var verdict error
	err := require(ctx, func() error {
		err := w.runStep(ctx, s)
		_, isViolation := errors.AsType[*violation](err)
		denied, isDenial := errors.AsType[*denial](err)
		switch {
		case isViolation || errors.Is(err, errStuck):
			verdict = err
		case err == nil && s.want != "":
			verdict = &violation{claimExpected, fmt.Errorf("%q has succeeded", s)}
		case isDenial && s.want == wantDenial:
			w.tally.addDenial(denied.claim)
			verdict = err
		case isRefusal(err) && s.want == wantRefusal:
			verdict = err
		default:
			return err
		}
		return nil
	})
	return cmp.Or(err, verdict)
}

// stretchTimeout returns how long a step waits for something that a random script can do without.
func (w *world) stretchTimeout(timeout time.Duration) time.Duration {
	if w.isPatient {
		return settleTimeout
	}
	return timeout
}

func listScriptFiles(t *testing.T) (files []string) {
	t.Helper()
	for _, folder := range []string{"testdata", singleFolder} {
		found, err := filepath.Glob(folder + "/*.txt")
		if err != nil || len(found) == 0 {
			t.Fatalf("%s has no scripts: %v", folder, err)
		}
		files = append(files, found...)
	}
	return files
}

func readScript(t *testing.T, file string) script {
	t.Helper()
	text, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	steps, err := parseScript(string(text))
	if err != nil {
		t.Fatalf("%s: %v", file, err)
	}
	return steps
}

// runScriptFiles runs each file as a subtest. It returns the sum of their counts, and whether -run has selected all.
func runScriptFiles(t *testing.T, program string, files []string) (sum tally, hasRunAll bool) {
	tallies := make(chan tally, len(files))
	worlds := newPool(t)
	for _, file := range files {
		worlds.start(func() {
			t.Run(strings.TrimSuffix(filepath.Base(file), ".txt"), func(t *testing.T) {
				isSingle := filepath.Dir(file) == singleFolder
				options := runOptions{patience: pullPatience, isDirected: true, isSingle: isSingle, program: program}
				o := runScript(t.Context(), readScript(t, file), options)
				tallies <- o.tally
				if o.violation != nil {
					t.Error(o.violation)
				}
				if o.stuck != nil {
					t.Error(o.stuck)
				}
				if t.Failed() || os.Getenv("PROMISE_KEEP") != "" {
					t.Log("\n" + o.trace)
				}
			})
		})
	}
	worlds.done.Wait()
	close(tallies)
	hasRunAll = len(tallies) == len(files)
	sum = tally{}
	for one := range tallies {
		sum.merge(one)
	}
	return sum, hasRunAll
}

// TestDirectedScripts runs all scripts of testdata under "make promises". Otherwise it runs one for each of the
// promises 2 to 5, with a centre that an overloaded machine cannot split.
func TestDirectedScripts(t *testing.T) {
	if testing.Short() {
		t.Skip("starts meshes")
	}
	switch os.Getenv("PROMISE_DIRECTED") {
	case "0":
		t.Skip("only random seeds were asked for")
	case "":
		runScriptFiles(t, "", []string{
			singleFolder + "/held-at-shop.txt", singleFolder + "/eviction.txt",
			singleFolder + "/backup-of-mirror.txt", singleFolder + "/block-and-unblock.txt",
		})
		return
	}
	sum, hasRunAll := runScriptFiles(t, buildProgram(t), listScriptFiles(t))
	if !hasRunAll || t.Failed() {
		return
	}
	t.Log("\n", sum)
	checkBucketCoverage(t, sum)
	for name := range actions {
		if sum[name].done == 0 {
			t.Errorf("the action %q never took effect", name)
		}
	}
	for _, c := range allClaims {
		if sum[string(c)].done == 0 {
			t.Errorf("the claim %q was never checked while it was true", c)
		}
		if sum[string(c)].denied == 0 && slices.Contains(statements, c) {
			t.Errorf("the claim %q was never asked for while it was false", c)
		}
	}
}

func TestEveryActionHasADirectedScript(t *testing.T) {
	t.Parallel()
	unused := maps.Clone(actions)
	for _, file := range listScriptFiles(t) {
		for _, s := range readScript(t, file) {
			if s.want == "" {
				delete(unused, s.action)
			}
		}
	}
	if len(unused) > 0 {
		t.Errorf("no script in testdata requires %v to take effect", slices.Sorted(maps.Keys(unused)))
	}
}
