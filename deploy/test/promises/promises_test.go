//go:build linux && amd64

package promises

import (
	"cmp"
	"context"
	"maps"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"
)

// longRun is the number of seeds within which every action must take effect, and every claim be checked.
const longRun = 150

func readNumber(t *testing.T, variable string, fallback int) int {
	t.Helper()
	n, err := strconv.Atoi(cmp.Or(os.Getenv(variable), strconv.Itoa(fallback)))
	if err != nil || n < 0 {
		t.Fatalf("%s must be a whole number", variable)
	}
	return n
}

func readMinutes(t *testing.T, variable string, fallback int) time.Duration {
	t.Helper()
	return time.Duration(readNumber(t, variable, fallback)) * time.Minute
}

// search is the state of TestRandomScripts.
type search struct {
	t           *testing.T
	maxFailures int
	program     string // see world
	stop        context.CancelFunc

	mu            sync.Mutex
	tally         tally
	passed, stuck int
	withBucket    int             // the part of passed
	withFailover  int             // likewise
	failures      map[int]outcome // by seed
}

func (s *search) chooseOptions(seed int) runOptions {
	return runOptions{patience: pullPatience, isSingle: hasSingleCentre(seed), program: s.program}
}

func (s *search) runSeed(ctx context.Context, seed int) {
	o := runScript(ctx, generateScript(seed), s.chooseOptions(seed))
	s.mu.Lock()
	defer s.mu.Unlock()
	s.tally.merge(o.tally)
	switch {
	case o.violation != nil:
		s.t.Errorf("seed %d: %v\n%s", seed, o.violation, o.trace)
		s.failures[seed] = o
		if len(s.failures) == s.maxFailures {
			s.stop()
		}
	case o.stuck == nil:
		s.passed++
		if isBucketSeed(seed) {
			s.withBucket++
		} else if seed >= firstFailoverSeed {
			s.withFailover++
		}
		if os.Getenv("PROMISE_KEEP") != "" {
			s.t.Logf("seed %d passed\n%s", seed, o.trace)
		}
	case ctx.Err() == nil:
		s.stuck++
		s.t.Logf("seed %d has no verdict: %v\n%s", seed, o.stuck, o.trace)
	}
}

// checkCoverage fails a run that has passed without testing much.
func (s *search) checkCoverage() {
	if s.passed == 0 || s.stuck > 1+s.passed/20 {
		s.t.Error("too few seeds have a verdict: the machine is too busy, or the mesh does not recover")
	}
	if s.withBucket >= longRun/3 {
		checkBucketCoverage(s.t, s.tally)
	}
	names := slices.Sorted(maps.Keys(listDrawnActions()))
	for _, c := range drawnClaims {
		names = append(names, string(c))
	}
	for _, name := range names {
		if s.passed-s.withBucket-s.withFailover >= longRun && s.tally[name].done == 0 {
			s.t.Errorf("%q never succeeded", name)
		}
	}
}

func TestRandomScripts(t *testing.T) {
	first, seeds := readNumber(t, "PROMISE_FIRST", 1), readNumber(t, "PROMISE_SEEDS", 0)
	if os.Getenv("PROMISE_SEED") != "" {
		first, seeds = readNumber(t, "PROMISE_SEED", 0), 1
	}
	if seeds == 0 {
		t.Skip("run make promises")
	}
	t.Parallel() // beside the histories, and after the directed scripts
	began, limit, shrinkTimeout := time.Now(), readMinutes(t, "PROMISE_MINUTES", 0), readMinutes(t, "PROMISE_SHRINK_MINUTES", 5)
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	s := &search{t: t, maxFailures: readNumber(t, "PROMISE_FAILURES", 1), stop: stop, tally: tally{}, failures: map[int]outcome{}}
	t.Logf("seeds: %v", listSeeds(first, seeds))
	if slices.Max(listSeeds(first, seeds)) >= firstBucketSeed {
		s.program = buildProgram(t)
	}
	worlds := newPool(t)
	for _, seed := range listSeeds(first, seeds) {
		if ctx.Err() != nil || (limit > 0 && time.Since(began) >= limit) {
			break
		}
		worlds.start(func() { s.runSeed(ctx, seed) })
	}
	worlds.done.Wait()
	t.Logf("%d seeds passed, %d failed, and %d have no verdict\n%s", s.passed, len(s.failures), s.stuck, s.tally)
	for seed, failed := range s.failures {
		if short := shrinkFailure(t.Context(), failed, s.chooseOptions(seed), shrinkTimeout); len(short.steps) < len(failed.steps) {
			t.Logf("seed %d shrinks to this script for testdata:\n# %v\n%s", seed, short.violation, short.steps)
		}
	}
	if !t.Failed() {
		s.checkCoverage()
	}
}

// listDrawnActions returns the actions that random scripts have.
func listDrawnActions() map[string]action {
	drawn := maps.Clone(actions)
	maps.DeleteFunc(drawn, func(_ string, a action) bool { return a.draw == nil })
	return drawn
}

func TestSeedsRepeatAndScriptsParse(t *testing.T) {
	t.Parallel()
	unused := listDrawnActions()
	for _, seed := range listSeeds(0, longRun) {
		parsed, err := parseScript(generateScript(seed).String())
		if err != nil || !slices.Equal(parsed, generateScript(seed)) {
			t.Fatalf("seed %d: %v\n%s\ninstead of\n%s", seed, err, parsed, generateScript(seed))
		}
		for _, s := range parsed {
			delete(unused, s.action)
			for next := range strings.FieldsSeq(actions[s.action].next) {
				if actions[next].run == nil {
					t.Fatalf("%s is followed by the unknown action %s", s.action, next)
				}
			}
		}
	}
	if len(unused) > 0 {
		t.Errorf("no script has %v", slices.Sorted(maps.Keys(unused)))
	}
}

func TestShrinkingKeepsOnlyTheCause(t *testing.T) {
	t.Parallel()
	var steps script
	for i := range 25 {
		steps = append(steps, step{action: "days", how: strconv.Itoa(i)})
	}
	want := script{steps[0], steps[11], steps[24]}
	got := shrinkScript(t.Context(), steps, func(s script) bool { return slices.Contains(s, want[0]) && slices.Contains(s, want[1]) })
	if !slices.Equal(got, want) {
		t.Errorf("shrunk to\n%s", got)
	}
}
