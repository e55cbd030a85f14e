package main

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/flotilla-registry/flotilla/cmd/faults/rig"
)

// pullInterval is the time between the starts of two pulls of a pullLoop at one node.
const pullInterval = 500 * time.Millisecond

// pullCounts sums up pulls.
type pullCounts struct {
	all      int
	uncached int // the node lacked a blob of the image when the pull began
	failed   int
	slowest  time.Duration
}

func (c *pullCounts) add(other pullCounts) {
	c.all += other.all
	c.uncached += other.uncached
	c.failed += other.failed
	c.slowest = max(c.slowest, other.slowest)
}

// pullLoop starts pulls at a steady rate, also while earlier ones wait. Each failed pull fails the run.
type pullLoop struct {
	w      *world
	what   string // begins the report of a failure
	client *client

	stopStarting context.CancelFunc // the pulls under way go on
	pulling      sync.WaitGroup

	mu     sync.Mutex
	counts pullCounts
}

// startPullLoop pulls the images by their tags at each of the nodes, until stop. At each node, it
// prefers the images of which that node lacks a blob.
func (w *world) startPullLoop(ctx context.Context, what string, nodes []*rig.Node, images []*image) *pullLoop {
	starting, stopStarting := context.WithCancel(ctx)
	loop := &pullLoop{w: w, what: what, client: newClientWithoutRetries(), stopStarting: stopStarting}
	for _, n := range nodes {
		isUncached := func(i *image) bool { return checkStored([]*rig.Node{n}, i) != nil }
		queue := slices.Clone(images)
		loop.pulling.Go(func() {
			for wait(starting, pullInterval) == nil {
				k := slices.IndexFunc(queue, isUncached)
				next := max(k, 0)
				i := queue[next]
				queue = append(slices.Delete(queue, next, next+1), i)
				loop.pulling.Go(func() { loop.pull(ctx, n, i, k >= 0) })
			}
		})
	}
	return loop
}

func (loop *pullLoop) pull(ctx context.Context, n *rig.Node, i *image, isUncached bool) {
	limited, cancel := context.WithTimeout(ctx, pullTimeout)
	defer cancel()
	begun := time.Now()
	err := loop.w.fetchWith(limited, loop.client, n, i, latestTag)
	if ctx.Err() != nil {
		return
	}

	one := pullCounts{all: 1, slowest: time.Since(begun)}
	if isUncached {
		one.uncached = 1
	}
	if err != nil {
		one.failed = 1
		loop.w.fail("failover pull", "%s: a pull of %s at %s, begun at %s, failed after %.1f s: %v",
			loop.what, i.repo, n.Name, formatClock(begun), one.slowest.Seconds(), err)
	}

	loop.w.saw("pull", err)
	loop.mu.Lock()
	defer loop.mu.Unlock()
	loop.counts.add(one)
}

// stop starts no further pull, waits for those under way, and returns the counts.
func (loop *pullLoop) stop() pullCounts {
	loop.stopStarting()
	loop.pulling.Wait()
	return loop.counts
}
