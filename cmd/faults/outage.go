package main

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"sync"
	"time"

	"github.com/flotilla-registry/flotilla/cmd/faults/rig"
	"github.com/flotilla-registry/flotilla/mesh/upstream/registrytest"
)

const (
	// daysPerOutage is how many simulated days each kind of outage lasts. All kinds add up to 30.
	daysPerOutage = 5
	// outagePullTimeout bounds one pull. A pull is not retried, because containerd does not retry a 503.
	outagePullTimeout = 30 * time.Second
)

// upstreamOutage is one way in which an upstream fails.
type upstreamOutage struct {
	name      string
	fault     registrytest.Fault
	isRefusal bool // the registry itself refuses the account, which may withdraw private images
}

// upstreamOutages lists the outages. The refusals come last, because a withdrawal outlasts them.
func upstreamOutages(hold <-chan struct{}) []upstreamOutage {
	return []upstreamOutage{
		{name: "answers with a firewall's page", fault: registrytest.Fault{Status: http.StatusForbidden, WebPage: true}},
		{name: "is stopped", fault: registrytest.Fault{Down: true}},
		{name: "hangs", fault: registrytest.Fault{Hold: hold}},
		{name: "answers 429", fault: registrytest.Fault{Status: http.StatusTooManyRequests, RetryAfter: time.Hour}},
		{name: "answers 401", fault: registrytest.Fault{Status: http.StatusUnauthorized}, isRefusal: true},
		{name: "answers 403", fault: registrytest.Fault{Status: http.StatusForbidden}, isRefusal: true},
	}
}

// surviveOutages checks that the mesh serves whatever it reported complete, and whatever a client
// pulled, through a month without the upstream: each day, after each power cut, and at last from
// read-only and full disks.
func surviveOutages(ctx context.Context, w *world, _ options) (err error) {
	upstream, promises, err := w.makePromises(ctx)
	if err != nil {
		return err
	}
	hold := make(chan struct{})
	defer func() {
		close(hold)
		err = errors.Join(err, upstream.close())
	}()
	for _, o := range upstreamOutages(hold) {
		upstream.Break(o.fault)
		if o.isRefusal {
			promises = slices.DeleteFunc(promises, func(p promise) bool { return p.isPrivate })
		}
		begun := time.Now()
		if err := w.endureOutage(ctx, "the upstream "+o.name, promises); err != nil {
			return err
		}
		w.say("%d days in which the upstream %s took %.1f s", daysPerOutage, o.name, time.Since(begun).Seconds())
	}
	upstream.Break(registrytest.Fault{Down: true})
	if err := w.bootReadOnly(ctx, promises); err != nil {
		return err
	}
	return w.bootFull(ctx, promises)
}

// endureOutage lets daysPerOutage days pass and then cuts the power, and checks the promises at each
// step.
func (w *world) endureOutage(ctx context.Context, situation string, promises []promise) error {
	w.checkPromises(ctx, situation, promises)
	for range daysPerOutage {
		if err := w.passDay(ctx); err != nil {
			return err
		}
		w.checkPromises(ctx, situation, promises)
	}
	if err := rig.CutPower(ctx, w.mesh...); err != nil {
		return err
	}
	if err := w.boot(ctx); err != nil {
		return err
	}
	w.checkPromises(ctx, situation+", after a power cut", promises)
	return ctx.Err()
}

// passDay advances all clocks by a day, which also ends every node's timers, and asks for a
// collection of garbage.
func (w *world) passDay(ctx context.Context) error {
	const day = 24 * time.Hour
	if err := w.leap(w.ahead + day); err != nil {
		return err
	}
	for _, n := range w.mesh {
		if err := n.Age(day); err != nil {
			return err
		}
	}
	if _, err := w.recover(ctx); err != nil {
		return err
	}
	return await(ctx, 20*time.Second, "a collection of garbage starts", func() bool {
		_, err := w.operate(ctx, w.mesh[0], http.MethodPost, "/flotilla/v1/gc", http.StatusAccepted)
		return err == nil
	})
}

// boot starts all nodes, and returns when they are ready for pulls. Each starts with the machine's
// time, which is behind the simulated days, and is then set right as by NTP.
func (w *world) boot(ctx context.Context) error {
	for _, n := range w.mesh {
		if err := n.Start(); err != nil {
			return err
		}
	}
	for _, n := range w.mesh {
		err := await(ctx, time.Minute, n.Name+" is ready after a boot", func() bool {
			a, err := w.client.do(ctx, http.MethodGet, n.URL()+"/readyz", "", nil)
			return want(a, err, http.StatusOK) == nil || !n.Runs()
		})
		if err != nil || !n.Runs() {
			return errors.Join(err, fmt.Errorf("%s does not serve after a boot: %s", n.Name, n.LastWords()))
		}
	}
	return w.leap(w.ahead)
}

// bootReadOnly checks the promises after a boot with read-only disks, and boots again with writable
// ones.
func (w *world) bootReadOnly(ctx context.Context, promises []promise) error {
	for _, isReadOnly := range []bool{true, false} {
		for _, n := range w.mesh {
			if err := n.SetReadOnly(ctx, isReadOnly); err != nil {
				return err
			}
		}
		if err := w.boot(ctx); err != nil {
			return err
		}
		w.checkPromises(ctx, fmt.Sprintf("the upstream is stopped, after a boot (read-only disks: %t)", isReadOnly), promises)
	}
	return nil
}

// bootFull checks the promises that were not evicted after a boot with full disks, and boots again
// with room.
func (w *world) bootFull(ctx context.Context, promises []promise) error {
	for _, n := range w.mesh {
		n.Kill()
		if err := n.Fill(0); err != nil {
			return err
		}
	}
	if err := w.boot(ctx); err != nil {
		return err
	}
	w.forEachPromise(ctx, promises, func(n *rig.Node, p promise, err error) {
		if err != nil && !p.isEvicted(w.mesh) {
			w.failPromise(n, p, "the upstream is stopped, after a boot with full disks", err)
		}
	})
	for _, n := range w.mesh {
		n.Kill()
		if err := n.Empty(); err != nil {
			return err
		}
	}
	return w.boot(ctx)
}

// checkPromises pulls every promised image once at every node.
func (w *world) checkPromises(ctx context.Context, situation string, promises []promise) {
	w.forEachPromise(ctx, promises, func(n *rig.Node, p promise, err error) {
		if err != nil {
			w.failPromise(n, p, situation, err)
		}
	})
}

// forEachPromise pulls all promised images at all nodes at once, and passes each result to check.
func (w *world) forEachPromise(ctx context.Context, promises []promise, check func(*rig.Node, promise, error)) {
	var pulling sync.WaitGroup
	for _, n := range w.mesh {
		for _, p := range promises {
			pulling.Go(func() {
				limited, cancel := context.WithTimeout(ctx, outagePullTimeout)
				defer cancel()
				err := w.fetch(limited, n, p.image, p.reference)
				if ctx.Err() == nil {
					w.report.add(func(r *report) { r.outagePulls++ })
					check(n, p, err)
				}
			})
		}
	}
	pulling.Wait()
}

func (w *world) failPromise(n *rig.Node, p promise, situation string, err error) {
	w.fail("outage", "%s, day %d, %s: %s:%.19s, which %s: %v", n.Name, w.ahead/(24*time.Hour), situation, p.repo, p.reference, p.reason, err)
}
