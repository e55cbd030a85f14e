//go:build linux && amd64

package promises

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"syscall"
	"time"
)

// guestName is the node of zone a that joins the centre for a while. It has as much weight as all others together.
const guestName = "a3"

// joinGuest adds the node guestName, or the one that the step names. A name begins with its zone. With how=full, no blob
// fits on the node's disk.
func (w *world) joinGuest(ctx context.Context, s step) error {
	name := cmp.Or(s.at, guestName)
	if len(w.machinesAt(name)) > 0 {
		return errors.New("the node is a member already")
	}
	first := w.centre[0]
	m := w.newMachine(name, "centre", 8)
	m.Zone = name[:1]
	m.Weight = 3
	m.Htpasswd = first.Htpasswd
	m.Apply = first.Apply
	m.registry.account, m.registry.password = first.registry.account, first.registry.password
	if s.how == "full" {
		m.Capacity = "1MiB"
	}
	if err := m.resetDisk(); err != nil {
		return fmt.Errorf("%w: %v", errStuck, err)
	}
	m.Join = []string{w.nodeAt("centre").gossipAddr()}
	w.centre = append(slices.Clone(w.centre), m)
	slices.SortFunc(w.centre, func(a, b *machine) int { return cmp.Compare(a.Name, b.Name) }) // as the status lists them
	return w.healCentre(ctx)
}

// resetDisk empties the data directory. If the node has a capacity, a file in its quarantine takes all of that.
func (m *machine) resetDisk() error {
	if err := os.RemoveAll(m.Data); err != nil || m.Capacity == "" {
		return err
	}
	return cmp.Or(os.MkdirAll(m.Data+"/quarantine", 0o700), os.WriteFile(m.Data+"/quarantine/ballast", make([]byte, 1<<20), 0o600))
}

// shrinkCentre takes a node away permanently. It is lost with its disk and removed, or with how=drain it leaves.
func (w *world) shrinkCentre(ctx context.Context, s step) error {
	m := w.nodeAt(s.at)
	if s.how == "drain" {
		m.mayExit = true
		if err := require(ctx, func() error {
			answer := w.upOutside(s.at)[0].admin.Drain(ctx, m.Name)
			select {
			case <-m.exited:
				return nil
			case <-time.After(claimTimeout):
				return cmp.Or(answer, errors.New("the node has not left"))
			}
		}); err != nil {
			return err
		}
	}
	if err := w.killAndRemove(ctx, m); err != nil {
		return err
	}
	w.centre = slices.DeleteFunc(slices.Clone(w.centre), func(other *machine) bool { return other == m })
	return w.settle(ctx)
}

// shareDomain restarts the nodes of a place in one failure domain.
func (w *world) shareDomain(ctx context.Context, s step) error {
	for _, m := range w.machinesAt(s.at) {
		m.FailureDomain = "server-" + s.at
		m.stop(syscall.SIGKILL)
	}
	return w.healCentre(ctx)
}

// breakFiles makes a node unable to open those blobs of the confirmed tags that have another copy, and pulls the
// tags there. With how=corrupt the files get wrong bytes, which a scrub finds.
func (w *world) breakFiles(ctx context.Context, s step) (err error) {
	m := w.nodeAt(s.at)
	files := map[string]blob{}
	for _, c := range w.confirmed {
		for _, b := range c.image.listBlobs() {
			holders := w.listWholeCopies(b)
			if len(holders) > 1 && slices.Contains(holders, m) && len(c.sparse) == 0 && b.MediaType != foreignLayerType {
				files[m.findFile(b)] = b
			}
		}
	}
	for file, b := range files {
		if s.how == "corrupt" {
			err = errors.Join(err, corruptFiles(ctx, map[*machine]string{m: file}, make([]byte, b.Size)))
		} else {
			err = errors.Join(err, os.Remove(file), os.Symlink(file, file)) // not even root can open a loop
		}
	}
	return cmp.Or(w.pullTargets(ctx, claimHealed, m, w.listConfirmed()), err)
}

// mishaps are the variants of the action "mishap". Each leaves the centre with the nodes that it had.
var mishaps = map[string]script{
	"drain":      {{action: "join"}, {action: "shrink", at: guestName, how: "drain"}},
	"loss":       {{action: "join"}, {action: "shrink", at: guestName}},
	"full":       {{action: "join", how: "full"}, {action: "break-files", at: "a2", how: "corrupt"}, {action: "shrink", at: guestName}},
	"unreadable": {{action: "break-files", at: "b1"}},
	"corrupt":    {{action: "break-files", at: "a1", how: "corrupt"}},
}

// runMishap checks promise 6 before and after each step of a mishap, so that none can take a last copy.
func (w *world) runMishap(ctx context.Context, s step) error {
	run := map[string]func(context.Context, step) error{"join": w.joinGuest, "shrink": w.shrinkCentre, "break-files": w.breakFiles}
	if err := w.checkHealed(ctx, step{}); err != nil {
		return err
	}
	for _, part := range mishaps[s.how] {
		if err := run[part.action](ctx, part); err != nil {
			return err
		}
		if err := w.checkHealed(ctx, step{}); err != nil {
			return err
		}
	}
	return nil
}
