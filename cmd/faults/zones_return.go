package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strings"
	"time"

	"github.com/flotilla-registry/flotilla/cmd/faults/rig"
)

// returnTimeout is how long a node that a failover left out may take to rejoin or to exit.
const returnTimeout = 90 * time.Second

// bringBack follows the manual's way back after "flotilla failover": it restores the link, and starts
// the lost nodes unchanged. It returns how many of them stayed out until "flotilla recover --rejoin".
// hasBlock says that the lost zone has blocked an image since the loss.
func (w *world) bringBack(ctx context.Context, what string, lost []*rig.Node, hasBlock bool) (stayedOut int, err error) {
	survivors := w.except(lost...)
	before, err := w.readStatus(ctx, survivors[0])
	if err != nil {
		return 0, err
	}
	logSizes := map[*rig.Node]int{}
	for _, n := range lost {
		w.noteEnds(n)
		logSizes[n] = len(readLog(n))
	}

	if err := w.rig.Mend(ctx); err != nil {
		return 0, err
	}
	for _, n := range lost {
		if err := w.startUnchanged(n); err != nil {
			return 0, err
		}
	}
	if err := w.awaitRejoinOrExit(ctx, survivors[0], lost); err != nil {
		return 0, err
	}

	exited := filterNodes(lost, func(n *rig.Node) bool { return !n.Runs() })
	var messages string
	for _, n := range exited {
		n.Ends() // this end is no failure
		message := readLog(n)[logSizes[n]:]
		if !strings.Contains(message, "--rejoin") {
			w.fail("way back", "%s: %s has exited without advising --rejoin: %s", what, n.Name, n.LastWords())
		}
		messages += message
	}
	if hasBlock && !strings.Contains(messages, "block") {
		w.fail("way back", "%s: only the lost zone had a block, but %d of its nodes exited, and none named it", what, len(exited))
	}
	if len(exited) == 0 {
		return 0, nil
	}

	if err := w.awaitLossWarning(ctx, survivors, before.listLossWarnings()); err != nil {
		w.fail("way back", "%s: %s exited with newer changes: %v", what, joinNames(exited), err)
	}
	for _, n := range exited {
		if err := w.rejoinWithLoss(ctx, n); err != nil {
			return 0, err
		}
	}
	if err := w.awaitRejoinOrExit(ctx, survivors[0], exited); err != nil {
		return 0, err
	}
	for _, n := range exited {
		if !n.Runs() {
			return 0, fmt.Errorf("%s has exited again after recover --rejoin: %s", n.Name, n.LastWords())
		}
	}
	return len(exited), nil
}

// readLog returns all that a node has logged. A node that never ran has logged nothing.
func readLog(n *rig.Node) string {
	text, _ := os.ReadFile(n.Log())
	return string(text)
}

// startUnchanged starts a node with the flags of its first start, unless it runs. The founder has no --join.
func (w *world) startUnchanged(n *rig.Node) error {
	switch {
	case n.Runs():
		return nil
	case n == w.mesh[0]:
		return n.StartAlone("--secret-file", w.rig.Secret())
	}
	return n.Start()
}

// awaitRejoinOrExit waits until each of the nodes has exited, or is a writable member of the survivor's mesh.
func (w *world) awaitRejoinOrExit(ctx context.Context, survivor *rig.Node, nodes []*rig.Node) error {
	return poll(ctx, returnTimeout, "each returning node rejoins or exits", func(ctx context.Context) error {
		s, err := w.readStatus(ctx, survivor)
		if err != nil {
			return err
		}
		for _, n := range filterNodes(nodes, (*rig.Node).Runs) {
			if !s.hasMemberUp(n.Name) || !w.client.writable(ctx, n) {
				return fmt.Errorf("%s runs, but is no writable member: %s", n.Name, n.LastWords())
			}
		}
		return nil
	})
}

// awaitLossWarning waits until each survivor warns of a loss that is not among the earlier warnings.
func (w *world) awaitLossWarning(ctx context.Context, survivors []*rig.Node, earlier []string) error {
	isNew := func(message string) bool { return !slices.Contains(earlier, message) }
	return poll(ctx, 30*time.Second, "each survivor warns with "+recoveryLoss, func(ctx context.Context) error {
		for _, n := range survivors {
			s, err := w.readStatus(ctx, n)
			if err != nil {
				return err
			}
			if !slices.ContainsFunc(s.listLossWarnings(), isNew) {
				return errors.New(n.Name + " has no new warning, and the health " + s.Health)
			}
		}
		return nil
	})
}

// rejoinWithLoss sets the metadata of a stopped node aside, and starts the node.
func (w *world) rejoinWithLoss(ctx context.Context, n *rig.Node) error {
	cmd := exec.CommandContext(ctx, w.rig.Binary(), "recover", "--rejoin", "--accept-loss", "--yes", "--data", n.DataDir())
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("flotilla recover --rejoin on %s: %w: %s", n.Name, err, out)
	}
	return w.startUnchanged(n)
}
