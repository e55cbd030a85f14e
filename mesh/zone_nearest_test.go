package mesh_test

import (
	"net/http"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/mesh"
	"github.com/flotilla-registry/flotilla/mesh/ring"
)

// unequalZones is a reader without a share, 10 ms from one owner and 200 ms from the other.
type unequalZones struct {
	*cluster
	reader, near, far *member
}

func newUnequalZones(t *testing.T, zoneRate int64) unequalZones {
	roundTrips := map[string]time.Duration{uuid(1): 10 * time.Millisecond, uuid(2): 200 * time.Millisecond}
	c := newCluster(t, option{replicas: 2, config: func(cfg *mesh.BlobsConfig) {
		cfg.ZoneRate = zoneRate
		cfg.RoundTripTo = func(id string) time.Duration { return roundTrips[id] }
	}}, "-d", "a", "b")
	for id, roundTrip := range roundTrips {
		simnet.Of(t).Delay(uuid(0), id, roundTrip/2)
	}
	return unequalZones{cluster: c, reader: c.nodes[0], near: c.nodes[1], far: c.nodes[2]}
}

// slowDownNear gives the near owner an uplink of 1 Mbit/s.
func (z unequalZones) slowDownNear(t *testing.T) {
	simnet.Of(t).Host(z.reader.id).SetBandwidth(1e9, 1e9)
	simnet.Of(t).Host(z.near.id).SetBandwidth(1e6, 1e9)
}

func TestNearZoneIsReadFirstUnlessItFails(t *testing.T) {
	t.Parallel()
	const blobs, size = 8, 256 << 10
	refuse := func(w http.ResponseWriter, _ *http.Request, _ http.Handler) {
		w.WriteHeader(http.StatusServiceUnavailable)
	}
	answerLate := func(w http.ResponseWriter, r *http.Request, next http.Handler) {
		time.Sleep(2 * time.Second)
		next.ServeHTTP(w, r)
	}
	for name, row := range map[string]struct {
		zoneRate         int64
		disturb          func(*testing.T, unequalZones)
		minNear, maxNear int64 // blobs
		maxTime          time.Duration
	}{
		"healthy": {minNear: blobs, maxNear: blobs, maxTime: time.Second},
		"slow":    {disturb: func(t *testing.T, z unequalZones) { z.slowDownNear(t) }, maxNear: 1, maxTime: 6 * time.Second},
		"limited": {zoneRate: 1 << 20, minNear: 2, maxNear: blobs - 2, maxTime: 4 * time.Second},
		"busy":    {disturb: func(_ *testing.T, z unequalZones) { z.near.setTamper(exceptPings(refuse)) }, maxTime: 4 * time.Second},
		"late":    {disturb: func(_ *testing.T, z unequalZones) { z.near.setTamper(exceptPings(answerLate)) }, maxNear: 1, maxTime: 6 * time.Second},
		"dead":    {disturb: func(_ *testing.T, z unequalZones) { z.near.kill() }, maxTime: 4 * time.Second},
		"down":    {disturb: func(_ *testing.T, z unequalZones) { z.setDown(z.near, true) }, maxTime: 4 * time.Second},
		"silent":  {disturb: func(t *testing.T, z unequalZones) { simnet.Of(t).Hold(z.reader.id, z.near.id) }, maxTime: 7 * time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			simnet.RunSimulated(t, func(t *testing.T) {
				z := newUnequalZones(t, row.zoneRate)
				if row.disturb != nil {
					row.disturb(t, z)
				}

				began := time.Now()
				for seed := range uint64(blobs) {
					content := bytesOf(seed, size)
					z.near.hold(t, content)
					z.far.hold(t, content)
					z.reader.mustRead(t, content)
				}

				took := time.Since(began)
				received, _ := z.trafficBetween("a", "d", mesh.CausePull)
				if near := received / size; near < row.minNear || near > row.maxNear || took > row.maxTime {
					t.Errorf("%d of %d blobs came from the near zone, and all took %v; want %d to %d, within %v",
						near, blobs, took, row.minNear, row.maxNear, row.maxTime)
				}
			})
		})
	}
}

// TestReplacementCopiesFromItsZone removes a dead node, whose blobs its neighbour has too, and starts another.
func TestReplacementCopiesFromItsZone(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) {
		c, names := newReconcilingCluster(t, option{replicas: 3}, "a", "a", "b", "b", "-b")
		dead, survivor, replacement := c.nodes[2], c.nodes[3], c.nodes[4]
		c.surviveZone()
		blobs := c.spread(t, names, 24)
		wasInZone := map[digest.Digest]bool{}
		for _, d := range blobs {
			wasInZone[d] = survivor.holds(d)
		}

		dead.kill()
		c.change(func(members []ring.Node) []ring.Node { return append(members[:2], members[3:]...) })
		c.set(replacement, func(n *ring.Node) { n.Weight = 1 })
		for _, p := range []*member{replacement, survivor} {
			p.reconcile(t)
		}

		var needed int64
		for i, d := range blobs {
			if !survivor.holds(d) && !replacement.holds(d) {
				t.Errorf("blob %d is missing in the zone of the replacement", i)
			}
			if !wasInZone[d] {
				needed += int64(1000 + 100*i)
			}
		}
		if crossed := c.countBlobBytesCrossed(); crossed != needed {
			t.Errorf("%d bytes crossed; want the %d that only the dead node had in its zone", crossed, needed)
		}
	})
}
