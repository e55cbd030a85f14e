package main

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"regexp"
	"time"

	"github.com/flotilla-registry/flotilla/cmd/faults/rig"
)

const (
	damageLimit = time.Minute      // until a node with a damaged database is whole, or has ended for the last time
	damageEnds  = 3                // it may end so many times on the way
	silence     = 15 * time.Second // a node that runs answers within this
)

// damagedState: a byte flips in the database of a member's names, while it runs
// and while it does not. The member gets its names anew from the leader, or it
// ends and says what is wrong. It does not hang, and it answers nothing wrong.
func damagedState(ctx context.Context, w *world, _ options) error {
	const images = 24
	for k := range images {
		repo, _ := w.key(k % tags)
		if err := w.push(ctx, w.mesh[k%len(w.mesh)], w.image(k, repo, 2000), fmt.Sprint("v", k)); err != nil {
			return err
		}
	}
	_, followers, _, err := w.roles(ctx)
	if err != nil {
		return err
	}
	for _, n := range followers { // what was written before a start is in files from then on
		if err := errors.Join(n.Stop(ctx), n.Start()); err != nil {
			return err
		}
	}
	if _, err := w.recover(ctx); err != nil {
		return err
	}
	for k, n := range followers {
		runs := k == 0
		if !runs {
			if err := n.Stop(ctx); err != nil {
				return err
			}
		}
		if err := w.damageState(n, runs); err != nil {
			return err
		}
		if !runs {
			if err := n.Start(); err != nil {
				return err
			}
		}
		if err := w.overcomes(ctx, n); err != nil {
			return err
		}
	}
	return ctx.Err()
}

// damageState flips a byte in the node's largest file of names: among those of
// the images, which are read when one is asked for, or among the first ones,
// which are read at the start.
func (w *world) damageState(n *rig.Node, images bool) error {
	tables, err := n.Tables()
	if err != nil || len(tables) == 0 {
		return fmt.Errorf("%s has no file of names: %w", n.Name, err)
	}
	at := int64(200)
	if images {
		at = tables[0].Size / 2
	}
	w.say("  byte %d of %d flips in the names of %s", at, tables[0].Size, n.Name)
	return rig.FlipByte(tables[0].File, at)
}

// reason is the message that a node must print when it exits because of damage.
var reason = regexp.MustCompile(`(?i)damaged|corrupt|checksum`)

// overcomes has a node read all its names, again and again, until it is whole or
// does not start any more; then it is replaced, as an operator would do.
func (w *world) overcomes(ctx context.Context, n *rig.Node) error {
	w.report.add(func(r *report) { r.damaged++ })
	ends := 0
	heard := time.Now()
	n.MayEnd()
	err := await(ctx, damageLimit, n.Name+" is whole, or has ended", func() bool {
		if !n.Runs() {
			if said := n.LastWords(); !reason.MatchString(said) {
				w.fail("damaged", "%s ended, and does not say of what: %s", n.Name, said)
			}
			ends++
			if ends > damageEnds || n.Start() != nil {
				return true
			}
			n.MayEnd()
			heard = time.Now()
		}
		if w.answers(ctx, n) {
			heard = time.Now()
		}
		if time.Since(heard) > silence {
			w.fail("damaged", "%s runs, and has answered nothing for %v", n.Name, silence)
			ends = damageEnds + 1
			return true
		}
		if !w.client.writable(ctx, n) {
			return false
		}
		kept, _ := w.images.all()
		whole := true
		for _, i := range kept {
			limited, cancel := context.WithTimeout(ctx, patience)
			whole = w.pull(limited, n, i) == nil && whole // which tells what is wrong
			cancel()
		}
		return whole && w.equalNow(ctx, n, w.except(n)[0])
	})
	if err != nil && ctx.Err() == nil {
		w.fail("damaged", "%v", err)
		ends = damageEnds + 1
	}
	if ends <= damageEnds {
		w.say("  %s is whole again, after %d ends", n.Name, ends)
		return ctx.Err()
	}
	w.say("  %s is replaced; it said last: %s", n.Name, n.LastWords())
	return w.replace(ctx, n)
}

// answers reports whether a node answers at all.
func (w *world) answers(ctx context.Context, n *rig.Node) bool {
	ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
	defer cancel()
	a, err := w.client.do(ctx, http.MethodGet, n.URL()+"/healthz", "", nil)
	return want(a, err, http.StatusOK) == nil
}
