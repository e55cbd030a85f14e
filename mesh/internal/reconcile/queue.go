package reconcile

import (
	"sync"

	"github.com/opencontainers/go-digest"
)

// maxQueuedRepairs limits the repairs that a pass keeps in memory.
const maxQueuedRepairs = 10_000

// rankNoCopy is the last rank of repairs. The others are the number of copies, less one.
const rankNoCopy = 15

// urgencyRank returns the repair's priority, where 0 is the most urgent. Blobs with the fewest copies come
// first. Blobs without any copy come last, because there is nothing to save and each costs a search.
func (r repairTask) urgencyRank() int {
	if r.copies == 0 {
		return rankNoCopy
	}
	return min(r.copies, rankNoCopy) - 1
}

// repairQueue holds the most urgent repairs of a scan, which adds them in digest order. Once a rank has
// lost a repair for lack of room, it takes no more. So all repairs that it lacks follow those that it
// has, and a second scan can resume behind the last of them. It is safe for concurrent use.
type repairQueue struct {
	mu     sync.Mutex
	limit  int
	length int
	ranks  [rankNoCopy + 1]struct {
		tasks       []repairTask
		lastPopped  digest.Digest
		isTruncated bool
	}
}

// push adds r. If the queue is full, it drops r or the last repair of a less urgent rank.
func (q *repairQueue) push(r repairTask) {
	q.mu.Lock()
	defer q.mu.Unlock()
	own := &q.ranks[r.urgencyRank()]
	for rank := rankNoCopy; !own.isTruncated && q.length == q.limit; rank-- {
		if other := &q.ranks[rank]; other == own {
			own.isTruncated = true
		} else if len(other.tasks) > 0 {
			other.tasks = other.tasks[:len(other.tasks)-1]
			other.isTruncated = true
			q.length--
		}
	}
	if !own.isTruncated {
		own.tasks = append(own.tasks, r)
		q.length++
	}
}

// pop removes the most urgent repair whose rank is at most maxRank.
func (q *repairQueue) pop(maxRank int) (r repairTask, ok bool) {
	q.mu.Lock()
	defer q.mu.Unlock()
	for rank := range maxRank + 1 {
		if list := &q.ranks[rank]; len(list.tasks) > 0 {
			r = list.tasks[0]
			list.tasks = list.tasks[1:]
			list.lastPopped = r.digest
			q.length--
			return r, true
		}
	}
	return r, false
}

// all returns the queued repairs, and whether none was dropped.
func (q *repairQueue) all() (tasks []repairTask, isComplete bool) {
	q.mu.Lock()
	defer q.mu.Unlock()
	isComplete = true
	for i := range q.ranks {
		tasks = append(tasks, q.ranks[i].tasks...)
		isComplete = isComplete && !q.ranks[i].isTruncated
	}
	return tasks, isComplete
}

// resumePoint reports whether repairs of a rank were dropped. Once its queued ones have been popped,
// those are the ones behind the digest after.
func (q *repairQueue) resumePoint(rank int) (after digest.Digest, isTruncated bool) {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.ranks[rank].lastPopped, q.ranks[rank].isTruncated
}

// hasAny reports whether a repair is queued.
func (q *repairQueue) hasAny() bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.length > 0
}

// hasPending reports whether a rank has queued or dropped repairs.
func (q *repairQueue) hasPending(rank int) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	return len(q.ranks[rank].tasks) > 0 || q.ranks[rank].isTruncated
}
