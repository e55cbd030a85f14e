package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"regexp"
	"slices"
	"strconv"
	"sync"
	"time"
)

const (
	baselineTimeout = 5 * time.Minute
	// A failure that takes stallDelay longer than the baseline may be a deadline that passed on a busy machine.
	stallDelay = time.Second
)

// baseline is the run of one top-level test without a mutant, or the sum of several.
type baseline struct {
	name string
	outcome
}

// trial runs the tests of one program against its mutants.
type trial struct {
	box       *sandbox
	mutants   []*mutant
	options   options
	baselines []baseline // the quickest first

	mu      sync.Mutex
	catches map[catchKey]int
}

type catchKey struct{ function, test string }

func newTrial(box *sandbox, mutants []*mutant, o options) *trial {
	return &trial{box: box, mutants: mutants, options: o, catches: map[catchKey]int{}}
}

func (t *trial) recordBaselines(ctx context.Context) error {
	if _, err := os.Stat(t.box.program); errors.Is(err, fs.ErrNotExist) {
		return nil // the package has no tests
	}
	limit := limits{cpu: baselineTimeout, elapsed: baselineTimeout}
	list, err := t.box.runProgram(ctx, 0, limit, "-test.list="+cmp.Or(t.options.runPattern, "."))
	if err != nil {
		return err
	}
	if list.verdict != survived {
		return fmt.Errorf("list the tests: %s", list.output)
	}
	names := regexp.MustCompile(`(?m)^(Test|Fuzz|Example)\S*$`).FindAllString(list.output, -1)
	t.baselines = make([]baseline, len(names))
	err = t.runJobs(ctx, len(names), func(i int) error {
		result, err := t.runTest(ctx, names[i], 0, limit)
		if err == nil && result.verdict != survived {
			return fmt.Errorf("%s fails without a mutant; fix it or use -skip:\n%.4000s", names[i], result.output)
		}
		t.baselines[i] = baseline{names[i], result}
		return err
	})
	if err != nil {
		return err
	}
	slices.SortStableFunc(t.baselines, func(a, b baseline) int { return cmp.Compare(a.cpu, b.cpu) })
	printBaselines(t.baselines)

	if t.options.maxTestCPU > 0 {
		t.baselines = slices.DeleteFunc(t.baselines, func(b baseline) bool { return b.cpu > t.options.maxTestCPU })
	}
	return nil
}

func (t *trial) judgeMutants(ctx context.Context) error {
	return t.runJobs(ctx, len(t.mutants), func(i int) error { return t.judgeMutant(ctx, t.mutants[i], i+1) })
}

func (t *trial) judgeMutant(ctx context.Context, m *mutant, number int) error {
	if m.verdict == invalid {
		return nil
	}

	result := outcome{verdict: unreached}
	for _, batch := range joinIntoBatches(t.selectTests(m, number)) {
		var err error
		result, err = t.runConfirmed(ctx, batch, number)
		if err != nil {
			return err
		}
		if result.verdict != survived {
			m.detail = cmp.Or(findFailedTest(result.output), batch.name)
			break
		}
	}

	m.verdict = result.verdict
	if m.verdict == caught {
		t.mu.Lock()
		defer t.mu.Unlock()
		t.catches[catchKey{m.function, m.detail}]++
	}
	return nil
}

// selectTests returns the tests that reach a mutant, the quickest first. Catches in the same function move a test forward.
func (t *trial) selectTests(m *mutant, number int) []baseline {
	var tests []baseline
	for _, test := range t.baselines {
		if slices.Contains(test.reached, strconv.Itoa(number)) {
			tests = append(tests, test)
		}
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	cost := func(test baseline) time.Duration {
		return test.cpu / time.Duration(1+10*t.catches[catchKey{m.function, test.name}])
	}
	slices.SortStableFunc(tests, func(a, b baseline) int { return cmp.Compare(cost(a), cost(b)) })
	return tests
}

// joinIntoBatches joins tests, because starting the program costs more than most tests do. The batches double in size,
// so that the likeliest test still runs alone. The name of a batch is a regular expression.
func joinIntoBatches(tests []baseline) []baseline {
	var batches []baseline
	for size := 1; len(tests) > 0; size *= 2 {
		size = min(size, len(tests))
		batch := tests[0]
		for _, test := range tests[1:size] {
			batch.name += "|" + test.name
			batch.cpu += test.cpu
			batch.elapsed += test.elapsed
		}

		batches = append(batches, batch)
		tests = tests[size:]
	}
	return batches
}

var failedTest = regexp.MustCompile(`(?m)^--- FAIL: (\S+)`)

// findFailedTest returns "" if the program has crashed or was stopped before it named a test.
func findFailedTest(output string) string {
	match := failedTest.FindStringSubmatch(output)
	if match == nil {
		return ""
	}
	return match[1]
}

// runConfirmed repeats a failure that a stall could explain. No stall explains a run that used up its CPU time.
func (t *trial) runConfirmed(ctx context.Context, test baseline, number int) (outcome, error) {
	limit := limits{cpu: time.Second + 4*test.cpu, elapsed: 2*time.Second + 2*test.elapsed + 10*test.cpu}
	result, err := t.runTest(ctx, test.name, number, limit)
	if err != nil || result.verdict == survived {
		return result, err
	}
	isOutOfCPU := result.verdict == timedOut && result.elapsed <= limit.elapsed
	if isOutOfCPU || result.wall < test.elapsed+stallDelay {
		return result, nil
	}
	limit.elapsed *= 2
	return t.runTest(ctx, test.name, number, limit)
}

func (t *trial) runTest(ctx context.Context, name string, number int, limit limits) (outcome, error) {
	return t.box.runProgram(ctx, number, limit,
		"-test.run=^("+name+")$",
		"-test.skip="+t.options.skipPattern,
		"-test.short="+strconv.FormatBool(t.options.isShort),
		"-test.failfast",
		"-test.parallel=8",
	)
}

// runJobs calls job for each index below count, several at once, until one fails.
func (t *trial) runJobs(ctx context.Context, count int, job func(int) error) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	running := make(chan struct{}, max(1, t.options.jobs))
	var group sync.WaitGroup
	for i := 0; i < count && ctx.Err() == nil; i++ {
		running <- struct{}{}
		group.Go(func() {
			if err := job(i); err != nil {
				cancel(err)
			}
			<-running
		})
	}
	group.Wait()
	return context.Cause(ctx)
}
