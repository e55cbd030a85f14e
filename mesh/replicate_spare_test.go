package mesh_test

import (
	"net/http"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/bulk"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/mesh"
)

// newFarZones returns a mesh that must survive a zone. Its nodes take the other zones to be 200 ms away.
func newFarZones(t *testing.T, zones ...string) *cluster {
	c := newCluster(t, option{replicas: 3, patience: noTimeouts, config: func(cfg *mesh.BlobsConfig) {
		cfg.MayShareConnections = func() bool { return true }
		cfg.RoundTripTo = func(string) time.Duration { return 200 * time.Millisecond }
	}}, zones...)
	c.surviveZone()
	return c
}

func TestWhenTheSpareCopyOfAJobStarts(t *testing.T) {
	t.Parallel()
	const ms = time.Millisecond
	for name, row := range map[string]struct {
		size                     int
		isPush, doesFirstFail    bool
		firstTakes               time.Duration // the second copy takes 100 ms
		wantSpare, wantConfirmed time.Duration
	}{
		"after the first":        {size: 64 << 10, firstTakes: 300 * ms, wantSpare: 300 * ms, wantConfirmed: 300 * ms},
		"after its failure":      {size: 100, firstTakes: 300 * ms, doesFirstFail: true, wantSpare: 300 * ms, wantConfirmed: 400 * ms},
		"the first is silent":    {size: 100, firstTakes: 5000 * ms, wantSpare: 1000 * ms, wantConfirmed: 1100 * ms},
		"a client's push":        {size: 100, firstTakes: 300 * ms, isPush: true, wantConfirmed: 100 * ms},
		"a blob that isn't tiny": {size: 64<<10 + 1, firstTakes: 300 * ms, wantConfirmed: 100 * ms},
	} {
		t.Run(name, func(t *testing.T) {
			simnet.RunSimulated(t, func(t *testing.T) {
				c := newFarZones(t, "a", "b", "c")
				content := bytesOf(1, row.size)
				d := digest.FromBytes(content)
				began := time.Now()

				var mu sync.Mutex
				var starts []time.Duration
				receive := func(w http.ResponseWriter, r *http.Request, next http.Handler) {
					mu.Lock()
					starts = append(starts, time.Since(began))
					isFirst := len(starts) == 1
					mu.Unlock()

					if r.Header.Get("Flotilla-Gives-Way") != "" {
						t.Error("a copy is sent as background work")
					}
					takes := 100 * ms
					if isFirst {
						takes = row.firstTakes
					}
					time.Sleep(takes)

					if isFirst && row.doesFirstFail {
						w.WriteHeader(http.StatusServiceUnavailable)
						return
					}
					next.ServeHTTP(w, r)
				}
				c.nodes[1].setTamper(onCopyBody(receive))
				c.nodes[2].setTamper(onCopyBody(receive))

				ctx := t.Context()
				if !row.isPush {
					ctx = bulk.NewJobBudget().NewGroup(ctx).Context()
				}
				err := c.nodes[0].push(ctx, content)
				confirmed := time.Since(began).Truncate(100 * ms)
				until(t, "the spare copy is stored", func() bool { return row.doesFirstFail || c.zonesWith(d) == "abc" })

				mu.Lock()
				defer mu.Unlock()
				if spare := starts[1].Truncate(100 * ms); err != nil || spare != row.wantSpare || confirmed != row.wantConfirmed {
					t.Errorf("the second copy starts after %v, and the blob is confirmed after %v with %v; want %v and %v",
						spare, confirmed, err, row.wantSpare, row.wantConfirmed)
				}
			})
		})
	}
}

func TestASilentZoneDelaysAtMostOneBlobOfAJob(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) {
		c := newFarZones(t, "a", "b", "c")
		c.silence(c.nodes[1])
		job := bulk.NewJobBudget().NewGroup(t.Context()).Context()

		var took []time.Duration
		for i := range uint64(10) {
			began := time.Now()
			if err := c.nodes[0].push(job, bytesOf(i, 1000)); err != nil {
				t.Fatal(err)
			}
			took = append(took, time.Since(began))
		}

		slices.Sort(took)
		if took[len(took)-2] >= 200*time.Millisecond {
			t.Errorf("the blobs are confirmed after %v, want at most one to wait for the silent zone", took)
		}
	})
}
