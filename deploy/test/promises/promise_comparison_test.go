//go:build linux && amd64

package promises

import (
	"context"
	"errors"
	"fmt"
	"slices"
)

// bucketOnlyActions are what the mesh without a bucket leaves out of a compared script.
var bucketOnlyActions = []string{"bucket", "save", "save-twice", "kill-save", "evicted", "copy-bucket", "move-bucket"}

// pullKey names a pull at the end of a compared script.
type pullKey struct {
	from        string // "the mesh" or "the backup"
	repo, image string
}

// pullResults has nil for each image that could be pulled.
type pullResults map[pullKey]error

func (s script) isCompared() bool {
	return slices.ContainsFunc(s, func(one step) bool { return one.action == "compare" })
}

// runComparison runs a script with its bucket, which must be healthy, and then in a new world without one.
func runComparison(ctx context.Context, steps script, options runOptions) outcome {
	with := runSteps(ctx, steps, options)
	if with.violation != nil || with.stuck != nil {
		return with
	}

	plainSteps := slices.DeleteFunc(slices.Clone(steps), func(s step) bool { return slices.Contains(bucketOnlyActions, s.action) })
	without := runSteps(ctx, plainSteps, options)
	with.trace += "# without a bucket:\n" + without.trace
	with.violation = without.violation
	with.stuck = without.stuck
	if without.violation != nil || without.stuck != nil {
		return with
	}

	if err := comparePulls(with.pulls, without.pulls); err != nil {
		with.violation = &violation{claimSameImages, err}
	}
	with.tally.add(string(claimSameImages), len(with.pulls), 1)
	return with
}

// comparePulls allows one difference: the bucket may still have a mirrored layer that a cache has dropped while its
// upstream was online.
func comparePulls(with, without pullResults) error {
	var differences []error
	for key, err := range without {
		if other := with.findResult(key); err == nil && other != nil {
			differences = append(differences, fmt.Errorf("%s serves %s only without a bucket: %w", key.from, key.image, other))
		}
	}
	for key, err := range with {
		if other := without.findResult(key); err == nil && other != nil && key.repo != mirroredRepo {
			differences = append(differences, fmt.Errorf("%s serves %s only with a bucket: %w", key.from, key.image, other))
		}
	}
	return errors.Join(differences...)
}

func (r pullResults) findResult(key pullKey) error {
	if err, isListed := r[key]; isListed {
		return err
	}
	return errors.New("it is not listed")
}

// recordPulls ends a compared script. It evicts all that may go, and notes which images the centre serves without its
// upstream. It then does the same for a new mesh that has nothing but the centre's backup.
func (w *world) recordPulls(ctx context.Context, s step) error {
	w.pulls = pullResults{}
	evict := func() error { return w.evictCaches(ctx, step{at: "centre"}) }
	goOffline := func() error { return w.setUpstream(ctx, step{how: "offline"}) }
	restart := func() error { return w.restart(ctx, step{at: "centre", how: "kill"}) } // a node keeps what was lately pushed to it
	if err := require(ctx, evict, goOffline, restart, evict); err != nil {
		return err
	}

	// The backup comes first, because pulls bring layers back to the disks.
	if err := w.retry(ctx, func() error { return w.backUp(ctx, s) }); err != nil {
		return &violation{claimSameImages, fmt.Errorf("backup: %w", err)}
	}
	if err := require(ctx, func() error { return w.pullInventory(ctx, "the mesh") }); err != nil {
		return err
	}

	w.bucket.isRetired.Store(true)
	if err := w.restoreBackup(ctx, s); err != nil {
		return err
	}
	return require(ctx, func() error { return w.pullInventory(ctx, "the backup") })
}

// pullInventory pulls every tag and manifest of the centre, and adds the results to w.pulls.
func (w *world) pullInventory(ctx context.Context, from string) error {
	v, err := w.readInventory(ctx)
	if err != nil {
		return err
	}
	var targets []target
	for n, d := range v.tags {
		targets = append(targets, target{name: n, digest: d})
	}
	for m := range v.manifests {
		targets = append(targets, target{name: name{repo: m.repo}, digest: m.digest})
	}

	for _, t := range targets {
		key := pullKey{from: from, repo: t.repo, image: fmt.Sprintf("%s (%.19s)", t, t.digest)}
		_ = w.retry(ctx, func() error { // the last result counts
			w.pulls[key] = w.nodeAt("centre").registry.pull(ctx, t)
			if isRefusal(w.pulls[key]) {
				return nil
			}
			return w.pulls[key]
		})
	}
	return nil
}
