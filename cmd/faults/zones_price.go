package main

import (
	"context"
	"fmt"
	"io"
	"slices"
	"time"

	"github.com/flotilla-registry/flotilla/cmd/faults/rig"
)

const (
	priceMbit   = 100 // rate of the links
	priceRounds = 5   // measured pushes of each kind, after one that opens the connections
)

// priceCase is one kind of push.
type priceCase struct {
	link         rig.Link
	layers       int
	layerSize    int64
	isLeaderZone bool // the client uses a node in the leader's zone
}

// price is the median time of one kind of push under each setting.
type price struct {
	priceCase
	topology   string
	node, zone time.Duration
}

// goal is the longest that the push should take with "survive zone": 1.2 times the time of its bytes
// on the link and four round trips for each request. A blob takes two requests, the manifest one.
func (c priceCase) goal() time.Duration {
	requests := 2*(c.layers+1) + 1
	return (c.link.TransferTime(int64(c.layers)*c.layerSize+configSize) + time.Duration(4*requests)*c.link.RoundTrip) * 12 / 10
}

func (c priceCase) String() string {
	image := fmt.Sprintf("%d x %d KiB", c.layers, c.layerSize>>10)
	zone := "another zone"
	if c.layerSize >= 1<<20 {
		image = fmt.Sprintf("%d x %d MiB", c.layers, c.layerSize>>20)
	}
	if c.isLeaderZone {
		zone = "leader's zone"
	}
	return fmt.Sprintf("%v | %s | %s", c.link.RoundTrip, image, zone)
}

// measurePrice times each kind of push with "survive node", and then with "survive zone".
func measurePrice(ctx context.Context, w *world, _ options) error {
	var prices []price
	for _, roundTrip := range []time.Duration{30 * time.Millisecond, 150 * time.Millisecond} {
		for _, c := range []priceCase{{layers: 1, layerSize: 64 << 10}, {layers: 2, layerSize: 16 << 20}} {
			for _, c.isLeaderZone = range []bool{true, false} {
				c.link = rig.Link{RoundTrip: roundTrip, Mbit: priceMbit}
				prices = append(prices, price{priceCase: c, topology: w.topology.name})
			}
		}
	}

	if err := w.applyGoal(ctx); err != nil {
		return err
	}
	p := w.newPusher("app", w.newRand())
	var err error
	for k := range prices {
		if prices[k].node, err = p.timePushes(ctx, prices[k].priceCase); err != nil {
			return err
		}
	}
	if err := w.changeSetting(ctx, w.mesh[0], "survive", "zone"); err != nil {
		return err
	}
	if err := w.awaitProtection(ctx); err != nil {
		return err
	}
	for _, result := range prices {
		if result.zone, err = p.timePushes(ctx, result.priceCase); err != nil {
			return err
		}
		if result.zone > result.goal()*115/100 { // the tolerance of judge_goal in deploy/test/lib/lib.sh
			w.fail("price", "%v: a push takes %.2f s; the goal is %.2f s", result.priceCase, result.zone.Seconds(), result.goal().Seconds())
		}
		w.report.add(func(r *report) { r.prices = append(r.prices, result) })
	}
	return nil
}

// timePushes returns the median time of pushes of new images. Each begins on idle links, at
// the zone's next node.
func (p *pusher) timePushes(ctx context.Context, c priceCase) (time.Duration, error) {
	w := p.w
	if err := w.rig.ShapeLinks(ctx, c.link); err != nil {
		return 0, err
	}
	zones, err := w.zonesFromLeader(ctx, p.rand)
	if err != nil {
		return 0, err
	}
	nodes := inZone(w.mesh, zones[1])
	if c.isLeaderZone {
		nodes = inZone(w.mesh, zones[0])
	}
	var times []time.Duration
	for round := range 1 + priceRounds {
		if err := w.awaitIdleLinks(ctx); err != nil {
			return 0, err
		}
		i := p.newImage(slices.Repeat([]int64{c.layerSize}, c.layers))
		took, err := w.timePush(ctx, nodes[round%len(nodes)], i)
		if err != nil {
			return 0, err
		}
		times = append(times, took.Round(time.Millisecond))
	}
	w.say("%v: %v, after %v", c, times[1:], times[0])
	return median(times[1:]), nil
}

// timePush pushes an image once. The time excludes the generation of its bytes.
func (w *world) timePush(ctx context.Context, n *rig.Node, i *image) (time.Duration, error) {
	ctx, cancel := context.WithTimeout(ctx, 2*time.Minute)
	defer cancel()
	var blobs [][]byte
	for _, p := range i.parts {
		blobs = append(blobs, p.bytes())
	}
	begun := time.Now()
	for _, data := range blobs {
		if err := w.client.pushBlob(ctx, n, i.repo, "", data); err != nil {
			return 0, err
		}
	}
	if err := w.client.putManifest(ctx, n, i.repo, latestTag, i.manifest); err != nil {
		return 0, err
	}
	w.images.add(i)
	return time.Since(begun), nil
}

// awaitIdleLinks waits until the copies of earlier pushes have crossed the links.
func (w *world) awaitIdleLinks(ctx context.Context) error {
	const idleBytes = 64 << 10 // in one pollInterval; gossip and Raft send far less
	last := int64(-idleBytes)
	return poll(ctx, 2*time.Minute, "the links are idle", func(context.Context) error {
		sent := w.rig.LinkBytes() - last
		last += sent
		if sent >= idleBytes {
			return fmt.Errorf("they carried %d bytes in %v", sent, pollInterval)
		}
		return nil
	})
}

// printPrices prints the times of pushes for docs/reference/benchmarks.md.
func printPrices(out io.Writer, prices []price) {
	if len(prices) == 0 {
		return
	}
	fmt.Fprintf(out, "pushes over links of %d Mbit/s, medians of %d:\n", priceMbit, priceRounds)
	fmt.Fprintln(out, "| nodes | round trip | layers | pushed in | `survive node` | `survive zone` | goal |\n| --- | --- | --- | --- | ---: | ---: | ---: |")
	for _, p := range prices {
		fmt.Fprintf(out, "| %s | %v | %.2f s | %.2f s | %.2f s |\n", p.topology, p.priceCase, p.node.Seconds(), p.zone.Seconds(), p.goal().Seconds())
	}
}
