//go:build linux && amd64

package promises

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"syscall"

	"github.com/flotilla-registry/flotilla/node"
)

// visitorNumber selects the ports of a machine that runs only during one step.
const visitorNumber = 6

// startClone copies a node's disk to another machine, which must refuse to start. With how=recovered, it first
// recovers the copy.
func (w *world) startClone(ctx context.Context, s step) error {
	original := w.nodeAt(s.at)
	clone := w.newMachine("clone"+s.how, "centre", visitorNumber)
	clone.Name = original.Name
	clone.Zone = original.Zone
	original.stop(syscall.SIGKILL)
	err := errors.Join(os.RemoveAll(clone.Data), os.CopyFS(clone.Data, os.DirFS(original.Data)), w.healCentre(ctx))
	if err == nil && s.how == "recovered" {
		_, err = node.Recover(node.Recovery{Data: clone.Data, Voters: []string{clone.Name}, Yes: true})
	}
	if err != nil {
		return err
	}
	defer clone.stop(syscall.SIGKILL)
	if err := clone.start(w.ahead); err != nil {
		return err
	}
	return require(ctx, func() error {
		if end := clone.checkRunning(); end == nil || !strings.Contains(end.Error(), "is a copy") {
			return fmt.Errorf("the clone is not refused: %v", end)
		}
		return nil
	})
}

// startStray lets a node join between a snapshot of the centre's disks and the return to it, and then starts it again. The
// centre must have several voters. It must name the node, and accept a push beside it.
func (w *world) startStray(ctx context.Context, s step) error {
	stray := w.newMachine("stray", "centre", visitorNumber)
	stray.Zone = "c"
	stray.Weight = 0
	stray.Join = []string{w.centre[0].gossipAddr()}
	defer stray.stop(syscall.SIGKILL)
	if err := errors.Join(os.RemoveAll(stray.Data), w.copyCentreDisks(ctx, ".snapshot", ""), w.bringUp(ctx, stray)); err != nil {
		return err
	}
	stray.stop(syscall.SIGKILL)
	if err := errors.Join(w.copyCentreDisks(ctx, "", ".snapshot"), stray.start(w.ahead)); err != nil {
		return err
	}
	checkNamed := func() error {
		if err := w.checkCauseNamed(ctx, step{at: s.at, how: "stray-node"}); !errors.Is(err, errNoClaim) {
			return err
		}
		return nil
	}
	return require(ctx, checkNamed, func() error { return w.pushImage(ctx, s) })
}
