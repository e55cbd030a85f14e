package main

import (
	"cmp"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/internal/test/simnet"
)

const (
	defaultCrowds = "8,1,24,10 8,all,24,10,layers=4,meshes=3 8,1,24,10,layers=4,case=slow"
	// maxSlowdown bounds the slowest pull, as a multiple of the time that the links allow. Packet headers alone make it 1.045.
	maxSlowdown = 1.15
	// goalOfCase replaces maxSlowdown for a crowd with a case, or with more than largeCrowd nodes. Such a figure depends on
	// where the slow node or the owners happen to be, so the test fails only beyond goalTolerance, as the lab does.
	goalOfCase    = 1.2
	goalTolerance = 1.15
	largeCrowd    = 50
	// maxSeedCopies bounds what the only owner sends, as a multiple of the image.
	maxSeedCopies = 1.08
	// settleTime lets the elections, gossip and repairs of a new mesh end.
	settleTime = 15 * time.Second
	// startSpread is the time between the first and the last start in caseSpread.
	startSpread = 5 * time.Second
)

// crowdCase says how a crowd differs from nodes that pull one new image at the same instant.
type crowdCase string

const (
	caseSpread   crowdCase = "spread"   // the starts are spread over startSpread, and each time counts from its own start
	caseBase     crowdCase = "base"     // every second node has the first half of the layers
	caseTwo      crowdCase = "two"      // every second node pulls another image
	caseBoth     crowdCase = "both"     // every node pulls two images of half the size
	caseFresh    crowdCase = "fresh"    // the pulls start as soon as the push is confirmed
	caseUpstream crowdCase = "upstream" // the image is at an upstream, whose link is like a node's
	caseSlow     crowdCase = "slow"     // one node has a quarter of the bandwidth, and its own time does not count
)

var crowdCases = []crowdCase{caseSpread, caseBase, caseTwo, caseBoth, caseFresh, caseUpstream, caseSlow}

// crowdSpec describes a mesh in which all nodes but the first pull.
type crowdSpec struct {
	pullers   int
	owners    int     // nodes with a weight; all of them by default
	mib, mbit float64 // of the image, and per second on each link
	layers    int     // of equal size; 0 for applicationLayers
	parallel  int     // blobs that a client requests at once
	meshes    int     // owners are random, so the median of several meshes is judged
	variant   crowdCase
}

// parseCrowdSpec parses PULLERS,OWNERS,MIB,MBIT, and any of ,layers=N ,parallel=N ,meshes=N and ,case=NAME. OWNERS is a
// number, or "all" for the default settings.
func parseCrowdSpec(text string) (crowdSpec, error) {
	s := crowdSpec{parallel: 3, meshes: 1}
	fields := strings.Split(text, ",")
	if len(fields) < 4 {
		return s, fmt.Errorf("%q does not begin with PULLERS,OWNERS,MIB,MBIT", text)
	}
	s.pullers, _ = strconv.Atoi(fields[0]) // a field that is no number stays 0, which is refused below
	s.owners, _ = strconv.Atoi(fields[1])
	s.mib, _ = strconv.ParseFloat(fields[2], 64)
	s.mbit, _ = strconv.ParseFloat(fields[3], 64)
	if fields[1] == "all" {
		s.owners = s.pullers + 1
	}
	if min(s.pullers, s.owners) < 1 || min(s.mib, s.mbit) <= 0 {
		return s, fmt.Errorf("%q: PULLERS, OWNERS, MIB and MBIT must be positive", text)
	}
	counts := map[string]*int{"layers": &s.layers, "parallel": &s.parallel, "meshes": &s.meshes}
	for _, field := range fields[4:] {
		name, value, _ := strings.Cut(field, "=")
		count, _ := strconv.Atoi(value)
		switch {
		case name == "case" && slices.Contains(crowdCases, crowdCase(value)):
			s.variant = crowdCase(value)
		case counts[name] != nil && count > 0:
			*counts[name] = count
		default:
			return s, fmt.Errorf("%q: want layers=N, parallel=N, meshes=N, or case= and one of %v", field, crowdCases)
		}
	}
	return s, nil
}

// linkTime returns how long a link needs for the image's bytes.
func (s crowdSpec) linkTime() time.Duration {
	return time.Duration(8 * s.mib * (1 << 20) / (s.mbit * 1e6) * float64(time.Second))
}

// TestCrowd runs the crowds in FLOTILLA_TEST_CROWDS (see parseCrowdSpec) as whole nodes in simulated time. Every node
// stores the image, so "100,all,500,1000" needs 50 GiB in the temporary directory. A mesh that misses its goal logs
// the timeline of its links, and with FLOTILLA_TEST_TIMELINE=1 every mesh does.
func TestCrowd(t *testing.T) {
	if testing.Short() {
		t.Skip("runs a mesh")
	}
	for text := range strings.FieldsSeq(cmp.Or(os.Getenv("FLOTILLA_TEST_CROWDS"), defaultCrowds)) {
		t.Run(text, func(t *testing.T) {
			spec, err := parseCrowdSpec(text)
			if err != nil {
				t.Fatal(err)
			}
			goal := maxSlowdown
			limit := maxSlowdown
			if spec.variant != "" || spec.pullers > largeCrowd {
				goal = goalOfCase
				limit = goalOfCase * goalTolerance
			}
			slowdowns := make([]float64, spec.meshes)
			for i := range slowdowns {
				var timeline string
				t.Run("mesh", func(t *testing.T) {
					simnet.RunSimulated(t, func(t *testing.T) { // limits bandwidth
						slowdowns[i], timeline = startCrowd(t, spec).measureSlowdown()
					})
				})
				if slowdowns[i] > goal || os.Getenv("FLOTILLA_TEST_TIMELINE") != "" {
					t.Logf("a mesh with %.3f has this %s", slowdowns[i], timeline)
				}
			}
			slices.Sort(slowdowns)
			median := slowdowns[spec.meshes/2]
			t.Logf("crowd %s: slowest pull / link's time: median %.3f, worst %.3f", text, median, slices.Max(slowdowns))
			if median > limit {
				t.Errorf("the slowest pull took %.3f times the link's time, want at most %.2f", median, limit)
			}
		})
	}
}

// measureSlowdown plays the crowd, and returns the time of its slowest pull as a multiple of the link's time.
func (c *crowd) measureSlowdown() (slowest float64, timeline string) {
	images := c.prepareImages()
	c.limitBandwidth()
	stopRecording := c.recordTimeline()
	slowdowns := make([]float64, c.pullers)
	var pulling sync.WaitGroup
	for i := range slowdowns {
		pulling.Go(func() {
			slowdowns[i] = c.pullAsInCase(i+1, images).Seconds() / c.linkTime().Seconds()
		})
	}
	pulling.Wait()
	timeline = stopRecording()
	slices.Sort(slowdowns)
	slowest = slices.Max(slowdowns)
	c.t.Logf("time / link's time: fastest %.3f, median %.3f, slowest %.3f", slowdowns[0], slowdowns[c.pullers/2], slowest)
	if c.owners == 1 && c.variant == "" {
		c.checkSeedTraffic()
	}
	return slowest, timeline
}

// prepareImages brings the mesh into the state before the pulls, and returns the repositories to pull.
func (c *crowd) prepareImages() []string {
	img := c.generateImage(c.mib)
	repositories := []string{"app"}
	switch c.variant {
	case caseFresh:
		time.Sleep(settleTime)
		c.limitBandwidth()
		c.pushImage("app", img)
		return repositories
	case caseUpstream:
		repositories[0] = c.addUpstream(img)
	case caseBoth:
		c.pushImage("app", c.generateImage(c.mib/2))
		c.pushImage("other", c.generateImage(c.mib/2))
		repositories = append(repositories, "other")
	case caseTwo:
		c.pushImage("app", img)
		c.pushImage("other", c.generateImage(c.mib))
		repositories = append(repositories, "other")
	case caseBase:
		c.pushImage("app", img)
		c.pushImage("base", img[:len(img)/2])
		for i := 1; i <= c.pullers; i += 2 {
			c.pullImage(i, "base")
		}
	default:
		c.pushImage("app", img)
	}
	time.Sleep(settleTime)
	return repositories
}

// pullAsInCase pulls at node i what the crowd's case asks of it, and returns the time that counts.
func (c *crowd) pullAsInCase(i int, repositories []string) time.Duration {
	switch c.variant {
	case caseSpread:
		time.Sleep(startSpread * time.Duration(i-1) / time.Duration(max(1, c.pullers-1)))
	case caseTwo:
		repositories = repositories[i%2:][:1]
	}
	start := time.Now()
	var pulling sync.WaitGroup
	for _, repository := range repositories {
		pulling.Go(func() { c.pullImage(i, repository) })
	}
	pulling.Wait()
	if c.isSlow(i) {
		return 0
	}
	return time.Since(start)
}

// checkSeedTraffic checks that the only owner has sent the image about once.
func (c *crowd) checkSeedTraffic() {
	seed := c.hosts[0].Traffic()
	copies := func(bytes int64) float64 { return float64(bytes) / (c.mib * (1 << 20)) }
	c.t.Logf("first node / image: sent %.3f = responses %.3f + Raft and requests %.3f + gossip %.3f; received %.3f",
		copies(seed.Sent()), copies(seed.Responses), copies(seed.Requests), copies(seed.Datagrams), copies(seed.Received))
	if copies(seed.Sent()) > maxSeedCopies {
		c.t.Errorf("the first node sent %.3f times the image, want at most %g", copies(seed.Sent()), maxSeedCopies)
	}
}

// recordTimeline samples how busy each link is, until stop is called. The timeline has a row for each node, and a digit
// for each 40th of the link's time: the tenths of the bandwidth that were used, or "#" from 95 %.
func (c *crowd) recordTimeline() (stop func() string) {
	const samplesPerLinkTime = 40
	capacity := c.mib * (1 << 20) / samplesPerLinkTime
	drawLoad := func(bytes int64) byte { return "0123456789#"[min(10, int(10*float64(bytes)/capacity+0.5))] }
	up := make([][]byte, len(c.hosts))
	down := make([][]byte, len(c.hosts))
	previous := make([]simnet.Traffic, len(c.hosts))
	stopped := make(chan struct{})
	var sampling sync.WaitGroup
	sampling.Go(func() {
		ticker := time.NewTicker(c.linkTime() / samplesPerLinkTime)
		defer ticker.Stop()
		for {
			select {
			case <-stopped:
				return
			case <-ticker.C:
			}
			for i, host := range c.hosts {
				traffic := host.Traffic()
				up[i] = append(up[i], drawLoad(traffic.Sent()-previous[i].Sent()))
				down[i] = append(down[i], drawLoad(traffic.Received-previous[i].Received))
				previous[i] = traffic
			}
		}
	})
	return func() string {
		close(stopped)
		sampling.Wait()
		timeline := "timeline of the links:\n"
		for i := range c.hosts {
			timeline += fmt.Sprintf("n%-3d out %s  in %s\n", i, up[i], down[i])
		}
		return timeline
	}
}
