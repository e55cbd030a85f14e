package main

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"time"

	"github.com/flotilla-registry/flotilla/cmd/faults/check"
	"github.com/flotilla-registry/flotilla/cmd/faults/rig"
)

// copies: members get their disks back from copies, which were taken one after
// the other while the mesh ran. With one such member nothing is lost. With a
// majority of them the mesh has the state of the later copy, to the last write, and
// the member that has more than that does not answer by it.
func copies(ctx context.Context, w *world, _ options) error {
	first := int(w.seed % 3)
	early := w.mesh[first]
	late := w.mesh[(first+1)%3]
	last := w.mesh[(first+2)%3]
	one := &worker{w: w, id: w.newClient()}

	repo, tag := w.key(0)
	before := w.image(0, repo, 2000, 20_000)
	deleted := newImage(repo, before.parts[:1])
	if err := errors.Join(w.push(ctx, early, before, tag), w.push(ctx, early, deleted, "deleted")); err != nil {
		return err
	}
	w.sameState(ctx, w.mesh)
	if err := early.Copy(ctx); err != nil {
		return err
	}
	// The bytes of this one are in both copies.
	between := newImage(repo, []part{before.parts[1], before.parts[0]})
	if err := w.push(ctx, last, between, "between"); err != nil {
		return err
	}
	w.sameState(ctx, w.mesh)
	if err := late.Copy(ctx); err != nil {
		return err
	}
	copied := w.images.now()
	var after []*image
	for k := range 4 {
		after = append(after, w.image(1+k, repo, 3000))
		if err := w.push(ctx, w.mesh[k%3], after[k], fmt.Sprint("after", k)); err != nil {
			return err
		}
	}
	if err := one.put(ctx, last, after[0], tag); err != nil { // it named the first one
		return err
	}
	if err := one.delete(ctx, last, w.images.takeThis(deleted)); err != nil {
		return err
	}

	if err := errors.Join(early.PutBack(ctx), early.Start()); err != nil {
		return err
	}
	if _, err := w.recover(ctx); err != nil {
		return err
	}
	w.sameState(ctx, w.mesh)
	w.pullAll(ctx)

	call := w.history.Now()
	last.Kill()
	if err := errors.Join(early.PutBack(ctx), late.PutBack(ctx), early.Start(), late.Start()); err != nil {
		return err
	}
	w.images.goBack(copied)
	w.history.Add(check.Op{Key: repo + ":" + tag, Kind: check.Put, Digest: before.digest.String(), Where: "the copy", Client: w.newClient(), Call: call, Return: w.history.Now()})
	truth := w.image(5, repo, 3000)
	if err := w.push(ctx, late, truth, "truth"); err != nil {
		return err
	}
	return w.yields(ctx, last, truth, after)
}

const (
	yieldLimit = 40 * time.Second
	yieldEnds  = 2 // a member may end once for its history, and again at its next start
)

// yields starts a member whose history is not the mesh's any more. It may take
// the mesh's, or end and say why; then it is replaced, as an operator would do.
// While it is ready, it answers by the mesh's history and by no other.
func (w *world) yields(ctx context.Context, n *rig.Node, truth *image, undone []*image) error {
	w.report.add(func(r *report) { r.histories++ })
	ends := 0
	err := await(ctx, yieldLimit, n.Name+" has the mesh's history, or has ended", func() bool {
		if !n.Runs() {
			ends++
			if ends > yieldEnds {
				return true
			}
			if n.Start() != nil {
				return false
			}
			n.MayEnd()
		}
		if wrong := w.ownHistory(ctx, n, truth, undone); wrong != nil {
			w.fail("history", "%s calls itself ready, %v", n.Name, wrong)
			return true
		}
		return w.client.writable(ctx, n) && w.equalNow(ctx, n, w.except(n)[0])
	})
	if err != nil && ctx.Err() == nil {
		w.fail("history", "%v", err)
	}
	if ends <= yieldEnds {
		w.say("  %s runs after %d ends", n.Name, ends-1)
		return ctx.Err()
	}
	w.say("  %s does not start any more, and is replaced: %s", n.Name, n.LastWords())
	return w.replace(ctx, n)
}

// ownHistory returns what a node that is ready says against the mesh's history.
func (w *world) ownHistory(ctx context.Context, n *rig.Node, truth *image, undone []*image) error {
	ready := func() bool {
		a, err := w.client.do(ctx, http.MethodGet, n.URL()+"/readyz", "", nil)
		return want(a, err, http.StatusOK) == nil
	}
	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	if !ready() {
		return nil
	}
	var wrong error
	if _, _, err := w.client.manifest(ctx, n, truth.repo, truth.digest.String()); errors.Is(err, errMissing) {
		wrong = fmt.Errorf("and has nothing of %s@%s, whose push was acknowledged", truth.repo, truth.digest)
	}
	for _, i := range undone {
		if _, a, err := w.client.manifest(ctx, n, i.repo, i.digest.String()); err == nil && !a.stale() {
			wrong = errors.Join(wrong, fmt.Errorf("and serves %s@%s, which the mesh does not have", i.repo, i.digest))
		}
	}
	if wrong == nil || !ready() {
		return nil
	}
	return wrong
}

// equalNow reports whether two nodes are equally far and equal.
func (w *world) equalNow(ctx context.Context, a, b *rig.Node) bool {
	x, err := w.stateHash(ctx, a)
	if err != nil {
		return false
	}
	y, err := w.stateHash(ctx, b)
	return err == nil && x == y
}

// replace has a node that does not start any more join anew with an empty disk.
func (w *world) replace(ctx context.Context, n *rig.Node) error {
	if err := n.Wipe(ctx); err != nil {
		return err
	}
	if err := w.admin(ctx, w.except(n)[0], "remove", "--yes", n.Name); err != nil {
		return err
	}
	return n.Start()
}

// takeThis is take for one image.
func (l *ledger) takeThis(i *image) *image {
	l.mu.Lock()
	k := slices.Index(l.kept, i)
	l.mu.Unlock()
	return l.take(uint64(k))
}
