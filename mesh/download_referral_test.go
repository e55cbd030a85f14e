package mesh_test

import (
	"bytes"
	"encoding/json"
	"io"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/mesh/line"
)

// TestReferral: a node of another zone gets little from an owner that also feeds a chain in its own
// zone, so it continues from the end of that chain.
func TestReferral(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, option{replicas: 1, silence: time.Minute}, "a", "-a", "-a", "b")
		content := bytesOf(17, 8<<20)
		d := digest.FromBytes(content)
		owner, middle, last, far := c.nodes[0], c.nodes[1], c.nodes[2], c.nodes[3]
		owner.hold(t, content)
		// The chain gets three quarters of the blob at once and the rest after the referral, so that
		// it has its lead and still exists, however slowly the test runs.
		var near, over atomic.Int64 // drops
		nearTicks := make(chan time.Time, len(content)/drop*3/4)
		for range cap(nearTicks) {
			nearTicks <- time.Time{}
		}
		finishChain := sync.OnceFunc(func() { close(nearTicks) })
		defer finishChain()
		var reports atomic.Int64 // of the end of the chain, since the chain has had its lead
		owner.setTamper(func(w http.ResponseWriter, r *http.Request, next http.Handler) {
			switch {
			case r.Method == http.MethodPost && r.Header.Get("X-Caller") == last.id && len(nearTicks) == 0:
				defer reports.Add(1)
			case r.Method != http.MethodGet:
			case r.Header.Get("X-Caller") == far.id:
				drip := time.NewTicker(250 * time.Millisecond)
				defer drip.Stop()
				w = &pacedWriter{w, r.Context(), drip.C, &over}
			default:
				w = &pacedWriter{w, r.Context(), nearTicks, &near}
			}
			next.ServeHTTP(w, r)
		})
		watchGets := func(source, caller *member) func() bool {
			var isAsked atomic.Bool
			source.setTamper(func(w http.ResponseWriter, r *http.Request, next http.Handler) {
				if r.Method == http.MethodGet && r.Header.Get("X-Caller") == caller.id {
					isAsked.Store(true)
				}
				next.ServeHTTP(w, r)
			})
			return isAsked.Load
		}
		hasJoined, isReferred := watchGets(middle, last), watchGets(last, far)

		first := pullAll(t, []*member{middle}, content)
		until(t, "the first takes from the owner", func() bool { return near.Load() > 0 })
		second := pullAll(t, []*member{last}, content)
		until(t, "the second takes from the first", hasJoined)
		// The first request for a referral must succeed. A later one would race with the trial of more connections.
		until(t, "the head knows the lead of the chain", func() bool { return reports.Load() >= 3 })
		third := pullAll(t, []*member{far}, content)
		until(t, "the other zone takes from the end of the chain", isReferred)
		finishChain()
		first.Wait()
		second.Wait()
		third.Wait()
		if got := over.Load() * drop; got > int64(len(content))/2 {
			t.Errorf("the owner sent %d bytes of %d to the other zone", got, len(content))
		}
		until(t, "the end of the chain has sent a range", func() bool {
			return last.countResponses(http.MethodGet, d, http.StatusPartialContent) > 0
		})
	})
}

// TestPlannedChainReportsAtOnce: the zone head has not built a planned chain. Until each node has reported its source, the head
// takes a node in the middle for the end, and another zone would be referred twice.
func TestPlannedChainReportsAtOnce(t *testing.T) {
	t.Parallel()
	// The test compares durations of less than a second.
	simnet.RunSimulated(t, func(t *testing.T) {
		c := newCluster(t, option{replicas: 1, silence: time.Minute}, "a", "-a", "-a", "-a", "b")
		content := bytesOf(19, 4<<20)
		owner, pullers := c.nodes[0], c.nodes[1:4]
		owner.hold(t, content)

		link := time.NewTicker(10 * time.Millisecond)
		defer link.Stop()
		began := time.Now()
		var firstReports sync.Map // node ID -> time since began
		var plannedReports atomic.Int64
		owner.setTamper(func(w http.ResponseWriter, r *http.Request, next http.Handler) {
			if strings.HasSuffix(r.URL.Path, "/line") {
				firstReports.LoadOrStore(r.Header.Get("X-Caller"), time.Since(began))
				body, _ := io.ReadAll(r.Body)
				r.Body = io.NopCloser(bytes.NewReader(body))
				var step line.Step
				if json.Unmarshal(body, &step) == nil && step.IsPlanned && step.From != "" {
					plannedReports.Add(1)
				}
			}
			if r.Method == http.MethodGet {
				w = &pacedWriter{w, r.Context(), link.C, new(atomic.Int64)}
			}
			next.ServeHTTP(w, r)
		})

		pullAll(t, pullers, content).Wait()
		if plannedReports.Load() == 0 {
			t.Fatal("no puller has followed a plan")
		}
		for _, puller := range pullers {
			after, hasReported := firstReports.Load(puller.id)
			if !hasReported || after.(time.Duration) >= line.StepEvery {
				t.Errorf("%s first reported after %v, want less than %v", puller.id, after, line.StepEvery)
			}
		}
	})
}
