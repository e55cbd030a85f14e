package reconcile

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/opencontainers/go-digest"
)

// Whenever repairs are popped, each one is either popped once, or lies behind its rank's resume point.
func TestRepairQueueLosesNothing(t *testing.T) {
	for seed := range uint64(200) {
		rng := rand.New(rand.NewPCG(seed, 0))
		q := repairQueue{limit: 1 + rng.IntN(40)}
		var pushed []repairTask
		popped := map[digest.Digest]bool{}
		for i := range 50 {
			pushed = append(pushed, repairTask{digest: digest.Digest(fmt.Sprintf("%02d", i)), copies: rng.IntN(4)})
			q.push(pushed[i])
			if tasks, _ := q.all(); len(tasks) > q.limit {
				t.Fatalf("seed %d: %d repairs are queued", seed, len(tasks))
			}
			if seed%2 == 0 && rng.IntN(3) == 0 {
				r, _ := q.pop(rankNoCopy - 1)
				popped[r.digest] = true
			}
		}
		var ranks []int
		for r, ok := q.pop(rankNoCopy); ok; r, ok = q.pop(rankNoCopy) {
			popped[r.digest], ranks = true, append(ranks, r.urgencyRank())
		}
		for _, r := range pushed {
			after, isTruncated := q.resumePoint(r.urgencyRank())
			if isResumed := isTruncated && r.digest > after; isResumed == popped[r.digest] {
				t.Fatalf("seed %d: repair %s is popped and resumed: %t", seed, r.digest, isResumed)
			}
			if seed%2 == 1 && !popped[r.digest] && r.urgencyRank() < slices.Max(ranks) {
				t.Fatalf("seed %d: repair %s was dropped for a less urgent one", seed, r.digest)
			}
		}
	}
}

func TestRepairOrder(t *testing.T) {
	q := repairQueue{limit: 4}
	for _, copies := range []int{0, 2, 1, 3} {
		q.push(repairTask{copies: copies})
	}
	var got []int
	for r, ok := q.pop(rankNoCopy); ok; r, ok = q.pop(rankNoCopy) {
		got = append(got, r.copies)
	}
	if !slices.Equal(got, []int{1, 2, 3, 0}) {
		t.Errorf("order %v, want fewest copies first and the hopeless last", got)
	}
}
