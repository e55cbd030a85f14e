package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"os"
	"slices"
	"sync"
	"time"

	"github.com/flotilla-registry/flotilla/cmd/faults/rig"
)

const (
	// maxPushRTO is how long after the loss of one of three zones pushes must work again.
	maxPushRTO = 15 * time.Second
	// maxPullDelay is how much longer a pull of an older image may take when one of three zones is lost.
	maxPullDelay = 5 * time.Second
	// resumeTimeout is when a run stops waiting for pushes to resume.
	resumeTimeout = 90 * time.Second
	// pullWaves is how many older images are pulled after a loss, one every pullWaveInterval.
	pullWaves        = 3
	pullWaveInterval = 1500 * time.Millisecond
)

// With two zones, pushes resume after one of these steps of the manual.
const (
	stepRecover     = "recover"      // the lost zone had the quorum
	stepSurviveNode = "survive node" // the remaining zone has the quorum
)

// zoneLoss is the result of losing one zone once.
type zoneLoss struct {
	topology        string
	manualStep      string // what a person had to do before pushes resumed, or ""
	confirmed, lost int    // pushes
	pushRTO         time.Duration
	pullDelay       time.Duration // of the slowest pull
}

// lossPlan is the seeded part of one loss.
type lossPlan struct {
	zone        string
	afterPushes int           // large pushes in the zone before the cut
	cutDelay    time.Duration // from the last of those pushes until the cut
	killDelay   time.Duration // from the cut until the nodes are killed
}

// newLossPlan draws a plan. A quarter of the losses come while the pushes that reuse blobs are in
// flight; the others come after their confirmation, as a run's first loss always does.
func newLossPlan(r *rand.Rand, zone string, isFirst bool) lossPlan {
	p := lossPlan{zone: zone, afterPushes: r.IntN(4)}
	if isFirst {
		p.afterPushes = max(1, p.afterPushes)
	}
	if p.afterPushes == 0 || r.IntN(2) == 0 {
		p.cutDelay = time.Duration(r.IntN(800)) * time.Millisecond
	}
	if r.IntN(3) == 0 {
		p.killDelay = time.Duration(2000+r.IntN(6000)) * time.Millisecond
	}
	return p
}

// lossRun is a series of zone losses in one mesh.
type lossRun struct {
	*world
	rand       *rand.Rand
	reuser     *pusher            // in the zone that is lost: mounts blobs, and uses those already present
	uploader   *pusher            // in the zone that is lost: uploads large layers
	bystanders map[string]*pusher // by zone or by node: push while another zone is lost
	oldBlobs   []part             // uploaded with "survive node", and in no image yet; see uploadOldBlobs
	lostImages int                // reported after earlier losses
	reused     chan struct{}      // closed when the pushes of the current loss that reuse old blobs are confirmed
}

// newLossRun prepares the mesh for so many losses, and sets "survive zone". The caller adds the bystanders.
func (w *world) newLossRun(ctx context.Context, losses int) (*lossRun, error) {
	r := w.newRand()
	run := &lossRun{world: w, rand: r, reuser: w.newPusher("reuser", r), uploader: w.newPusher("uploader", r), bystanders: map[string]*pusher{}}
	if err := w.changeSetting(ctx, w.mesh[0], "survive", "node"); err != nil {
		return nil, err
	}
	if err := run.uploadOldBlobs(ctx, losses); err != nil {
		return nil, err
	}
	return run, w.changeSetting(ctx, w.mesh[0], "survive", "zone")
}

// loseZones loses each zone in turn, beginning with the leader's, with pushes in flight.
func loseZones(ctx context.Context, w *world, o options) error {
	run, err := w.newLossRun(ctx, o.losses)
	if err != nil {
		return err
	}
	r := run.rand
	for _, zone := range zoneNames(withoutWitnesses(w.mesh)) {
		run.bystanders[zone] = w.newPusher("zone-"+zone, r)
	}

	var turns []string
	for number := range o.losses {
		err := w.awaitProtection(ctx)
		if err == nil && len(turns) == 0 {
			turns, err = w.zonesFromLeader(ctx, r)
		}
		if err == nil {
			err = run.loseZone(ctx, number, newLossPlan(r, turns[0], number == 0))
		}
		if err != nil || run.lostImages > 0 { // later losses would report the same images again
			return err
		}
		turns = turns[1:]
	}
	return nil
}

func (run *lossRun) baseRepo() string { return run.name + "/base" }

// uploadOldBlobs uploads two blobs for each loss: first one to be mounted, then one that is
// already present in the repository that will use it.
func (run *lossRun) uploadOldBlobs(ctx context.Context, losses int) error {
	for k := range 2 * losses {
		blob := newPart(48<<10, run.rand)
		repo := []string{run.baseRepo(), run.reuser.repo}[k%2]
		err := poll(ctx, time.Minute, "an upload succeeds", func(ctx context.Context) error {
			return run.client.pushBlob(ctx, run.mesh[0], repo, "", blob.bytes())
		})
		if err != nil {
			return err
		}
		run.oldBlobs = append(run.oldBlobs, blob)
	}
	return nil
}

// confineToZone leaves a blob's copies in one zone only, as they are after an upload with
// "survive node" whose other copies still wait for the link. Repair would end that state within
// seconds here, so the run restores it by deleting files. It changes nothing if the zone has no copy.
func (w *world) confineToZone(blob part, zone string) error {
	d := blob.digest.String()
	holders := filterNodes(w.mesh, func(n *rig.Node) bool { return n.Holds(d) })
	if len(inZone(holders, zone)) == 0 {
		return nil
	}
	for _, n := range holders {
		if n.Zone == zone {
			continue
		}
		if err := os.Remove(n.Blob(d)); err != nil && !errors.Is(err, os.ErrNotExist) {
			return err
		}
	}
	return nil
}

// loseZone applies one loss, checks the survivors while the zone is gone, and brings it back.
func (run *lossRun) loseZone(ctx context.Context, number int, plan lossPlan) error {
	doomed := inZone(run.mesh, plan.zone)
	survivors := run.except(doomed...)
	before := run.images.acknowledged()
	older, err := run.pushOlderImages(ctx, number, 1+pullWaves) // one for the baseline, and one for each wave
	if err != nil {
		return err
	}
	baseline, err := run.timePulls(ctx, survivors, older[0])
	if err != nil {
		return err
	}
	voters := run.voters(ctx, run.mesh[0])
	hasThreeZones := len(zoneNames(run.mesh)) > 2
	result := zoneLoss{topology: run.topology.name}
	switch {
	case hasThreeZones:
	case 2*len(inZone(voters, plan.zone)) >= len(voters):
		result.manualStep = stepRecover
	default:
		result.manualStep = stepSurviveNode
	}

	resumed := run.startBystanders(ctx, survivors)
	defer resumed.stop()
	stopDoomed, err := run.pushUntilLoss(ctx, number, plan)
	defer stopDoomed()
	if err == nil {
		err = run.rig.Cut(ctx, doomed, survivors)
	}
	if err != nil {
		return err
	}
	cutAt := time.Now()
	resumed.measureFrom(cutAt)
	var killing sync.WaitGroup
	killing.Go(func() {
		_ = wait(ctx, plan.killDelay) // an interrupted run kills at once
		killAll(doomed)
		stopDoomed()
	})
	slowest, pullErr := run.timePullWaves(ctx, survivors, older[1:])
	killing.Wait()
	result.pullDelay = max(0, slowest-baseline)
	if err := run.failOver(ctx, result.manualStep, survivors); err != nil {
		return err
	}
	result.pushRTO, err = resumed.wait(resumeTimeout)

	what := fmt.Sprintf("loss %d, zone %s", number+1, plan.zone)
	switch {
	case ctx.Err() != nil:
		return ctx.Err()
	case err != nil:
		run.fail("push RTO", "%s: pushes did not resume within %v: %v", what, resumeTimeout, err)
	case hasThreeZones && result.pushRTO > maxPushRTO:
		run.fail("push RTO", "%s: pushes resumed after %.1f s; the limit is %v", what, result.pushRTO.Seconds(), maxPushRTO)
	}
	switch {
	case pullErr != nil:
		run.fail("pull delay", "%s: %v", what, pullErr)
	case hasThreeZones && result.pullDelay > maxPullDelay:
		run.fail("pull delay", "%s: a pull took %.1f s longer; the limit is %v", what, result.pullDelay.Seconds(), maxPullDelay)
	}
	result.confirmed, result.lost = run.images.acknowledged()-before, run.checkSurvivors(ctx, what, survivors)
	run.lostImages += result.lost
	run.report.add(func(r *report) { r.faults["zone-loss"]++; r.zoneLosses = append(r.zoneLosses, result) })
	run.say("%s (%d of %d votes, leader: %v), cut at %s, killed %.1f s later: %d pushes confirmed, %d lost; push RTO %.1f s, pull delay %.1f s",
		what, len(inZone(voters, plan.zone)), len(voters), len(voters) > 0 && voters[0].Zone == plan.zone, formatClock(cutAt),
		plan.killDelay.Seconds(), result.confirmed, result.lost, result.pushRTO.Seconds(), result.pullDelay.Seconds())
	if err := run.failBack(ctx, result.manualStep, doomed); err != nil {
		return err
	}
	return run.repairConfinedBlobs(ctx, survivors[0])
}

// repairConfinedBlobs starts a pass if the loss interrupted a push that would have replaced the files
// that confineToZone deleted. Nothing tells a node of such a deletion before its next periodic pass.
func (run *lossRun) repairConfinedBlobs(ctx context.Context, n *rig.Node) error {
	if isClosed(run.reused) {
		return nil
	}
	return poll(ctx, time.Minute, "a pass starts", func(ctx context.Context) error {
		_, err := run.operate(ctx, n, http.MethodPost, "/flotilla/v1/gc", http.StatusAccepted)
		return err
	})
}

func killAll(nodes []*rig.Node) {
	var killing sync.WaitGroup
	for _, n := range nodes {
		killing.Go(n.Kill)
	}
	killing.Wait()
}

// pushUntilLoss starts two clients in the zone that will be lost, and returns at the planned
// moment. They keep pushing until stop, which waits for them. If the zone is a witness, they
// use other nodes.
func (run *lossRun) pushUntilLoss(ctx context.Context, number int, plan lossPlan) (stop func(), err error) {
	nodes := withoutWitnesses(inZone(run.mesh, plan.zone))
	if len(nodes) == 0 {
		nodes = withoutWitnesses(run.mesh)
	}
	type push struct {
		image *image
		last  blobSource
	}
	var reuses []push
	for k, source := range []blobSource{{mountFrom: run.baseRepo()}, {asksFirst: true}} {
		blob := run.oldBlobs[2*number+k]
		if err := run.confineToZone(blob, plan.zone); err != nil {
			return func() {}, err
		}
		reuses = append(reuses, push{run.reuser.newImage(nil, blob), source})
	}

	pushing, cancel := context.WithCancel(ctx)
	var clients sync.WaitGroup
	reused := make(chan struct{})
	uploaded := make(chan struct{})
	run.reused = reused
	reuseAt := pickOne(run.rand, nodes)
	uploadAt := pickOne(run.rand, nodes)
	clients.Go(func() {
		for _, p := range reuses {
			if run.reuser.push(pushing, reuseAt, p.image, p.last) != nil {
				return
			}
		}
		close(reused)
		for run.reuser.pushSmall(pushing, reuseAt) == nil && wait(pushing, retryDelay) == nil {
		}
	})
	clients.Go(func() {
		for count := 1; run.uploader.push(pushing, uploadAt, run.uploader.newImage([]int64{768 << 10}), blobSource{}) == nil; count++ {
			if count >= plan.afterPushes && isClosed(reused) && !isClosed(uploaded) {
				close(uploaded)
			}
		}
	})
	stop = func() {
		cancel()
		clients.Wait()
	}
	if plan.afterPushes == 0 {
		return stop, wait(ctx, plan.cutDelay)
	}
	select {
	case <-uploaded:
		return stop, wait(ctx, plan.cutDelay)
	case <-ctx.Done():
		return stop, ctx.Err()
	case <-time.After(time.Minute):
		return stop, fmt.Errorf("pushes in zone %s were not confirmed within a minute, although no fault was applied", plan.zone)
	}
}

func isClosed(c <-chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}

// startBystanders starts one client in each surviving zone that owns blobs.
func (run *lossRun) startBystanders(ctx context.Context, survivors []*rig.Node) *resumeWatch {
	clients := map[*pusher]*rig.Node{}
	for _, zone := range zoneNames(withoutWitnesses(survivors)) {
		clients[run.bystanders[zone]] = pickOne(run.rand, inZone(survivors, zone))
	}
	return watchPushes(ctx, clients, time.Time{})
}

// pushOlderImages pushes the images that are pulled around a loss, eight at a time. They have enough
// blobs that hardly any node owns them all.
func (run *lossRun) pushOlderImages(ctx context.Context, number, count int) ([]*image, error) {
	images := make([]*image, count)
	errs := make([]error, len(images))
	slots := make(chan struct{}, 8)
	var pushing sync.WaitGroup
	for k := range images {
		p := run.newPusher(fmt.Sprintf("older-%d-%d", number, k), run.rand)
		n := pickOne(run.rand, withoutWitnesses(run.mesh))
		images[k] = p.newImage([]int64{16 << 10, 16 << 10, 16 << 10})
		slots <- struct{}{}
		pushing.Go(func() {
			defer func() { <-slots }()
			ctx, cancel := context.WithTimeout(ctx, time.Minute)
			defer cancel()
			errs[k] = p.push(ctx, n, images[k], blobSource{})
		})
	}
	pushing.Wait()
	return images, errors.Join(errs...)
}

// timePullWaves begins a pull of the next image every pullWaveInterval, and returns the longest time.
func (w *world) timePullWaves(ctx context.Context, nodes []*rig.Node, images []*image) (time.Duration, error) {
	times := make([]time.Duration, len(images))
	errs := make([]error, len(images))
	var pulling sync.WaitGroup
	for k, i := range images {
		pulling.Go(func() {
			errs[k] = wait(ctx, time.Duration(k)*pullWaveInterval)
			if errs[k] == nil {
				times[k], errs[k] = w.timePulls(ctx, nodes, i)
			}
		})
	}
	pulling.Wait()
	return slices.Max(times), errors.Join(errs...)
}

// timePulls pulls an image by its tag at all nodes that lack a blob of it, at once and without
// a retry. It returns the longest time.
func (w *world) timePulls(ctx context.Context, nodes []*rig.Node, i *image) (time.Duration, error) {
	nodes = filterNodes(nodes, func(n *rig.Node) bool { return checkStored([]*rig.Node{n}, i) != nil })
	ctx, cancel := context.WithTimeout(ctx, pullTimeout)
	defer cancel()
	errs := make([]error, len(nodes))
	begun := time.Now()
	var pulling sync.WaitGroup
	for k, n := range nodes {
		pulling.Go(func() {
			err := w.fetch(ctx, n, i, latestTag)
			w.saw("pull", err)
			if err != nil {
				errs[k] = fmt.Errorf("a pull of %s at %s failed after %.1f s: %w", i.repo, n.Name, time.Since(begun).Seconds(), err)
			}
		})
	}
	pulling.Wait()
	return time.Since(begun), errors.Join(errs...)
}

// checkSurvivors pulls every push that was ever confirmed, and each client's "latest" in each
// zone. It returns the number of lost pushes.
func (run *lossRun) checkSurvivors(ctx context.Context, what string, survivors []*rig.Node) int {
	confirmed, _ := run.images.all()
	lost := run.findLostImages(ctx, survivors, confirmed)
	for _, err := range lost {
		run.fail("zone lost", "%s: a confirmed push is lost: %v", what, err)
	}
	if len(lost) > 0 {
		return len(lost) // a tag of a lost image would only be reported again, after a timeout
	}
	pushers := []*pusher{run.reuser, run.uploader}
	for _, p := range run.bystanders {
		pushers = append(pushers, p)
	}
	for _, zone := range zoneNames(survivors) {
		n := pickOne(run.rand, inZone(survivors, zone))
		for _, p := range pushers {
			if err := p.checkLatest(ctx, n); err != nil && ctx.Err() == nil {
				run.fail("zone lost", "%s: %v", what, err)
			}
		}
	}
	return 0
}

// printZoneLosses prints a row for each topology, with its losses that needed a person apart.
func printZoneLosses(out io.Writer, losses []zoneLoss) {
	byRow := map[string][]zoneLoss{}
	var rows []string
	for _, l := range losses {
		row := l.topology
		if l.manualStep != "" {
			row += ", " + l.manualStep
		}
		if byRow[row] == nil {
			rows = append(rows, row)
		}
		byRow[row] = append(byRow[row], l)
	}
	if len(rows) == 0 {
		return
	}
	fmt.Fprintf(out, "zone losses:\n  %-18s %6s %9s %4s  %-23s %s\n", "topology", "losses", "confirmed", "lost", "push RTO: median, worst", "pull delay: median, worst")
	for _, row := range slices.Sorted(slices.Values(rows)) {
		var confirmed, lost int
		var rtos, delays []time.Duration
		for _, l := range byRow[row] {
			confirmed += l.confirmed
			lost += l.lost
			rtos = append(rtos, l.pushRTO)
			delays = append(delays, l.pullDelay)
		}
		fmt.Fprintf(out, "  %-18s %6d %9d %4d  %-23s %s\n", row, len(rtos), confirmed, lost, formatSpread(rtos), formatSpread(delays))
	}
}

func formatSpread(times []time.Duration) string {
	return fmt.Sprintf("%.1f s, %.1f s", median(times).Seconds(), slices.Max(times).Seconds())
}

// median returns the middle value, or the greater of the two middle ones.
func median(times []time.Duration) time.Duration {
	return slices.Sorted(slices.Values(times))[len(times)/2]
}
