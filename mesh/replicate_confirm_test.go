package mesh_test

import (
	"context"
	"errors"
	"net/http"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/bulk"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/mesh"
	"github.com/flotilla-registry/flotilla/mesh/ring"
)

// noTimeouts keeps every timeout from firing, so that a test passes only if nothing waits for one.
var noTimeouts = mesh.Patience{Answer: time.Hour, Gateway: time.Hour, Stall: time.Hour, Durable: time.Hour, Pause: 10 * time.Millisecond}

// surviveZone sets the goal, and makes witnesses of the nodes in zone w.
func (c *cluster) surviveZone() {
	c.change(func(members []ring.Node) []ring.Node {
		c.zoneGoal = true
		for i := range members {
			members[i].IsWitness = members[i].Zone == "w"
		}
		return members
	})
}

func (c *cluster) inZone(zone string) []*member {
	return slices.DeleteFunc(slices.Clone(c.nodes), func(p *member) bool { return c.zone(p.id) != zone })
}

// silence makes the nodes accept requests and never answer, without gossip noticing.
func (c *cluster) silence(nodes ...*member) {
	for _, p := range nodes {
		p.setTamper(func(http.ResponseWriter, *http.Request, http.Handler) { <-c.over })
	}
}

// zonesWith returns the zones that hold d, in alphabetical order.
func (c *cluster) zonesWith(d digest.Digest) string {
	var zones []string
	for _, id := range c.holders(d) {
		zones = append(zones, c.zone(id))
	}
	slices.Sort(zones)
	return strings.Join(slices.Compact(zones), "")
}

func TestPushWaitsForSecondZone(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, option{replicas: 3}, "a", "a", "b", "-w")
		c.surviveZone()
		var isAnswered atomic.Bool
		content := bytesOf(1, 200_000)
		d := digest.FromBytes(content)
		c.nodes[2].setTamper(onCopyBody(func(w http.ResponseWriter, r *http.Request, next http.Handler) {
			until(t, "the local copy is placed", func() bool { return c.nodes[0].blobs.Stats().CopiesPlaced > 0 })
			if r.Header.Get("Flotilla-Gives-Way") != "" || r.Header.Get("Expect") != "" || isAnswered.Load() {
				t.Errorf("the push was answered first (%v), or its copy is sent with %v", isAnswered.Load(), r.Header)
			}
			next.ServeHTTP(w, r)
		}))
		err := c.nodes[0].push(t.Context(), content)
		isAnswered.Store(true)
		if err != nil || !c.nodes[2].holds(d) {
			t.Fatalf("answered with %v while zones %q hold the blob", err, c.zonesWith(d))
		}
	})
}

func TestOnlyAJobIsRetriedLongerWhileOtherCopiesCrossTheLink(t *testing.T) {
	t.Parallel()
	patience := mesh.Patience{Stall: 10 * time.Second, Durable: time.Minute}
	for name, row := range map[string]struct {
		failsFor, othersArriveFor time.Duration
		failsAfter                time.Duration // in each attempt
		isPush, wantConfirmed     bool
	}{
		"a short break":              {failsFor: 8 * time.Second, wantConfirmed: true},
		"a broken link":              {failsFor: 15 * time.Second},
		"a congested link":           {failsFor: 50 * time.Second, othersArriveFor: 45 * time.Second, wantConfirmed: true},
		"a push on that link":        {failsFor: 50 * time.Second, othersArriveFor: 45 * time.Second, isPush: true},
		"a link that breaks later":   {failsFor: 50 * time.Second, othersArriveFor: 30 * time.Second},
		"starved copies":             {failsFor: 35 * time.Second, failsAfter: 11 * time.Second, wantConfirmed: true},
		"a starved push":             {failsFor: 35 * time.Second, failsAfter: 11 * time.Second, isPush: true},
		"copies that always starve":  {failsFor: 100 * time.Second, failsAfter: 11 * time.Second},
		"a copy that never succeeds": {failsFor: 70 * time.Second, othersArriveFor: 70 * time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			simnet.RunSimulated(t, func(t *testing.T) {
				c := newCluster(t, option{replicas: 2, patience: patience}, "a", "b")
				c.surviveZone()
				content := bytesOf(0, 100)
				began := time.Now()
				c.nodes[1].setTamper(func(w http.ResponseWriter, r *http.Request, next http.Handler) {
					if strings.HasSuffix(r.URL.Path, digest.FromBytes(content).String()) && time.Since(began) < row.failsFor {
						time.Sleep(row.failsAfter)
						w.WriteHeader(http.StatusServiceUnavailable)
						return
					}
					next.ServeHTTP(w, r)
				})

				ctx := t.Context()
				if !row.isPush {
					ctx = bulk.NewJobBudget().NewGroup(ctx).Context()
				}
				result := make(chan error, 1)
				go func() { result <- c.nodes[0].push(ctx, content) }()
				for i := uint64(1); time.Since(began) < row.othersArriveFor; i++ {
					if err := c.nodes[0].push(t.Context(), bytesOf(i, 100)); err != nil {
						t.Error(err)
					}
					time.Sleep(5 * time.Second)
				}

				if err := <-result; (err == nil) != row.wantConfirmed {
					t.Errorf("the push gives %v, want it confirmed: %t", err, row.wantConfirmed)
				}
			})
		})
	}
}

// TestOnlyRaftLowersTheGoal checks that a push fails while the other zone is down, succeeds if that
// zone returns in time, and needs only local copies once the zone is recorded as out.
func TestOnlyRaftLowersTheGoal(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, option{replicas: 3, patience: mesh.Patience{Stall: 3 * time.Second, Pause: 50 * time.Millisecond}}, "a", "a", "b", "-s")
		c.surviveZone()
		pusher, far := c.nodes[0], c.nodes[2]
		c.setDown(far, true)
		if err := pusher.push(t.Context(), bytesOf(1, 1000)); !errors.Is(err, oci.ErrUnavailable) || !strings.Contains(err.Error(), "two zones") {
			t.Fatalf("push while the other zone is down: %v", err)
		}
		content, result := bytesOf(2, 1000), make(chan error)
		go func() { result <- pusher.push(t.Context(), content) }()
		until(t, "the push waits", func() bool { return c.nodes[1].holds(digest.FromBytes(content)) })
		c.setDown(far, false)
		if err := <-result; err != nil || !far.holds(digest.FromBytes(content)) {
			t.Fatalf("push while the other zone returns: %v", err)
		}
		c.set(far, func(n *ring.Node) { n.Down, n.Out, n.Weight = true, true, 0 })
		if err := pusher.push(t.Context(), bytesOf(3, 1000)); err != nil {
			t.Fatalf("push while the other zone is out: %v", err)
		}
	})
}

func TestPushAvoidsVanishedZone(t *testing.T) {
	t.Parallel()
	for _, row := range []struct {
		name         string
		survivesZone bool
		replicas     int
		zones        []string // the push goes through the first node, and zone b vanishes
		owners       map[string]int
		want         string
	}{
		{"by default, a local non-owner confirms", false, 3, []string{"a", "a", "b", "b"}, map[string]int{"b": 2}, "a"},
		{"a third zone that owns nothing of the blob", true, 2, []string{"a", "b", "b", "b", "c"}, map[string]int{"a": 1, "b": 1}, "ac"},
		{"a witness stands in", true, 3, []string{"a", "a", "b", "b", "-w"}, map[string]int{"b": 1}, "aw"},
	} {
		simulateCase(t, row.name, func(t *testing.T) {
			c := newCluster(t, option{replicas: row.replicas, patience: noTimeouts}, row.zones...)
			if row.survivesZone {
				c.surviveZone()
			}
			content, d := contentFor(t, 1000, func(d digest.Digest) bool {
				owners := map[string]int{}
				for _, n := range c.Ring().Owners(d) {
					owners[n.Zone]++
				}
				return owners["b"] == row.owners["b"] && owners["c"] == 0 && slices.Contains(c.owners(d), uuid(0))
			})
			c.silence(c.inZone("b")...)
			if err := c.nodes[0].push(t.Context(), content); err != nil || c.zonesWith(d) != row.want || len(c.holders(d)) < 2 {
				t.Fatalf("answered with %v while %v in zones %q hold the blob", err, c.holders(d), c.zonesWith(d))
			}
		})
	}
}

// TestCopiesSpanTwoDomains covers a blob whose owners share a machine, without the goal.
func TestCopiesSpanTwoDomains(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c, names := newReconcilingCluster(t, option{replicas: 2, config: func(cfg *mesh.BlobsConfig) { cfg.CacheSize = 1 }}, "a", "a", "a")
		c.set(c.nodes[0], func(n *ring.Node) { n.Domain = "x" })
		c.set(c.nodes[1], func(n *ring.Node) { n.Domain = "x" })
		spare := c.nodes[2]
		content, d := contentFor(t, 1000, func(d digest.Digest) bool { return !slices.Contains(c.owners(d), spare.id) })
		spare.setTamper(onCopyBody(func(w http.ResponseWriter, r *http.Request, next http.Handler) {
			until(t, "the other owner has its copy", func() bool { return c.nodes[0].blobs.Stats().CopiesPlaced > 0 })
			next.ServeHTTP(w, r)
		}))
		if err := c.nodes[0].push(t.Context(), content); err != nil || !spare.holds(d) {
			t.Fatalf("answered with %v while %v hold the blob", err, c.holders(d))
		}
		names.want(d, len(content))
		spare.reconcile(t)
		if !spare.holds(d) {
			t.Error("the only copy in a second domain was evicted")
		}
		spare.kill()
		if err := c.nodes[0].push(t.Context(), bytesOf(2, 1000)); err != nil {
			t.Errorf("push with one domain left: %v", err)
		}
	})
}

func TestReturningZoneKeepsItsCopies(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c, names := newReconcilingCluster(t, option{replicas: 2, config: func(cfg *mesh.BlobsConfig) { cfg.CacheSize = 1 }}, "a", "a", "b")
		c.surviveZone()
		content, far := bytesOf(1, 1000), c.nodes[2]
		for _, p := range c.nodes {
			p.hold(t, content)
		}
		names.want(digest.FromBytes(content), len(content))
		c.set(far, func(n *ring.Node) { n.Out, n.Weight = true, 0 })
		far.reconcile(t)
		if !far.holds(digest.FromBytes(content)) {
			t.Error("the only copy in a second zone was evicted")
		}
	})
}

func TestConfirmInTwoZones(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, option{replicas: 2}, "a", "a", "b")
		pusher, far := c.nodes[0], c.nodes[2]
		confirm := func(ds ...digest.Digest) error {
			return pusher.blobs.ConfirmInTwoZones(t.Context(), func() ([]digest.Digest, error) { return ds, nil })
		}
		var ds []digest.Digest
		for i, p := range c.nodes {
			content := bytesOf(uint64(i), 100_000)
			p.hold(t, content)
			ds = append(ds, digest.FromBytes(content))
		}
		if err := confirm(ds...); err != nil || far.requests() > 0 {
			t.Fatalf("without the goal: %v, and %d requests to the other zone", err, far.requests())
		}
		c.surviveZone()
		if err := confirm(ds...); err != nil {
			t.Fatal(err)
		}
		for _, d := range ds {
			if zones := c.zonesWith(d); zones != "ab" {
				t.Errorf("confirmed while zones %q hold %s", zones, d)
			}
		}
		placed := pusher.blobs.Stats().BytesToPeers
		asked := func() int {
			far.mu.Lock()
			defer far.mu.Unlock()
			return len(far.ids)
		}
		before := asked()
		if err := confirm(ds...); err != nil || asked() != before+1 {
			t.Errorf("with all copies in place: %v, %d requests to the other zone, %d bytes sent", err, asked()-before, pusher.blobs.Stats().BytesToPeers-placed)
		}
		if err := confirm(digest.FromString("lost")); !errors.Is(err, oci.ErrManifestBlobUnknown) {
			t.Errorf("a blob that no node holds: %v", err)
		}
	})
}

func TestACancelledConfirmationSendsNoCopies(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) {
		const roundTrip = 200 * time.Millisecond
		c := newCluster(t, option{replicas: 2}, "a", "b")
		c.surviveZone()
		c.delayLinksOfFirstNode(roundTrip)
		content := bytesOf(1, 100)
		for _, p := range c.nodes {
			p.hold(t, content)
		}
		ctx, cancel := context.WithTimeout(t.Context(), roundTrip/2)
		defer cancel()

		err := c.nodes[0].blobs.ConfirmInTwoZones(ctx, func() ([]digest.Digest, error) {
			return []digest.Digest{digest.FromBytes(content)}, nil
		})
		time.Sleep(10 * roundTrip)

		if offers := c.nodes[0].blobs.Stats().CopiesPlaced; !errors.Is(err, oci.ErrUnavailable) || offers > 0 {
			t.Errorf("the confirmation gives %v after offering %d copies, want it unavailable and none", err, offers)
		}
	})
}

// TestEachConditionOfConfirmation gives a blob two copies that fail at most one condition of the write quorum. No
// node accepts a further copy at first, so ConfirmInTwoZones can succeed only by counting these.
func TestEachConditionOfConfirmation(t *testing.T) {
	t.Parallel()
	const a1, a2, b1, b2, site, witness = 0, 1, 2, 3, 4, 5 // a1 and b1 own the blob
	drain := func(n *ring.Node) { n.Leaves = true }
	for name, row := range map[string]struct {
		via      int
		holders  [2]int
		change   func(*ring.Node) // of the second holder; may be nil
		isSilent bool             // the second holder does not say what it holds
		isQuorum bool
	}{
		"both owners":                        {via: a1, holders: [2]int{a1, b1}, isQuorum: true},
		"both owners, asked by a third node": {via: a2, holders: [2]int{a1, b1}, isQuorum: true},
		"two zones, but no owner":            {via: a1, holders: [2]int{a2, b2}, isQuorum: true},
		"a witness is the second zone":       {via: witness, holders: [2]int{a1, witness}, isQuorum: true},
		"both in this zone":                  {via: a1, holders: [2]int{a1, a2}},
		"both in the other zone":             {via: a1, holders: [2]int{b1, b2}},
		"the second zone has no weight":      {via: site, holders: [2]int{a1, site}},
		"a holder drains":                    {via: a1, holders: [2]int{a1, b1}, change: drain},
		"this node drains":                   {via: a1, holders: [2]int{b1, a1}, change: drain},
		"a holder is down":                   {via: a1, holders: [2]int{a1, b1}, change: func(n *ring.Node) { n.Down = true }},
		"a holder is silent":                 {via: a1, holders: [2]int{a1, b1}, isSilent: true},
	} {
		simulateCase(t, name, func(t *testing.T) {
			c := newCluster(t, option{replicas: 2, patience: mesh.Patience{Stall: time.Second}}, "a", "a", "b", "b", "-s", "-w")
			c.surviveZone()
			content, d := contentFor(t, 1000, func(d digest.Digest) bool { return slices.Equal(c.owners(d), []string{uuid(a1), uuid(b1)}) })
			second := c.nodes[row.holders[1]]
			c.nodes[row.holders[0]].hold(t, content)
			second.hold(t, content)
			if row.change != nil {
				c.set(second, row.change)
			}
			var acceptsCopies atomic.Bool
			for _, p := range c.nodes {
				p.setTamper(func(w http.ResponseWriter, r *http.Request, next http.Handler) {
					if (row.isSilent && p == second) || (r.Method == http.MethodPut && !acceptsCopies.Load()) {
						w.WriteHeader(http.StatusServiceUnavailable)
						return
					}
					next.ServeHTTP(w, r)
				})
			}
			list := func() ([]digest.Digest, error) { return []digest.Digest{d}, nil }
			if err := c.nodes[row.via].blobs.ConfirmInTwoZones(t.Context(), list); (err == nil) != row.isQuorum {
				t.Fatalf("with only these copies: %v", err)
			}
			acceptsCopies.Store(true)
			if err := c.nodes[row.via].blobs.ConfirmInTwoZones(t.Context(), list); err != nil || (len(c.holders(d)) == 2) != row.isQuorum {
				t.Errorf("once copies are accepted: %v, held by %v", err, c.holders(d))
			}
		})
	}
}

func TestHasLiveCopy(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, option{replicas: 2}, "a", "b", "b", "-s")
		holder, site := c.nodes[1], c.nodes[3]
		content, d := contentFor(t, 1000, func(d digest.Digest) bool { return !slices.Contains(c.owners(d), holder.id) })
		holder.hold(t, content)
		if !site.blobs.HasLiveCopy(t.Context(), d) || c.crossZoneBytes.Load() > 0 {
			t.Errorf("in a healthy mesh, a site denies the blob or sent %d bytes", c.crossZoneBytes.Load())
		}
		if !c.nodes[0].blobs.HasLiveCopy(t.Context(), d) {
			t.Error("the copy of a node that is no owner was not found")
		}
		if !site.blobs.HasProvenCopy(t.Context(), d) {
			t.Error("a site finds no proof of a copy in another zone")
		}
		holder.kill()
		if !c.nodes[0].blobs.HasLiveCopy(t.Context(), d) {
			t.Error("the blob is denied although its holder has not answered, and is not known to be down")
		}
		for _, p := range []*member{c.nodes[0], site} {
			if p.blobs.HasProvenCopy(t.Context(), d) {
				t.Errorf("node %s takes a link or silence for a proof", p.id)
			}
		}
		c.setDown(holder, true)
		for _, p := range []*member{c.nodes[0], site} {
			if p.blobs.HasLiveCopy(t.Context(), d) {
				t.Errorf("node %s claims a blob whose holder is down", p.id)
			}
		}
	})
}
