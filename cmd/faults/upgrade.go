package main

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/flotilla-registry/flotilla/cmd/faults/rig"
)

// rollingRestart stops and starts each node in turn.
func rollingRestart(ctx context.Context, w *world, _ event) error {
	return w.roll(ctx, func(*rig.Node) error { return nil })
}

// roll stops each node in turn, does something to it, and starts it again.
// Whoever pulls from the others is served all the while.
func (w *world) roll(ctx context.Context, do func(n *rig.Node) error) error {
	for _, n := range w.mesh {
		stop := w.keepPulling(ctx, n)
		err := w.restart(ctx, n, do)
		stop()
		if err != nil {
			return err
		}
	}
	return ctx.Err()
}

func (w *world) restart(ctx context.Context, n *rig.Node, do func(n *rig.Node) error) error {
	if err := n.Stop(ctx); err != nil {
		w.fail("stays up", "%v", err)
	}
	if err := do(n); err != nil {
		return err
	}
	if err := n.Start(); err != nil {
		return err
	}
	if err := await(ctx, time.Minute, n.Name+" is back", func() bool { return w.client.writable(ctx, n) }); err != nil {
		w.fail("progress", "rolling restart: %v", err)
	}
	return nil
}

// keepPulling pulls what was pushed last from all nodes but one, until stop.
func (w *world) keepPulling(ctx context.Context, restarts *rig.Node) (stop func()) {
	kept, _ := w.images.all()
	kept = kept[max(0, len(kept)-10):]
	var over atomic.Bool
	var pulling sync.WaitGroup
	pulling.Go(func() {
		for !over.Load() && ctx.Err() == nil {
			each(w.except(restarts), kept, func(n *rig.Node, i *image) {
				err := w.pull(ctx, n, i)
				if ctx.Err() != nil || !w.images.stays(i) {
					return
				}
				w.report.add(func(r *report) { r.rolling++ })
				if err != nil {
					w.fail("rolling", "%s, while %s restarts: %s@%s: %v", n.Name, restarts.Name, i.repo, i.digest, err)
				}
			})
			time.Sleep(50 * time.Millisecond) // clients want to work too
		}
	})
	return func() {
		over.Store(true)
		pulling.Wait()
	}
}

// upgrade: nodes of the previous minor version are upgraded one by one, and all replicas stay equal.
func upgrade(ctx context.Context, w *world, o options) error {
	for k := range 12 {
		repo, tag := w.key(k % tags)
		if err := w.push(ctx, w.mesh[k%len(w.mesh)], w.image(k, repo, 2000, 20_000), tag); err != nil {
			return err
		}
	}
	working, rest := context.WithCancel(ctx)
	defer rest()
	w.work(working)
	upgraded := 0
	err := w.roll(ctx, func(n *rig.Node) error {
		if upgraded > 0 {
			w.sameState(ctx, w.except(n))
		}
		upgraded++
		n.Use(o.binary)
		return nil
	})
	if err != nil {
		return err
	}
	w.say("  %d nodes upgraded", upgraded)
	return ctx.Err()
}
