package provenance

import (
	"context"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/mesh/ring"
	"github.com/flotilla-registry/flotilla/node/internal/upstreams"
)

// recorders are the likely fetchers of every blob. Each has a record of its own for each blob.
type recorders struct {
	Peers
	ids     []string
	members []ring.Node
	err     error // returned together with the record

	mu       sync.Mutex
	delay    time.Duration
	requests int
}

func recordAt(id string, d digest.Digest) string { return id + "/" + d.Encoded() }

func (r *recorders) ListMembers() []ring.Node { return r.members }

func (r *recorders) ListLikelyFetchers(*upstreams.Upstream, digest.Digest) []string {
	return slices.Clone(r.ids)
}

func (r *recorders) FetchRecord(_ context.Context, id string, d digest.Digest) ([]string, error) {
	r.mu.Lock()
	r.requests++
	delay := r.delay
	r.mu.Unlock()

	time.Sleep(delay)
	return []string{recordAt(id, d)}, r.err
}

func (r *recorders) setDelay(delay time.Duration) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.delay = delay
}

func newPollingGuard(t *testing.T, r *recorders) *Guard {
	g := newGuard(t, &fakeMesh{})
	g.records.claimPrune() // a prune would delete the records, whose blobs no manifest names
	g.cfg.Peers = r
	return g
}

func TestConcurrentPollsAskEachOtherNodeAboutEachBlob(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := &recorders{ids: []string{"a", "self", "b"}, delay: pollTimeout / 2}
		g := newPollingGuard(t, r)
		held := digest.FromString("held")
		absent := digest.FromString("absent")
		g.cfg.IsHeld = func(d digest.Digest) bool { return d == held }

		// The second round asks only about the absent blob.
		for round, wantRequests := range []int{4, 6} {
			var polls sync.WaitGroup
			for _, d := range []digest.Digest{held, absent} {
				polls.Go(func() {
					isComplete := g.pollRecorders(t.Context(), nil, d)

					got := slices.Sorted(slices.Values(g.ListRecorded(d)))
					if want := []string{recordAt("a", d), recordAt("b", d)}; !isComplete || !slices.Equal(got, want) {
						t.Errorf("a poll is complete: %t, and leaves the record %q; want true and %q", isComplete, got, want)
					}
				})
			}
			polls.Wait()
			synctest.Wait()

			if r.requests != wantRequests {
				t.Errorf("after round %d, the nodes got %d requests, want %d", round+1, r.requests, wantRequests)
			}
		}
	})
}

func TestFailedPollRecordsNothingAndIsRepeated(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := &recorders{ids: []string{"a"}, err: oci.ErrUnavailable}
		g := newPollingGuard(t, r)
		d := digest.FromString("layer")

		for range 2 {
			if isComplete := g.pollRecorders(t.Context(), nil, d); isComplete || len(g.ListRecorded(d)) > 0 {
				t.Errorf("a failed poll is complete: %t, and leaves the record %q; want false and none", isComplete, g.ListRecorded(d))
			}
			synctest.Wait()
		}
	})
}

func TestPollsWaitForASlowNodeAgainOnceItHasAnsweredInTime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := &recorders{ids: []string{"a"}}
		g := newPollingGuard(t, r)

		for _, step := range []struct {
			name       string
			delay      time.Duration
			isComplete bool
		}{
			{"a late answer", 2 * pollTimeout, false},
			{"the first timely answer", pollTimeout / 2, false},
			{"the second timely answer", pollTimeout / 2, true},
		} {
			r.setDelay(step.delay)

			if got := g.pollRecorders(t.Context(), nil, digest.FromString(step.name)); got != step.isComplete {
				t.Errorf("with %s, the poll is complete: %t; want %t", step.name, got, step.isComplete)
			}
			time.Sleep(requestTimeout)
		}
	})
}

func TestRecordsAreCopiedFromEveryOtherLiveNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newPollingGuard(t, &recorders{members: []ring.Node{{ID: "a"}, {ID: "self"}, {ID: "down", Down: true}, {ID: "b"}}})
		d := digest.FromString("layer")

		g.copyRecords(t.Context(), d, g.liveNodes())

		got := slices.Sorted(slices.Values(g.ListRecorded(d)))
		if want := []string{recordAt("a", d), recordAt("b", d)}; !slices.Equal(got, want) {
			t.Errorf("after the copy, the record is %q, want %q", got, want)
		}
	})
}

func TestOnlyANodeThatIsExpectedBackCountsAsDown(t *testing.T) {
	for isOut, want := range map[bool]bool{false: true, true: false} {
		g := newPollingGuard(t, &recorders{members: []ring.Node{{ID: "self"}, {ID: "down", Down: true, Out: isOut}}})

		if got := g.isAnyNodeDown(); got != want {
			t.Errorf("with a node that is down, and out: %t, a node counts as down: %t; want %t", isOut, got, want)
		}
	}
}
