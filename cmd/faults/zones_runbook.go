package main

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/flotilla-registry/flotilla/cmd/faults/rig"
)

// logEnd is the last entry of a stopped node's Raft log, as "flotilla recover --json" prints it.
type logEnd struct {
	Term  uint64 `json:"term"`
	Index uint64 `json:"index"`
}

// failOver does what the manual asks of a person after the loss of a zone.
func (w *world) failOver(ctx context.Context, manualStep string, survivors []*rig.Node) error {
	switch manualStep {
	case stepSurviveNode:
		return w.changeSetting(ctx, survivors[0], "survive", "node")
	case stepRecover:
		return w.recoverQuorum(ctx, survivors)
	}
	return nil
}

// recoverQuorum follows the manual's steps after the loss of most voters: stop the survivors,
// compare their logs, run "flotilla recover --yes" with the newest log first, and start them.
func (w *world) recoverQuorum(ctx context.Context, survivors []*rig.Node) error {
	errs := make([]error, len(survivors))
	var stopping sync.WaitGroup
	for k, n := range survivors {
		stopping.Go(func() { errs[k] = n.Stop(ctx) })
	}
	stopping.Wait()
	if err := errors.Join(errs...); err != nil {
		return err
	}
	ends := map[*rig.Node]logEnd{}
	for _, n := range survivors {
		out, runErr := w.runRecover(ctx, n, survivors, "--json") // without --yes, the exit code is not 0
		var end logEnd
		if err := json.Unmarshal(out, &end); err != nil {
			return errors.Join(err, runErr)
		}
		ends[n] = end
	}
	newestFirst := slices.SortedStableFunc(slices.Values(survivors), func(a, b *rig.Node) int {
		return cmp.Or(cmp.Compare(ends[b].Term, ends[a].Term), cmp.Compare(ends[b].Index, ends[a].Index))
	})
	for _, n := range newestFirst {
		if _, err := w.runRecover(ctx, n, newestFirst, "--yes"); err != nil {
			return err
		}
	}
	for _, n := range newestFirst {
		if err := n.Start(); err != nil {
			return err
		}
	}
	return nil
}

// runRecover runs "flotilla recover" on a node's data directory, and returns its standard output.
func (w *world) runRecover(ctx context.Context, n *rig.Node, voters []*rig.Node, flag string) ([]byte, error) {
	cmd := exec.CommandContext(ctx, w.rig.Binary(), "recover", "--data", n.DataDir(), "--voters", joinNames(voters), flag)
	var stderr strings.Builder
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		err = fmt.Errorf("flotilla recover %s on %s: %w: %s", flag, n.Name, err, stderr.String())
	}
	return out, err
}

func joinNames(nodes []*rig.Node) string {
	var names []string
	for _, n := range nodes {
		names = append(names, n.Name)
	}
	return strings.Join(names, ",")
}

// failBack brings back a lost zone, and undoes the manual step that its loss needed.
func (w *world) failBack(ctx context.Context, manualStep string, returning []*rig.Node) error {
	if manualStep == stepRecover { // the nodes join as new members
		for _, n := range returning {
			if err := n.WipeMetadata(); err != nil {
				return err
			}
		}
	}
	if _, err := w.recover(ctx); err != nil {
		return err
	}
	switch manualStep {
	case stepSurviveNode:
		return w.changeSetting(ctx, w.mesh[0], "survive", "zone")
	case stepRecover:
		return w.switchOver(ctx, returning[0].Zone)
	}
	return nil
}

// switchOver makes a zone the main zone, which must lead when the command returns.
func (w *world) switchOver(ctx context.Context, zone string) error {
	begun := time.Now()
	if err := w.admin(ctx, w.mesh[0], "settings", "set", "main-zone", zone); err != nil {
		return err
	}
	leader, err := w.findLeader(ctx)
	if err != nil {
		return err
	}
	if leader.Zone != zone {
		w.fail("failback", "zone %s was made the main zone, but %s in zone %s leads", zone, leader.Name, leader.Zone)
	}
	w.say("failback to zone %s took %.1f s", zone, time.Since(begun).Seconds())
	return nil
}
