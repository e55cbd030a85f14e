package deltas

import (
	"context"
	"crypto/rand"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/mesh/delta"
	"github.com/flotilla-registry/flotilla/mesh/internal/cores"
)

const (
	// maxDeltaCacheBytes is the total size of the deltas in temporary files beyond which the unused ones go. Only the disk
	// limits those in use, and the stored ones.
	// maxDeltaCacheEntries limits the number of entries, including cached failures.
	maxDeltaCacheBytes   = 1 << 30
	maxDeltaCacheEntries = 1024
	// deltaCacheTTL is how long an unused entry stays. A stored delta is found again without one.
	deltaCacheTTL = time.Hour

	// maxQueuedEncodes limits the deltas of its class and urgency behind which a request may wait. maxQueuedForPatient replaces
	// it for a requester that would only be deferred, and whose delta may turn out to be stored.
	maxQueuedEncodes    = 16
	maxQueuedForPatient = 128
)

// deltaCache holds the deltas that this node is producing or has sent lately, one per blob and offer of
// bases. Each is produced once, however many nodes request it, and they read it while it grows.
type deltaCache struct {
	salt         string        // of the names of this process's encodings
	indexes      sync.Pool     // reuses *delta.Index values, which are large
	progress     progressMeter // advances while any work of this node does
	feedProgress atomic.Int64  // advances while another node works for this one
	computed     atomic.Int64  // see Workload
	dropped      atomic.Int64

	mu      sync.Mutex
	entries map[deltaKey]*cachedDelta
	closed  bool
}

func newDeltaCache() deltaCache {
	return deltaCache{
		salt:    rand.Text(),
		entries: map[deltaKey]*cachedDelta{}, indexes: sync.Pool{New: func() any { return new(delta.Index) }},
	}
}

// readProgress returns a counter that changes while work on any delta advances, here or for this node.
func (c *deltaCache) readProgress() int64 { return c.progress.read() + c.feedProgress.Load() }

// nameEncoding returns the ID of a delta. It stays the same if the delta is dropped and requested again, because a receiver
// takes ever new IDs for a sender that crashes.
func (c *deltaCache) nameEncoding(key deltaKey) string {
	sum := sha256.Sum256(fmt.Append(nil, c.salt, key))
	return hex.EncodeToString(sum[:13])
}

// addUser counts a user, who must release m. The caller holds c.mu.
func (c *deltaCache) addUser(m *cachedDelta, isUrgent bool) {
	m.users++
	m.lastUsed = time.Now()
	if isUrgent {
		m.markUrgent()
	}
}

// touch marks the file of m as used, if it has one. If the disk has evicted that, touch removes m and returns false. The caller
// holds c.mu.
func (c *deltaCache) touch(m *cachedDelta) bool {
	stored := m.stored.Load()
	if stored == nil || stored.file.Touch() {
		return true
	}
	c.remove(m)
	return false
}

// acquireIfCached looks for a cached delta of q.digest whose bases are all in q.bases. On a hit it returns
// the delta, which the caller must release, and ResultReused. For a cached failure it returns nil and the
// reason, and on a miss nil and "".
func (c *deltaCache) acquireIfCached(q Request) (*cachedDelta, string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.removeExpired(time.Now())
	refused := ""
	for _, m := range c.entries {
		switch {
		case m.blob != q.digest || m.format != q.format || !m.base.isSubsetOf(q.bases):
		case m.acceptsTokens != q.acceptsTokens && !m.hasEncoder.Load():
		case len(m.base.digests()) < len(q.bases): // a further base may give a smaller delta
		case !c.touch(m):
		case m.refusal() == "":
			c.addUser(m, q.isUrgent)
			return m, ResultReused
		case refused == "" && m.failure == ResultUnknownEncoder: // other failures apply only to this base
			refused = m.failure
		}
	}
	return nil, refused
}

// acquireTwinOrClaim records the selection of m. It returns the entry that has claimed this selection, which the caller must
// release. If there is none, m claims it.
func (c *deltaCache) acquireTwinOrClaim(m *cachedDelta, selection storedKey) *cachedDelta {
	c.mu.Lock()
	defer c.mu.Unlock()
	m.selection.Store(&selection)
	m.hasClaim = false
	for _, twin := range c.entries {
		if twin.hasClaim && *twin.selection.Load() == selection && c.touch(twin) {
			c.addUser(twin, m.isUrgent())
			return twin
		}
	}
	m.hasClaim = true
	return nil
}

var errUnwanted = errors.New("nobody wants the delta any more")

// waitWhileWanted calls wait with a context that ends with errUnwanted once m has no users. m has then left the cache.
func (c *deltaCache) waitWhileWanted(ctx context.Context, m *cachedDelta, wait func(context.Context) error) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	c.mu.Lock()
	outer := m.cancelWait
	m.cancelWait = cancel
	c.dropIfUnwanted(m)
	c.mu.Unlock()
	defer func() {
		c.mu.Lock()
		defer c.mu.Unlock()
		m.cancelWait = outer
	}()
	if err := context.Cause(ctx); err != nil {
		return err
	}
	return wait(ctx)
}

// dropIfUnwanted ends the wait of m if it has no users. The caller holds c.mu.
func (c *deltaCache) dropIfUnwanted(m *cachedDelta) {
	if m.users == 0 && m.cancelWait != nil {
		c.remove(m)
		m.cancelWait(errUnwanted)
	}
}

// removeExpired removes the entries that were unused for deltaCacheTTL. The caller holds c.mu.
func (c *deltaCache) removeExpired(now time.Time) {
	for _, m := range c.entries {
		if m.done && m.users == 0 && now.Sub(m.lastUsed) >= deltaCacheTTL {
			c.remove(m)
		}
	}
}

// remove takes m out of the cache. Its users can read on. The caller holds c.mu.
func (c *deltaCache) remove(m *cachedDelta) {
	if c.entries[m.deltaKey] == m {
		delete(c.entries, m.deltaKey)
	}
	c.freeIfUseless(m)
}

// freeIfUseless deletes the files of m once it has no users and has failed or left the cache. The
// caller holds c.mu.
func (c *deltaCache) freeIfUseless(m *cachedDelta) {
	if m.done && m.users == 0 && (m.refusal() != "" || c.entries[m.deltaKey] != m) {
		m.spool.close()
	}
}

// makeRoom evicts the least recently used deltas until the cache is within its limits. It returns false if too many
// entries are in use.
func (c *deltaCache) makeRoom() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	for {
		hasFreeEntry := len(c.entries) <= maxDeltaCacheEntries
		var sum int64
		var oldest *cachedDelta
		for _, m := range c.entries {
			length := m.spool.ownLength()
			sum += length
			isEvictable := m.done && m.users == 0 && (length > 0 || !hasFreeEntry)
			if isEvictable && (oldest == nil || m.lastUsed.Before(oldest.lastUsed)) {
				oldest = m
			}
		}
		if oldest == nil || (hasFreeEntry && sum <= maxDeltaCacheBytes) {
			return hasFreeEntry
		}
		c.remove(oldest)
	}
}

// isQueueFull reports whether q, for a blob of the given size, may not start a delta now. The caller holds c.mu.
func (c *deltaCache) isQueueFull(q Request, size int64) bool {
	ahead := 0
	for _, m := range c.entries {
		if !m.done && m.isUrgent() == q.isUrgent && cores.Classify(m.size) == cores.Classify(size) {
			ahead++
		}
	}
	if q.waitsForDelta {
		return ahead > maxQueuedForPatient
	}
	return ahead > maxQueuedEncodes
}

// isPending reports whether a delta of blob is queued or being encoded.
func (c *deltaCache) isPending(blob digest.Digest) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, m := range c.entries {
		if m.blob == blob && !m.done {
			return true
		}
	}
	return false
}

// hasRoomFor reports whether q could start a delta now.
func (c *deltaCache) hasRoomFor(q Request, size int64) bool {
	if !c.makeRoom() {
		return false
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	return !c.isQueueFull(q, size)
}

// release ends the use of a delta from acquireIfCached, acquireTwinOrClaim or startDelta.
func (c *deltaCache) release(m *cachedDelta) {
	c.mu.Lock()
	defer c.mu.Unlock()
	m.users--
	m.lastUsed = time.Now()
	c.dropIfUnwanted(m)
	c.freeIfUseless(m)
}

func (c *deltaCache) failureOf(m *cachedDelta) string {
	c.mu.Lock()
	defer c.mu.Unlock()
	return m.failure
}

// isKept reports whether later requests will find the finished delta m.
func (c *deltaCache) isKept(m *cachedDelta) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return m.isKept && c.touch(m)
}

func (c *deltaCache) refusalOf(m *cachedDelta) string {
	c.mu.Lock()
	defer c.mu.Unlock()
	return m.refusal()
}

// close deletes all deltas. The encoding goroutines must have ended.
func (c *deltaCache) close() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.closed = true
	for _, m := range c.entries {
		m.spool.close()
	}
}

// markDone records the outcome of m. Unless that is kept, the next request retries.
func (c *deltaCache) markDone(m *cachedDelta, outcome deltaOutcome) {
	c.mu.Lock()
	defer c.mu.Unlock()
	m.deltaOutcome = outcome
	m.done = true
	m.lastUsed = time.Now()
	m.spool.markEnded()
	m.markLookedUp()
	close(m.finished)
	if !outcome.isKept {
		c.remove(m)
	}
	c.freeIfUseless(m)
}

// describeWork returns the sender's part of a Workload.
func (c *deltaCache) describeWork() Workload {
	c.mu.Lock()
	defer c.mu.Unlock()
	w := Workload{Computed: c.computed.Load(), Dropped: c.dropped.Load()}
	byArrival := func(a, b *cachedDelta) int { return a.arrivedAt.Compare(b.arrivedAt) }
	for _, m := range slices.SortedFunc(maps.Values(c.entries), byArrival) {
		if !m.done && !m.isForwarded.Load() && m.twin.Load() == nil {
			w.Jobs = append(w.Jobs, Job{m.blob, m.size, m.status.read()})
		}
	}
	return w
}
