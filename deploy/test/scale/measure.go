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
	maxRounds, maxRoundsCPU = 5, 15 * time.Second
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

// measurement is one run of a build.
type measurement struct {
	result
	binary, dir string
	seed        *seed
	node        *process
}

// run borrows the seed's blobs, takes all figures, and deletes the nodes' data.
func (m *measurement) run(ctx context.Context, copies int) (err error) {
	if m.node, err = newProcess(m.binary, m.dir, "first"); err != nil {
		return err
	}
	blobsDir := filepath.Join(m.node.data, "blobs")
	if err := os.Rename(m.seed.blobsDir(), blobsDir); err != nil {
		return err
	}
	defer func() {
		m.memory = max(m.memory, m.node.stop())
		err = errors.Join(err, os.Rename(blobsDir, m.seed.blobsDir()), os.RemoveAll(m.node.data))
	}()
	for _, step := range []struct {
		name string
		run  func(context.Context) error
	}{
		{"restore", m.restoreSeed},
		{"start", m.measureStart},
		{"idle", m.measureIdle},
		{"gc --dry-run", m.measureDryRun},
		{"passes", m.measurePasses},
		{"new node", func(ctx context.Context) error { return m.measureFill(ctx, copies) }},
	} {
		log.Printf("%s, %d images: %s", filepath.Base(m.dir), m.images, step.name)
		if err := step.run(ctx); err != nil {
			return fmt.Errorf("%s: %w", step.name, err)
		}
	}
	return nil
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
	began, before := time.Now(), m.node.cpuTime()
	err := m.node.waitUntil(ctx, "the idle time is over", idleWindow, func() bool { return true })
	m.idleShare = (m.node.cpuTime() - before).Seconds() / time.Since(began).Seconds()
	return err
}

// medianCPU returns the median CPU time that the node needs for work.
func (m *measurement) medianCPU(work func() error) (time.Duration, error) {
	var rounds []time.Duration
	for sum := time.Duration(0); len(rounds) < maxRounds && sum < maxRoundsCPU; sum += rounds[len(rounds)-1] {
		began, before := time.Now(), m.node.cpuTime()
		if err := work(); err != nil {
			return 0, err
		}
		rounds = append(rounds, m.node.cpuTime()-before-time.Duration(m.idleShare*float64(time.Since(began))))
	}
	slices.Sort(rounds)
	log.Printf("  CPU of each round: %v", rounds)
	return rounds[(len(rounds)-1)/2], nil
}

func (m *measurement) measureDryRun(ctx context.Context) (err error) {
	m.dryRun, err = m.medianCPU(func() error {
		g, err := m.node.client().Garbage(ctx, client.NoLimit)
		if err == nil && (len(g.Entries) > 0 || len(g.Silent) > 0 || g.LaterBytes != m.seed.leftoverBytes) {
			err = fmt.Errorf("got %d entries, %d bytes for later and silent nodes %v; want only %d bytes for later", len(g.Entries), g.LaterBytes, g.Silent, m.seed.leftoverBytes)
		}
		return err
	})
	return err
}

// measurePasses triggers the task that otherwise runs every passInterval.
func (m *measurement) measurePasses(ctx context.Context) (err error) {
	runPass := func() error {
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
	if m.pass, err = m.medianCPU(runPass); err != nil {
		return err
	}
	m.changedPass, err = m.medianCPU(func() error {
		shards, err := filepath.Glob(filepath.Join(m.node.data, "blobs", "sha256", "*"))
		for _, shard := range shards {
			err = errors.Join(err, os.Chtimes(shard, time.Time{}, time.Now()))
		}
		return errors.Join(err, runPass())
	})
	return err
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
	served, before := time.Now(), second.cpuTime()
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
