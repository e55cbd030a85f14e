package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/flotilla-registry/flotilla/api/client"
)

const (
	// passInterval is the time between two periodic passes, and the longest that one repairs.
	passInterval = 10 * time.Minute
	idleWindow   = 20 * time.Second
	// A figure is the median of maxRounds, or of as many as fit into maxRoundsCPU.
	maxRounds, maxRoundsCPU = 7, 45 * time.Second
)

// result holds the figures of one build with one number of images.
type result struct {
	images int

	// CPU times, without what the node uses anyway meanwhile.
	start       time.Duration // from the start until the node is quiet
	dryRun      time.Duration
	pass        time.Duration
	changedPass time.Duration // a pass after every directory of blobs has changed

	idleShare float64 // of a core, between passes, while a scrub runs

	firstCopyDelay time.Duration // from when the new node serves
	copies         int
	fillTime       time.Duration // from the first copy to the last
	fillCPU        time.Duration // of the new node, from when it serves
	extraPasses    int           // that the new node began during fillTime

	memory, newNodeMemory int64 // peak resident bytes
}

// averageIdleShare returns the share of a core that an idle node uses, passes included.
func (r result) averageIdleShare() float64 {
	return r.idleShare + r.pass.Seconds()/passInterval.Seconds()
}

// measurement is one build with one number of images.
type measurement struct {
	result
	binary, dir string
	seed        *seed
	node        *process
}

// measureBuild adds a result to b for each seed. The nodes of all seeds run side by side and take turns,
// because the speed of a shared machine changes within minutes.
func measureBuild(ctx context.Context, b *build, seeds []*seed, copies int) (err error) {
	var all []*measurement
	defer func() {
		for _, m := range all {
			err = errors.Join(err, m.close())
			b.results = append(b.results, m.result)
		}
	}()
	for _, s := range seeds {
		m, err := newMeasurement(b, s)
		if err != nil {
			return err
		}
		all = append(all, m)
	}
	forEach := func(run func(*measurement, context.Context) error) func() error {
		return func() error {
			for _, m := range all {
				if err := run(m, ctx); err != nil {
					return fmt.Errorf("%d images: %w", m.images, err)
				}
			}
			return nil
		}
	}
	for _, step := range []struct {
		name string
		run  func() error
	}{
		{"restore", forEach((*measurement).restoreSeed)},
		{"start", forEach((*measurement).measureStart)},
		{"idle", forEach((*measurement).measureIdle)},
		{"gc --dry-run", func() error { return measureDryRuns(ctx, all) }},
		{"passes", func() error { return measurePasses(ctx, all) }},
		{"new node", forEach(func(m *measurement, ctx context.Context) error { return m.measureFill(ctx, min(copies, m.seed.blobs)) })},
	} {
		log.Printf("%s: %s", b.label, step.name)
		if err := step.run(); err != nil {
			return fmt.Errorf("%s: %w", step.name, err)
		}
	}
	return nil
}

// newMeasurement borrows the seed's blobs until close.
func newMeasurement(b *build, s *seed) (m *measurement, err error) {
	m = &measurement{binary: b.binary, dir: filepath.Join(filepath.Dir(s.dir), b.label), seed: s, result: result{images: s.images}}
	if m.node, err = newProcess(m.binary, m.dir, "first"); err != nil {
		return nil, err
	}
	return m, os.Rename(s.blobsDir(), m.blobsDir())
}

// close stops the node, and deletes its data.
func (m *measurement) close() error {
	m.memory = max(m.memory, m.node.stop())
	return errors.Join(os.Rename(m.blobsDir(), m.seed.blobsDir()), os.RemoveAll(m.node.data))
}

func (m *measurement) blobsDir() string { return filepath.Join(m.node.data, "blobs") }

func (m *measurement) listShards() ([]string, error) {
	return filepath.Glob(filepath.Join(m.blobsDir(), "sha256", "*"))
}

func (m *measurement) restoreSeed(ctx context.Context) error {
	backup, err := os.Open(m.seed.backupFile())
	if err != nil {
		return err
	}
	defer backup.Close()
	if err := m.node.start(ctx); err != nil {
		return err
	}
	_, err = m.node.client().Restore(ctx, backup)
	m.memory = m.node.stop()
	return err
}

func (m *measurement) measureStart(ctx context.Context) error {
	if err := m.node.start(ctx); err != nil {
		return err
	}
	err := m.node.waitUntilQuiet(ctx, "it has counted all blobs", func() bool { return m.node.metric(ctx, "blobs") == m.seed.blobs })
	m.start = m.node.cpuTime()
	if held, want := m.node.metric(ctx, "held_bytes"), m.seed.blobs*blobSize; err == nil && held != want {
		return fmt.Errorf("the node holds %d bytes, not %d", held, want)
	}
	return err
}

// measureIdle starts a scrub first, because one runs about half of the time in a large mesh.
func (m *measurement) measureIdle(ctx context.Context) error {
	if err := m.node.client().Scrub(ctx); err != nil {
		return err
	}
	if err := m.node.waitUntilQuiet(ctx, "it scrubs", func() bool { return m.node.metric(ctx, "scrubbed_bytes_total") > 0 }); err != nil {
		return err
	}
	began := time.Now()
	before := m.node.cpuTime()
	err := m.node.waitUntil(ctx, "the idle time is over", idleWindow, func() bool { return true })
	m.idleShare = (m.node.cpuTime() - before).Seconds() / time.Since(began).Seconds()
	return err
}

// measureInTurns takes one sample of each measurement in every round, and stores the medians.
func measureInTurns(all []*measurement, sample func(*measurement) (time.Duration, error), store func(*measurement, time.Duration)) error {
	samples := make([][]time.Duration, len(all))
	for sum := time.Duration(0); len(samples[0]) < maxRounds && sum < maxRoundsCPU; {
		for i, m := range all {
			cpu, err := sample(m)
			if err != nil {
				return fmt.Errorf("%d images: %w", m.images, err)
			}
			samples[i] = append(samples[i], cpu)
			sum += cpu
		}
	}
	for i, m := range all {
		log.Printf("  CPU of each round with %d images: %v", m.images, samples[i])
		slices.Sort(samples[i])
		store(m, samples[i][(len(samples[i])-1)/2])
	}
	return nil
}

// measureNodeCPU returns the mean CPU time that the node needs for work, which is done count times.
func (m *measurement) measureNodeCPU(count int, work func() error) (time.Duration, error) {
	began := time.Now()
	before := m.node.cpuTime()
	for range count {
		if err := work(); err != nil {
			return 0, err
		}
	}
	return (m.node.cpuTime() - before - time.Duration(m.idleShare*float64(time.Since(began)))) / time.Duration(count), nil
}

// measureDryRuns repeats the work of a smaller mesh until it equals that of the largest, so that every
// sample is equally precise.
func measureDryRuns(ctx context.Context, all []*measurement) error {
	largest := all[len(all)-1].images
	return measureInTurns(all, func(m *measurement) (time.Duration, error) {
		return m.measureNodeCPU(largest/m.images, func() error { return m.runDryRun(ctx) })
	}, func(m *measurement, cpu time.Duration) { m.dryRun = cpu })
}

func (m *measurement) runDryRun(ctx context.Context) error {
	g, err := m.node.client().Garbage(ctx, client.NoLimit)
	if err == nil && (len(g.Entries) > 0 || len(g.Silent) > 0 || g.LaterBytes != m.seed.leftoverBytes) {
		err = fmt.Errorf("got %d entries, %d bytes for later and silent nodes %v; want only %d bytes for later", len(g.Entries), g.LaterBytes, g.Silent, m.seed.leftoverBytes)
	}
	return err
}

func measurePasses(ctx context.Context, all []*measurement) error {
	err := measureInTurns(all, func(m *measurement) (time.Duration, error) {
		return m.measureNodeCPU(1, func() error { return m.runPass(ctx) })
	}, func(m *measurement, cpu time.Duration) { m.pass = cpu })
	if err != nil {
		return err
	}
	return measureInTurns(all, func(m *measurement) (time.Duration, error) {
		shards, err := m.listShards()
		for _, shard := range shards {
			err = errors.Join(err, os.Chtimes(shard, time.Time{}, time.Now()))
		}
		cpu, passErr := m.measureNodeCPU(1, func() error { return m.runPass(ctx) })
		return cpu, errors.Join(err, passErr)
	}, func(m *measurement, cpu time.Duration) { m.changedPass = cpu })
}

// runPass triggers the task that otherwise runs every passInterval, and waits for its end.
func (m *measurement) runPass(ctx context.Context) error {
	before := m.node.metric(ctx, "passes_total")
	if err := m.node.client().CollectGarbage(ctx); err != nil {
		return err
	}
	hasBegun := false
	return m.node.waitUntilQuiet(ctx, "a pass is over", func() bool {
		wasQuietSinceBegin := hasBegun // the pass may have begun just after the last look at the CPU
		hasBegun = hasBegun || m.node.metric(ctx, "passes_total") > before
		return wasQuietSinceBegin
	})
}

// measureFill lets a second node join, which owns every blob, until it has made so many copies.
func (m *measurement) measureFill(ctx context.Context, copies int) (err error) {
	second, err := newProcess(m.binary, m.dir, "second")
	if err != nil {
		return err
	}
	defer func() {
		m.newNodeMemory = second.stop()
		err = errors.Join(err, os.RemoveAll(second.data))
	}()
	if err := second.start(ctx, "--join", m.node.gossip, "--secret-file", m.node.secretFile); err != nil {
		return err
	}
	served := time.Now()
	before := second.cpuTime()
	hasCopied := func(n int) func() bool {
		return func() bool { m.copies = second.metric(ctx, "repaired_total"); return m.copies >= n }
	}
	if err := second.waitUntil(ctx, "it copies", 200*time.Millisecond, hasCopied(1)); err != nil {
		return err
	}
	m.firstCopyDelay = time.Since(served)
	passes := second.metric(ctx, "passes_total")
	err = second.waitUntil(ctx, "it has its copies", time.Second, hasCopied(copies))
	m.fillTime, m.fillCPU = time.Since(served)-m.firstCopyDelay, second.cpuTime()-before
	m.extraPasses = second.metric(ctx, "passes_total") - passes
	return err
}
