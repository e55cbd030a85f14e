//go:build linux && amd64

package promises

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"github.com/flotilla-registry/flotilla/api/admin"
)

// lostList is the output of "flotilla recover --rejoin --json".
type lostList struct {
	Changes []struct {
		Kind, Subject string
		Commands      []string
	}
	MayLoseMore bool
	List        string
	Restore     []string
}

// reuniteSides starts zone a again. If it has acknowledged no change, its nodes must rejoin without a warning. Otherwise each
// must name exactly those changes, and the step runs the printed commands. All nodes must then have the changes of both sides.
func (w *world) reuniteSides(ctx context.Context, _ step) error {
	if w.sides.side != newSide {
		return fmt.Errorf("%w: there was no failover", errNoClaim)
	}
	w.sides.side = ""
	w.sides.prepared = nil

	survivors := w.upOutside("a")
	returning := w.machinesAt("a")
	for _, m := range returning {
		if err := w.startReturning(ctx, m, false); err != nil {
			return err
		}
	}
	if err := poll(ctx, settleTimeout, func() error { return checkRejoinedOrExited(ctx, survivors[0], returning) }); err != nil {
		return &violation{claimReturned, err}
	}

	lost := slices.DeleteFunc(slices.Clone(w.sides.made), func(c sideChange) bool { return c.side != oldSide })
	var err error
	if len(lost) == 0 {
		err = w.checkNoAlarm(ctx)
	} else {
		err = w.repeatLostChanges(ctx, lost, survivors)
	}
	if errors.Is(err, errStuck) {
		return err
	}
	if err != nil {
		return &violation{claimReturned, err}
	}
	return w.checkChangesOfBothSides(ctx, lost)
}

func (w *world) checkNoAlarm(ctx context.Context) error {
	for _, m := range w.centre {
		if err := m.checkRunning(); err != nil {
			return fmt.Errorf("no change is lost, but %w", err)
		}
	}
	if err := w.settle(ctx); err != nil {
		return err
	}

	for _, m := range w.centre {
		status, err := m.admin.Status(ctx)
		if err != nil {
			return fmt.Errorf("%w: %v", errStuck, err)
		}
		if i := slices.IndexFunc(status.Warnings, func(w admin.Warning) bool { return w.Code == "recovery-loss" }); i >= 0 {
			return fmt.Errorf("no change is lost, but %s warns: %v", m.Name, status.Warnings[i])
		}
	}
	return nil
}

func (w *world) repeatLostChanges(ctx context.Context, lost []sideChange, survivors []*machine) error {
	if err := w.retry(ctx, func() error { return checkLossWarning(ctx, survivors) }); err != nil {
		return err
	}

	var list lostList
	for _, m := range w.machinesAt("a") {
		if !m.hasExited() {
			return fmt.Errorf("%s has rejoined, and has dropped %s", m.Name, lost[0].subject)
		}
		m.stop(syscall.SIGKILL)

		for _, flags := range []string{"", "--accept-loss --yes"} {
			output, _ := w.prepareCommand(ctx, m, nil, "recover --rejoin --json --data "+m.Data+" "+flags).Output()
			list = lostList{}
			if err := errors.Join(json.Unmarshal(output, &list), list.checkNames(lost)); err != nil {
				return fmt.Errorf("recover --rejoin %s on %s: %w: %s", flags, m.Name, err, output)
			}
		}
		if err := checkRevocationsNamed(lost, list.List, m.logFile(), filepath.Join(survivors[0].Data, "raft", "loss.json")); err != nil {
			return err
		}
	}
	if err := w.healCentre(ctx); err != nil {
		return err
	}

	for _, command := range list.listCommands() {
		if output, err := w.runInShell(ctx, survivors[0], command); err != nil {
			return fmt.Errorf("%s: %w: %s", command, err, output)
		}
	}
	return nil
}

// checkNames returns an error unless l has the lost changes and no other, with the revocations first.
func (l lostList) checkNames(lost []sideChange) error {
	if len(l.Changes) != len(lost) || l.MayLoseMore {
		return fmt.Errorf("the list has %d changes, want exactly %d", len(l.Changes), len(lost))
	}

	revocations := slices.DeleteFunc(slices.Clone(lost), func(c sideChange) bool { return !c.isRevocation })
	for _, c := range lost {
		at := -1
		for i, listed := range l.Changes {
			if strings.Contains(listed.Subject, c.subject) {
				at = i
			}
		}
		if at < 0 || c.isRevocation != (at < len(revocations)) {
			return fmt.Errorf("%q is at position %d, want it listed, with the %d revocations first", c.subject, at, len(revocations))
		}
	}
	return nil
}

// listCommands returns the printed commands, and lets them move tags.
func (l lostList) listCommands() (commands []string) {
	for _, c := range l.Changes {
		for _, command := range c.Commands {
			if c.Kind != "image" {
				commands = append(commands, command)
			}
		}
	}
	for _, command := range l.Restore {
		commands = append(commands, command+" --overwrite-tags")
	}
	return commands
}

func checkRevocationsNamed(lost []sideChange, files ...string) error {
	for _, file := range files {
		text, err := os.ReadFile(file)
		if err != nil {
			return err
		}
		for _, c := range lost {
			if c.isRevocation && !strings.Contains(string(text), c.subject) {
				return fmt.Errorf("%s does not name %q", file, c.subject)
			}
		}
	}
	return nil
}

// runInShell runs a command as an operator would paste it.
func (w *world) runInShell(ctx context.Context, m *machine, command string) (output []byte, _ error) {
	variables, stop := w.actAsOperator(m)
	defer stop()

	cmd := exec.CommandContext(ctx, "/bin/sh", "-c", `flotilla() { "$0" "$@"; }; `+command, w.program)
	cmd.Env = w.prepareCommand(ctx, m, variables, "").Env
	return cmd.CombinedOutput()
}

// checkChangesOfBothSides excuses a tag of zone b that the restore has overwritten.
func (w *world) checkChangesOfBothSides(ctx context.Context, lost []sideChange) error {
	for _, c := range w.sides.made {
		isOverwritten := c.side == newSide && slices.ContainsFunc(lost, func(l sideChange) bool { return l.subject == c.subject })
		if c.check == nil || isOverwritten {
			continue
		}
		for _, m := range w.centre {
			if err := w.retry(ctx, func() error { return c.check(ctx, m) }); err != nil {
				return &violation{claimReturned, fmt.Errorf("%s lacks the change of %q by the %s side: %w", m.Name, c.subject, c.side, err)}
			}
		}
	}
	return w.pullConfirmedAt(ctx, claimReturned, w.centre)
}
