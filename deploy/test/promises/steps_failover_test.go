//go:build linux && amd64

package promises

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"os"
	"slices"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/flotilla-registry/flotilla/api/admin"
)

// failoverRepo gets the pushes which show that a node is writable.
const failoverRepo = "pos/failover"

// loseQuorum kills the step's zone, which must have the quorum, and waits until the others have no leader. how=cut cuts
// the zone off instead. With how=ahead, the zone first accepts the step's push while the others are down.
//
// Only the tags that were confirmed in two zones stay promised, unless the status finds nothing in this zone alone.
func (w *world) loseQuorum(ctx context.Context, s step) error {
	survivors := w.upOutside(s.at)
	status, err := w.nodeAt(s.at).admin.Status(ctx)
	if err != nil {
		return err
	}
	if status.VotesMoving || !slices.Contains(status.Votes.NeededZones, s.at) {
		return fmt.Errorf("the quorum does not depend on zone %s: %s", s.at, status.Votes.Summary)
	}
	if !readForecast(status, s.at).hasCopiesElsewhere {
		w.forgetTags(func(c confirmedTag) bool { return !c.isInTwoZones })
	}

	if s.how == "ahead" {
		// Zone b stops after zone c, for the reason in isolateZone.
		for _, m := range slices.Backward(survivors) {
			m.stop(syscall.SIGKILL)
		}
		push := func() error { return w.nodeAt(s.at).registry.push(ctx, s.repo, s.tag, buildImage(s.image)) }
		if err := require(ctx, push); err != nil {
			return err
		}
	}
	for _, m := range w.machinesAt(s.at) {
		m.setFrozen(true)
	}
	if s.how != "cut" {
		for _, m := range w.machinesAt(s.at) {
			m.stop(syscall.SIGKILL)
		}
	}
	w.endHold(true)
	return w.startWithoutLeader(ctx, survivors)
}

// startWithoutLeader brings the survivors up, and waits until they know that they have no leader.
func (w *world) startWithoutLeader(ctx context.Context, survivors []*machine) error {
	if err := w.bringUp(ctx, survivors...); err != nil {
		return err
	}

	return require(ctx, func() error {
		for _, m := range survivors {
			if status, err := m.admin.Status(ctx); err != nil || status.Leader != "" {
				return cmp.Or(err, fmt.Errorf("%s still has a leader", m.Name))
			}
		}
		return nil
	})
}

// failOver runs "flotilla failover" to the step's zone, while clients pull at every survivor. Unless the step
// wants a denial, the first attempt must succeed. Each survivor must then accept a push at once and serve all confirmed tags,
// and a repeat must change nothing.
func (w *world) failOver(ctx context.Context, s step) error {
	asked := w.nodeAt(s.at)
	line := "failover --yes --to " + s.at
	survivors := w.upOutside("")

	stopPulls := startPulls(ctx, survivors, w.listConfirmed())
	answer := w.runCommand(ctx, asked, line)
	if err := stopPulls(); err != nil {
		return &violation{claimFailover, err}
	}
	if denied, isDenial := errors.AsType[*denial](answer); isDenial && w.expectsDenial {
		return &denial{claimFailover, denied.why}
	}
	if answer != nil {
		return &violation{claimFailover, fmt.Errorf("the command has failed, although the quorum is lost: %v", answer)}
	}

	for k, m := range survivors {
		pushed := name{failoverRepo, m.Name}
		if err := w.storeImage(ctx, m.Name, pushed, buildImage(fmt.Sprint("plain-", 90+k))); err != nil {
			return &violation{claimFailover, fmt.Errorf("a push at %s right after the command: %w", m.Name, err)}
		}
	}
	if err := w.checkRepeatChangesNothing(ctx, asked, line); err != nil {
		return &violation{claimFailover, err}
	}
	return w.pullConfirmedAt(ctx, claimFailover, survivors)
}

// startPulls pulls the targets at each machine until stop, which returns the first failure. Each request has a connection
// of its own, because Go's client repeats a request that fails on a reused one.
func startPulls(ctx context.Context, machines []*machine, targets []target) (stop func() error) {
	const pause = 50 * time.Millisecond
	starting, stopStarting := context.WithCancel(ctx)
	var pulling errgroup.Group
	for _, m := range machines {
		registry := m.registry
		registry.http = &http.Client{Transport: &http.Transport{DisableKeepAlives: true}, Timeout: settleTimeout}
		pulling.Go(func() error {
			for k := 0; len(targets) > 0 && starting.Err() == nil; k++ {
				t := targets[k%len(targets)]
				if err := registry.pull(ctx, t); err != nil {
					return fmt.Errorf("a pull of %s at %s during the command: %w", t, m.Name, err)
				}
				time.Sleep(pause)
			}
			return nil
		})
	}
	return func() error {
		stopStarting()
		return pulling.Wait()
	}
}

// checkRepeatChangesNothing runs a command again, and compares the mesh's epoch before and after.
func (w *world) checkRepeatChangesNothing(ctx context.Context, m *machine, line string) error {
	before, err := m.admin.Status(ctx)
	if err != nil {
		return err
	}
	if err := w.runCommand(ctx, m, line); err != nil {
		return fmt.Errorf("the repeated command: %w", err)
	}
	after, err := m.admin.Status(ctx)
	if err != nil {
		return err
	}
	if after.Cluster.Epoch != before.Cluster.Epoch {
		return fmt.Errorf("the repeated command has changed the epoch from %v to %v", before.Cluster.Epoch, after.Cluster.Epoch)
	}
	return nil
}

func (w *world) pullConfirmedAt(ctx context.Context, c claim, machines []*machine) error {
	defer w.setCut("upstream", true)()
	for _, m := range machines {
		if err := w.pullTargets(ctx, c, m, w.listConfirmed()); err != nil {
			return err
		}
	}
	return nil
}

// returnZone starts the nodes of the zone that a failover has left out, unchanged. All must then serve the confirmed
// tags. If nodes exit instead, they must name the step's tag, and the survivors must warn. With how=accept-loss, the step
// first runs "flotilla recover --rejoin" on the nodes that are stopped.
func (w *world) returnZone(ctx context.Context, s step) error {
	survivors := w.upOutside(s.at)
	returning := w.machinesAt(s.at)
	logSizes := map[*machine]int{}
	for _, m := range returning {
		logSizes[m] = len(m.readLog())
		if err := w.startReturning(ctx, m, s.how == "accept-loss"); err != nil {
			return err
		}
	}
	if err := poll(ctx, settleTimeout, func() error { return checkRejoinedOrExited(ctx, survivors[0], returning) }); err != nil {
		return &violation{claimReturned, err}
	}

	var message string
	for _, m := range returning {
		if !m.hasExited() {
			continue
		}
		m.stop(syscall.SIGKILL)
		message = m.readLog()[logSizes[m]:]
		hasNewerChanges := s.tag != "" && s.how != "accept-loss"
		if !hasNewerChanges || !strings.Contains(message, s.repo+":"+s.tag) {
			lastWords := message[max(0, len(message)-2000):]
			return &violation{claimReturned, fmt.Errorf("%s has exited without naming a change that only it has: %s", m.Name, lastWords)}
		}
	}
	if message != "" {
		if err := w.retry(ctx, func() error { return checkLossWarning(ctx, survivors) }); err != nil {
			return &violation{claimReturned, err}
		}
		return &denial{claimReturned, message[max(0, len(message)-200):]}
	}

	if err := w.settle(ctx); err != nil {
		return err
	}
	return w.pullConfirmedAt(ctx, claimReturned, w.centre)
}

// startReturning thaws or starts a node, and does not wait for it.
func (w *world) startReturning(ctx context.Context, m *machine, acceptsLoss bool) error {
	if m.process != nil {
		m.setFrozen(false)
		return nil
	}
	if acceptsLoss {
		if err := w.runCommand(ctx, m, "recover --rejoin --accept-loss --yes --data "+m.Data); err != nil {
			return &violation{claimReturned, err}
		}
	}
	if err := m.start(w.ahead); err != nil {
		return fmt.Errorf("%w: %v", errStuck, err)
	}
	return nil
}

// checkRejoinedOrExited returns an error while one of the nodes runs, and is not up in the survivor's mesh.
func checkRejoinedOrExited(ctx context.Context, survivor *machine, returning []*machine) error {
	status, err := survivor.admin.Status(ctx)
	if err != nil {
		return err
	}
	for _, m := range returning {
		isUp := slices.ContainsFunc(status.Members, func(member admin.MemberStatus) bool { return member.Name == m.Name && member.State == "up" })
		if !isUp && !m.hasExited() {
			return fmt.Errorf("%s has neither rejoined nor exited", m.Name)
		}
	}
	return nil
}

// checkLossWarning returns an error unless each node warns with recovery-loss, and denies that it is healthy.
func checkLossWarning(ctx context.Context, machines []*machine) error {
	for _, m := range machines {
		status, err := m.admin.Status(ctx)
		if err != nil {
			return err
		}
		warns := slices.ContainsFunc(status.Warnings, func(w admin.Warning) bool { return w.Code == "recovery-loss" })
		if !warns || claimsService(status) {
			return fmt.Errorf("%s has the health %q and the notes %q, want the warning recovery-loss", m.Name, status.Health, status.Notes)
		}
	}
	return nil
}

// setMainZone makes the step's zone the main zone. The command returns when that zone leads.
func (w *world) setMainZone(ctx context.Context, s step) error {
	if err := w.runCommand(ctx, w.nodeAt("centre"), "settings set main-zone "+s.at); err != nil {
		return err
	}
	return w.settle(ctx)
}

func (m *machine) hasExited() bool {
	select {
	case <-m.exited:
		return true
	default:
		return false
	}
}

// readLog returns all that the node has logged. A node that never ran has logged nothing.
func (m *machine) readLog() string {
	log, _ := os.ReadFile(m.logFile())
	return string(log)
}
