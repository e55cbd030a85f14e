package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"os/exec"
	"slices"
	"strings"
	"time"

	"github.com/flotilla-registry/flotilla/cmd/faults/rig"
)

const (
	// failoverGoal is how long after the start of "flotilla failover" pushes should work. A run
	// reports the failovers that miss it, and fails only after resumeTimeout.
	failoverGoal = 30 * time.Second
	// failoverTimeout bounds one run of that command.
	failoverTimeout = 2 * time.Minute
	// A pull fills a cache, so each phase of a loss has images of its own. The most are for the time in
	// which the command runs and the survivors restart.
	imagesBeforeCommand = 24
	imagesDuringCommand = 104
	imagesForWayBack    = 16
)

// lossKind is how a zone is lost.
type lossKind string

const (
	// lossByKill ends the processes, so their machines refuse connections.
	lossByKill lossKind = "kill"
	// lossByDrop drops all packets between the zones. The lost nodes are powered off before the failover.
	lossByDrop lossKind = "drop, fenced"
	// lossByCut drops those packets too, but the lost nodes keep running until the link is back.
	// They accept a block meanwhile, which needs no second zone.
	lossByCut lossKind = "drop, running"
)

// failoverResult is the result of one loss, its failover and the way back.
type failoverResult struct {
	topology        string
	kind            lossKind
	confirmed, lost int           // pushes
	pushRTO         time.Duration // from the start of the command
	pulls           pullCounts    // from before the loss to the end of the way back
	commandPulls    pullCounts    // those of them that began while the command ran
	rejoined        int           // lost nodes that came back by themselves
	stayedOut       int           // lost nodes that needed "recover --rejoin"
}

// failOverZones loses the zone with the quorum again and again, in each way in turn. Each loss is
// followed by "flotilla failover", and by the way back.
func failOverZones(ctx context.Context, w *world, o options) error {
	run, err := w.newLossRun(ctx, o.failovers)
	if err != nil {
		return err
	}
	for _, n := range w.mesh {
		run.bystanders[n.Name] = w.newPusher("at-"+n.Name, run.rand)
	}

	kinds := shuffled(run.rand, []lossKind{lossByKill, lossByDrop, lossByCut})
	for number := range o.failovers {
		if err := w.awaitProtection(ctx); err != nil {
			return err
		}
		if err := run.failOverOnce(ctx, number, kinds[number%len(kinds)]); err != nil {
			return err
		}
		if run.lostImages > 0 { // later losses would report the same images again
			return nil
		}
	}
	return w.awaitProtection(ctx)
}

// failOverOnce loses the leader's zone, fails over, checks the survivors, and brings the zone back.
// Clients pull at every survivor all the while.
func (run *lossRun) failOverOnce(ctx context.Context, number int, kind lossKind) error {
	leader, err := run.findLeader(ctx)
	if err != nil {
		return err
	}
	doomed := inZone(run.mesh, leader.Zone)
	survivors := run.except(doomed...)
	what := fmt.Sprintf("loss %d (%s)", number+1, kind)
	result := failoverResult{topology: run.topology.name, kind: kind}
	confirmedBefore := run.images.acknowledged()

	older, err := run.pushOlderImages(ctx, number, imagesBeforeCommand+imagesDuringCommand+imagesForWayBack)
	if err != nil {
		return err
	}
	pulls := run.startPullLoop(ctx, what, survivors, older[:imagesBeforeCommand])
	defer pulls.stop()
	resumed := run.pushAtEach(ctx, survivors)
	defer resumed.stop()
	stopDoomed, err := run.pushUntilLoss(ctx, number, newLossPlan(run.rand, leader.Zone, number == 0))
	defer stopDoomed()
	if err != nil {
		return err
	}

	if kind == lossByKill {
		killAll(doomed)
	} else if err := run.rig.Cut(ctx, doomed, survivors); err != nil {
		return err
	}
	lostAt := time.Now()
	resumed.measureFrom(lostAt)
	if kind == lossByCut {
		if err := run.blockWhileCutOff(ctx, leader, older[0]); err != nil {
			return err
		}
	}
	if err := run.awaitNoLeader(ctx, survivors); err != nil {
		return err
	}
	if kind == lossByDrop {
		killAll(doomed)
	}

	commandPulls := run.startPullLoop(ctx, what, survivors, older[imagesBeforeCommand:][:imagesDuringCommand])
	defer commandPulls.stop()
	pulls.stopStarting()
	untilCommand := time.Since(lostAt)
	if err := run.runFailover(ctx, what, survivors); err != nil {
		return err
	}
	commandTook := time.Since(lostAt) - untilCommand
	laterPulls := run.startPullLoop(ctx, what, survivors, older[imagesBeforeCommand+imagesDuringCommand:])
	defer laterPulls.stop()
	commandPulls.stopStarting()

	untilPushes, err := resumed.wait(untilCommand + resumeTimeout)
	if err != nil && ctx.Err() == nil {
		run.fail("failover", "%s: pushes did not work within %v of the command: %v", what, resumeTimeout, err)
	}
	result.pushRTO = untilPushes - untilCommand

	stopDoomed()
	result.lost = run.checkSurvivors(ctx, what, survivors)
	run.lostImages += result.lost

	pushes := run.pushAtEach(ctx, survivors)
	defer pushes.stop()
	returnedAt := time.Now()
	result.stayedOut, err = run.bringBack(ctx, what, doomed, kind == lossByCut)
	if err != nil {
		return fmt.Errorf("%s: %w", what, err)
	}
	result.rejoined = len(doomed) - result.stayedOut
	if err := run.switchOver(ctx, leader.Zone); err != nil {
		return err
	}
	pushes.measureFrom(time.Now())
	if _, err := pushes.wait(resumeTimeout); err != nil && ctx.Err() == nil {
		run.fail("failover", "%s: pushes did not work after the way back: %v", what, err)
	}

	result.commandPulls = commandPulls.stop()
	for _, loop := range []*pullLoop{pulls, commandPulls, laterPulls} {
		result.pulls.add(loop.stop())
	}
	result.confirmed = run.images.acknowledged() - confirmedBefore
	run.report.add(func(r *report) {
		r.faults["failover"]++
		r.failovers = append(r.failovers, result)
	})
	run.say("%s at %s: the command began %.1f s later and took %.1f s, pushes worked after %.1f s; %d pushes confirmed, %d lost; "+
		"%d of %d pulls failed, the slowest took %.1f s, and %d of %d during the command were uncached; back in %.1f s, %d of %d nodes with --rejoin",
		what, formatClock(lostAt), untilCommand.Seconds(), commandTook.Seconds(), result.pushRTO.Seconds(), result.confirmed, result.lost,
		result.pulls.failed, result.pulls.all, result.pulls.slowest.Seconds(), result.commandPulls.uncached, result.commandPulls.all,
		time.Since(returnedAt).Seconds(), result.stayedOut, len(doomed))

	// The returned nodes must serve what was confirmed before, during and after their absence.
	if result.lost == 0 {
		run.lostImages += run.checkSurvivors(ctx, what+", after the way back", run.mesh)
	}
	return run.repairConfinedBlobs(ctx, survivors[0])
}

// pushAtEach starts one client at each of the nodes.
func (run *lossRun) pushAtEach(ctx context.Context, nodes []*rig.Node) *resumeWatch {
	clients := map[*pusher]*rig.Node{}
	for _, n := range nodes {
		clients[run.bystanders[n.Name]] = n
	}
	return watchPushes(ctx, clients, time.Time{})
}

// blockWhileCutOff blocks an image at a node that cannot reach the other zone. The command exits
// with 1 then, so a pull shows whether it has taken effect.
func (w *world) blockWhileCutOff(ctx context.Context, n *rig.Node, i *image) error {
	answer := w.admin(ctx, n, "block", "add", i.repo+"@"+i.digest.String(), "--reason", "made while cut off")
	if _, _, err := w.client.manifest(ctx, n, i.repo, latestTag); !errors.Is(err, errRefused) {
		return fmt.Errorf("a pull of %s at %s ended with %v, want a refusal after the block: %v", i.repo, n.Name, err, answer)
	}
	return nil
}

// awaitNoLeader waits until each node's status shows what makes an operator fail over.
func (w *world) awaitNoLeader(ctx context.Context, nodes []*rig.Node) error {
	return poll(ctx, time.Minute, "the survivors report that they have no leader", func(ctx context.Context) error {
		for _, n := range nodes {
			s, err := w.readStatus(ctx, n)
			if err != nil {
				return err
			}
			if s.Leader != "" {
				return fmt.Errorf("%s names the leader %s", n.Name, s.Leader)
			}
		}
		return nil
	})
}

// runFailover runs "flotilla failover" at one of the survivors. It must succeed at the first attempt,
// and leave all of them writable. After a failed attempt it repeats the command, so that the run can go on.
func (run *lossRun) runFailover(ctx context.Context, what string, survivors []*rig.Node) error {
	asked := pickOne(run.rand, survivors)
	var result struct {
		Broken []json.RawMessage `json:"broken"`
	}
	attempt := func(ctx context.Context) error {
		ctx, cancel := context.WithTimeout(ctx, failoverTimeout)
		defer cancel()
		return run.adminJSON(ctx, asked, &result, "failover", "--to", asked.Zone, "--yes")
	}
	if err := attempt(ctx); err != nil {
		run.fail("failover", "%s: %v", what, err)
		if err := poll(ctx, failoverTimeout, "a repeated failover succeeds", attempt); err != nil {
			return err
		}
	}

	if len(result.Broken) > 0 {
		run.fail("failover report", "%s: the command calls %d images broken, want none with survive zone; the first is %s", what, len(result.Broken), result.Broken[0])
	}
	for _, n := range survivors {
		run.noteEnds(n)
		if !run.client.writable(ctx, n) {
			run.fail("failover", "%s: the command has succeeded, but %s is not writable", what, n.Name)
		}
	}
	return nil
}

// adminJSON is like admin with --json, and decodes the command's output into result.
func (w *world) adminJSON(ctx context.Context, n *rig.Node, result any, args ...string) error {
	args = append(args, "--json", "--server", n.URL(), "--secret-file", w.rig.Secret(), "--plaintext")
	cmd := exec.CommandContext(ctx, w.rig.Binary(), args...)
	var stderr strings.Builder
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		return fmt.Errorf("flotilla %s: %w: %s", strings.Join(args, " "), err, stderr.String())
	}
	return json.Unmarshal(out, result)
}

// printFailovers prints a row for each topology and kind of loss.
func printFailovers(out io.Writer, results []failoverResult) {
	if len(results) == 0 {
		return
	}
	byRow := map[string][]failoverResult{}
	for _, r := range results {
		row := r.topology + ", " + string(r.kind)
		byRow[row] = append(byRow[row], r)
	}

	const format = "  %-18s %6v %9v %4v  %-23v %9v %6v %8v %6v %7v %8v %8v\n"
	fmt.Fprintln(out, "failovers (the push RTO counts from the start of the command; the last two columns count returning nodes):")
	fmt.Fprintf(out, format, "topology", "losses", "confirmed", "lost", "push RTO: median, worst", fmt.Sprint("over ", failoverGoal),
		"pulls", "uncached", "failed", "slowest", "unaided", "--rejoin")
	for _, row := range slices.Sorted(maps.Keys(byRow)) {
		var sum failoverResult
		var rtos []time.Duration
		var late int
		for _, r := range byRow[row] {
			sum.confirmed += r.confirmed
			sum.lost += r.lost
			sum.pulls.add(r.pulls)
			sum.rejoined += r.rejoined
			sum.stayedOut += r.stayedOut
			rtos = append(rtos, r.pushRTO)
			if r.pushRTO > failoverGoal {
				late++
			}
		}
		fmt.Fprintf(out, format, row, len(rtos), sum.confirmed, sum.lost, formatSpread(rtos), late,
			sum.pulls.all, sum.pulls.uncached, sum.pulls.failed, fmt.Sprintf("%.1f s", sum.pulls.slowest.Seconds()), sum.rejoined, sum.stayedOut)
	}
}
