package bench

import (
	"context"
	"crypto/rand"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"runtime"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/flotilla-registry/flotilla/cmd/flotilla/progress"
	"github.com/flotilla-registry/flotilla/internal/backoff"
)

// The cleanup has a time limit, which is shorter after an interrupt because the user is waiting.
const (
	cleanupTimeout            = 10 * time.Minute
	interruptedCleanupTimeout = time.Minute
)

// Run measures, cleans up, and writes the table or the JSON to out. If a measurement failed, Run
// still writes all others and then returns an error. If ctx ends, Run still cleans up and writes the
// results so far.
func Run(ctx context.Context, o Options, out io.Writer) error {
	if err := o.Check(); err != nil {
		return err
	}
	r, err := newRun(o)
	if err != nil {
		return err
	}
	defer r.disconnect()
	if err := r.checkTargets(ctx); err != nil {
		return err
	}
	started := time.Now()
	for _, w := range r.workloads {
		if ctx.Err() != nil {
			break
		}
		r.measure(ctx, w)
		if ctx.Err() == nil { // after an interrupt, the final cleanup below is enough
			r.cleanUp(ctx, func(repo string) bool { return strings.HasSuffix(repo, "-"+manyTagsName) })
		}
	}
	r.cleanUp(ctx, func(string) bool { return false })
	r.bar.End()
	report := r.buildReport(started)
	if err := report.write(out, o.JSON); err != nil {
		return fmt.Errorf("write report: %w", err)
	}
	return r.finalError(ctx)
}

// run holds the state of one call of Run.
type run struct {
	opts       *Options
	workloads  []workload
	targets    []*targetState
	bar        *progress.Bar
	totalSteps int64 // for the progress bar: one step per workload, target and round
	doneSteps  int64 // steps that are finished
	results    []Result
}

func newRun(o Options) (*run, error) {
	o = o.withDefaults()
	picked, err := selectWorkloads(o.Workloads)
	if err != nil {
		return nil, err
	}
	targets, err := parseTargets(o)
	if err != nil {
		return nil, err
	}
	r := &run{opts: &o, workloads: picked, bar: progress.On(o.Progress), totalSteps: int64(len(picked) * len(targets) * (o.Rounds + 1))}
	c := newBlobGenerator() // shared, because only one target is measured at a time
	for _, t := range targets {
		var id [5]byte // per target, because two targets may be the same registry
		rand.Read(id[:])
		r.targets = append(r.targets, newTargetState(&o, t, "flotilla-bench-"+hex.EncodeToString(id[:]), c))
	}
	return r, nil
}

func (r *run) showProgress(text string) { r.bar.Show(r.doneSteps, r.totalSteps, text) }

func (r *run) disconnect() {
	for _, st := range r.targets {
		st.disconnect()
	}
}

// checkTargets verifies that every registry answers and every process exists, before anything is
// measured.
func (r *run) checkTargets(ctx context.Context) error {
	for _, st := range r.targets {
		bounded, cancel := context.WithTimeout(ctx, dialTimeout)
		err := st.connect(bounded)
		cancel()
		if err != nil {
			return fmt.Errorf("%s: %w", st.target.name, err)
		}
		if _, err := cpuTime(st.target.pids); err != nil {
			return fmt.Errorf("%s: %w", st.target.name, err)
		}
	}
	return nil
}

// cell is the state of one workload on one target.
type cell struct {
	workload
	*targetState
	prepare        prepareFunc
	result         Result
	peakSinceStart bool // the peak memory could not be reset
}

// measure runs all rounds of a workload on all targets.
func (r *run) measure(ctx context.Context, w workload) {
	var cells []*cell
	for _, st := range r.targets {
		c := &cell{workload: w, targetState: st}
		c.result = Result{Workload: w.name, Target: st.target.name, Unit: string(w.unit)}
		cells = append(cells, c)
		r.showProgress(w.name + ": preparing " + st.target.name)
		c.runStep(ctx, func(ctx context.Context) (err error) {
			c.disconnect()
			c.prepare, err = w.setup(ctx, st)
			return err
		})
	}
	for round := range r.opts.Rounds + 1 { // round 0 is the warm-up
		for _, c := range rotateCells(cells, round) {
			r.showProgress(fmt.Sprintf("%s: round %d of %d, %s", w.name, round, r.opts.Rounds, c.target.name))
			c.runStep(ctx, func(ctx context.Context) error { return c.runRound(ctx, round) })
			r.doneSteps++
		}
	}
	var first []Sample
	if cells[0].result.Failed == "" {
		first = cells[0].result.Samples
	}
	for _, c := range cells {
		if len(c.target.pids) > 0 && canInspectProcesses {
			c.result.Server = &Server{PeakSinceStart: c.peakSinceStart}
		}
		c.result.summarize(w.unit, first)
		r.results = append(r.results, c.result)
	}
}

// rotateCells returns the order of the cells in a round. Each round starts with the next target.
func rotateCells(cells []*cell, round int) []*cell {
	first := round % len(cells)
	return append(slices.Clone(cells[first:]), cells[:first]...)
}

// runStep runs one step of a cell with a timeout, and records its error. A cell that has failed runs
// no more steps.
func (c *cell) runStep(ctx context.Context, step func(context.Context) error) {
	if c.result.Failed != "" {
		return
	}
	late := fmt.Errorf("timed out after %s", c.opts.Limit)
	ctx, cancel := context.WithTimeoutCause(ctx, c.opts.Limit, late)
	defer cancel()
	if err := step(ctx); err != nil {
		c.result.Failed = strings.Join(strings.Fields(err.Error()), " ")
	}
}

// runRound prepares and measures one round. Connections are opened just before the clock starts,
// because a server may have closed idle ones while the content was generated.
func (c *cell) runRound(ctx context.Context, round int) error {
	c.disconnect()
	timed, err := c.prepare(ctx, round)
	if err != nil {
		return err
	}
	if len(c.opts.PIDs) > 0 { // the servers run on this machine
		flushDisks()
	}
	runtime.GC()
	c.disconnect()
	if err := c.connect(ctx); err != nil {
		return err
	}
	span := c.opts.Duration
	if round == 0 {
		span = max(span/4, time.Millisecond)
	}
	s, err := c.takeSample(ctx, timed, span)
	if err == nil && round > 0 {
		c.result.Samples = append(c.result.Samples, s)
	}
	return err
}

func (c *cell) takeSample(ctx context.Context, timed timedFunc, span time.Duration) (Sample, error) {
	pids := c.target.pids
	if !resetPeakMemory(pids) {
		c.peakSinceStart = true
	}
	before, err := cpuTime(pids)
	if err != nil {
		return Sample{}, err
	}
	start := time.Now()
	w, err := timed(ctx, span)
	took := time.Since(start)
	if err != nil {
		return Sample{}, err
	}
	after, err := cpuTime(pids)
	if err == nil && c.opts.Settle {
		after, err = waitUntilIdle(ctx, pids, after)
	}
	if err != nil {
		return Sample{}, err
	}
	peak, err := peakMemory(pids)
	return Sample{
		Value: c.unit.value(w, took), Seconds: took.Seconds(), Operations: w.ops, Bytes: w.bytes,
		P50: percentileMillis(w.latencies, 50), P99: percentileMillis(w.latencies, 99),
		CPUSeconds: (after - before).Seconds(), PeakBytes: peak,
	}, err
}

// waitUntilIdle waits until the processes use at most a tenth of a core, and returns their total CPU time at
// that point. used is their total CPU time when the wait begins.
func waitUntilIdle(ctx context.Context, pids []int, used time.Duration) (time.Duration, error) {
	const window = 200 * time.Millisecond
	for backoff.Sleep(ctx, window) {
		now, err := cpuTime(pids)
		if err != nil || now-used <= window/10 {
			return now, err
		}
		used = now
	}
	return 0, fmt.Errorf("the server does not become idle: %w", context.Cause(ctx))
}

// cleanUp deletes the benchmark's data from all targets concurrently, since nothing is being
// measured. It continues after ctx ends, within interruptedCleanupTimeout.
func (r *run) cleanUp(ctx context.Context, keep func(repo string) bool) {
	bounded, cancel := context.WithCancelCause(context.WithoutCancel(ctx))
	limit := time.AfterFunc(cleanupTimeout, func() { cancel(errors.New("cleaning up took too long")) })
	stopShortening := context.AfterFunc(ctx, func() { limit.Reset(interruptedCleanupTimeout) })
	defer func() {
		stopShortening()
		limit.Stop()
		cancel(nil)
	}()
	r.showProgress("cleaning up")
	var all sync.WaitGroup
	for _, st := range r.targets {
		all.Go(func() { st.cleanUp(bounded, keep) })
	}
	all.Wait()
}

func (r *run) buildReport(started time.Time) *Report {
	report := &Report{
		Started: started, Seconds: time.Since(started).Seconds(), Results: r.results,
		Machine:  Machine{runtime.GOOS, runtime.GOARCH, runtime.NumCPU(), runtime.Version()},
		Settings: r.opts.Settings,
	}
	for _, st := range r.targets {
		t := Target{Name: st.target.name, PIDs: st.target.pids, Repositories: st.prefix}
		for _, base := range st.target.baseURLs {
			t.URLs = append(t.URLs, base.Scheme+"://"+base.Host)
		}
		if !st.remains.isEmpty() {
			t.Remains = &st.remains
			report.Notes = append(report.Notes, st.describeUndeletedObjects())
		}
		if len(st.target.pids) > 0 && !canInspectProcesses {
			report.Notes = append(report.Notes, st.target.name+": CPU time and memory of a server can be read on Linux only.")
		}
		report.Targets = append(report.Targets, t)
	}
	return report
}

// describeUndeletedObjects returns one line that lists what the cleanup could not delete from the target, and
// why.
func (st *targetState) describeUndeletedObjects() string {
	var parts []string
	for _, k := range []struct {
		n    int
		what string
	}{
		{st.remains.Uploads, "open uploads"}, {st.remains.Tags, "tags"},
		{st.remains.Manifests, "manifests"}, {st.remains.Blobs, "blobs"},
	} {
		if k.n > 0 {
			parts = append(parts, fmt.Sprintf("%d %s", k.n, k.what))
		}
	}
	return fmt.Sprintf("%s: left behind in repositories %s-*: %s (%s).",
		st.target.name, st.prefix, strings.Join(parts, ", "), strings.Join(st.remains.Reasons, "; "))
}

// finalError returns the error of Run: an interrupt, or the number of failed measurements.
func (r *run) finalError(ctx context.Context) error {
	if ctx.Err() != nil {
		return fmt.Errorf("interrupted: %w", context.Cause(ctx))
	}
	failed := 0
	for _, res := range r.results {
		if res.Failed != "" {
			failed++
		}
	}
	if failed > 0 {
		return fmt.Errorf("%d of %d measurements failed", failed, len(r.results))
	}
	return nil
}
