package deltas

import (
	"crypto/sha256"
	"sync"
	"sync/atomic"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/mesh/delta"
	"github.com/flotilla-registry/flotilla/mesh/recode"
)

const (
	// maxDeltaCacheBytes limits the total size of the cached deltas. maxDeltaCacheEntries limits
	// their number, including cached failures.
	maxDeltaCacheBytes   = 1 << 30
	maxDeltaCacheEntries = 1024
	// deltaCacheTTL is how long an unused delta, or a failure to make one, stays in the cache.
	deltaCacheTTL = time.Hour
)

// deltaCache holds the deltas that this node is encoding or has encoded, one per pair of blob and
// base. Each is encoded once, however many nodes request it, and they read it while it grows.
type deltaCache struct {
	selectSlot chan struct{} // semaphore: one base selection at a time
	recipeSlot chan struct{} // semaphore: one recipe check at a time
	encodeSlot chan struct{} // semaphore: one encoding at a time
	indexes    sync.Pool     // reuses *delta.Index values, which are large
	computed   atomic.Int64
	progress   progressMeter // advances while any encoding does

	mu      sync.Mutex
	entries map[deltaKey]*cachedDelta
	closed  bool
}

type deltaKey struct {
	blob   digest.Digest
	base   baseList
	format deltaFormat
	// acceptsTokens is that of the request. It decides what becomes of a gzip layer from an unknown encoder.
	acceptsTokens bool
}

// cachedDelta is a delta that is being encoded or is complete, or a cached failure to encode one.
type cachedDelta struct {
	deltaKey
	id            string
	size          int64 // of the blob
	spool         *spool
	recipeChecked chan struct{} // closed once it is known whether the blob's compression can be reproduced
	hasLeftQueue  atomic.Bool   // the encoding has got the encodeSlot
	wasCancelled  atomic.Bool   // the encoding ended because this node stops
	lacksEnd      atomic.Bool   // the encoding failed, and the spool has no recEnd that says so
	hasEncoder    atomic.Bool   // the recipe is known and is not recode.Tokens, so acceptsTokens does not matter
	checkpoints   checkpointLog

	// deltaCache.mu guards the fields below.
	failure   string // the delta result that says why encoding failed, or ""
	isPartial bool   // the delta saves bytes before its failure, so it is sent like a complete one
	done      bool
	selection [sha256.Size]byte // hash of the recipe and the joinedBase; zero until that is selected
	users     int
	lastUsed  time.Time
}

// refusal returns the delta result that says why m is not sent, or "". The caller holds deltaCache.mu.
func (m *cachedDelta) refusal() string {
	if m.isPartial {
		return ""
	}
	return m.failure
}

func newDeltaCache() deltaCache {
	return deltaCache{
		selectSlot: make(chan struct{}, 1), recipeSlot: make(chan struct{}, 1), encodeSlot: make(chan struct{}, 1),
		entries: map[deltaKey]*cachedDelta{}, indexes: sync.Pool{New: func() any { return new(delta.Index) }},
	}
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
		case m.format != deltaFormat1 && len(m.base.digests()) < len(q.bases): // a further base may give a smaller delta
		case m.refusal() == "":
			m.users++
			m.lastUsed = time.Now()
			return m, ResultReused
		case refused == "" && m.failure == ResultUnknownEncoder: // other failures apply only to this base
			refused = m.failure
		}
	}
	return nil, refused
}

// acquireEquivalentDelta records that m is encoded from base. It returns a complete delta with the same blob,
// format, recipe and base, which the caller must release, or nil. Sites offer different candidate bases, depending on
// what else they hold, but the sender usually selects the same base from them.
func (c *deltaCache) acquireEquivalentDelta(m *cachedDelta, recipe recode.Recipe, base joinedBase) *cachedDelta {
	c.mu.Lock()
	defer c.mu.Unlock()
	m.selection = sha256.Sum256(append([]byte(recipe.String()+"\n"), base.marshal()...))
	for _, twin := range c.entries {
		if twin.done && twin.failure == "" && twin.blob == m.blob && twin.format == m.format && twin.selection == m.selection {
			twin.users++
			return twin
		}
	}
	return nil
}

// removeExpired removes the entries that were unused for deltaCacheTTL. The caller holds c.mu.
func (c *deltaCache) removeExpired(now time.Time) {
	for _, m := range c.entries {
		if m.done && m.users == 0 && now.Sub(m.lastUsed) >= deltaCacheTTL {
			c.remove(m)
		}
	}
}

// remove deletes an unused entry and its files. The caller holds c.mu.
func (c *deltaCache) remove(m *cachedDelta) {
	delete(c.entries, m.deltaKey)
	m.spool.close()
}

// freeIfUseless deletes the files of m once it has no users and has failed or left the cache. The
// caller holds c.mu.
func (c *deltaCache) freeIfUseless(m *cachedDelta) {
	if m.done && m.users == 0 && (m.refusal() != "" || c.entries[m.deltaKey] != m) {
		m.spool.close()
	}
}

// makeRoom evicts the least recently used deltas until n more bytes fit. It returns false if the
// deltas in use leave too little room.
func (c *deltaCache) makeRoom(n int64) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	for {
		var sum int64
		var oldest *cachedDelta
		for _, m := range c.entries {
			sum += m.spool.length()
			if m.done && m.users == 0 && (oldest == nil || m.lastUsed.Before(oldest.lastUsed)) {
				oldest = m
			}
		}
		if sum+n <= maxDeltaCacheBytes && len(c.entries) <= maxDeltaCacheEntries {
			return true
		}
		if oldest == nil {
			return false
		}
		c.remove(oldest)
	}
}

// queueLength returns the number of deltas that are not done. The caller holds c.mu.
func (c *deltaCache) queueLength() (n int) {
	for _, m := range c.entries {
		if !m.done {
			n++
		}
	}
	return n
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

// isQueueFullFor reports whether the encoding queue is full and the cache has no delta of blob that a request
// could share.
func (c *deltaCache) isQueueFullFor(blob digest.Digest) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	for key := range c.entries {
		if key.blob == blob {
			return false
		}
	}
	return c.queueLength() > maxQueuedEncodes
}

// release ends the use of a delta from acquireIfCached, acquireEquivalentDelta or startDelta.
func (c *deltaCache) release(m *cachedDelta) {
	c.mu.Lock()
	defer c.mu.Unlock()
	m.users--
	m.lastUsed = time.Now()
	c.freeIfUseless(m)
}

func (c *deltaCache) failureOf(m *cachedDelta) string {
	c.mu.Lock()
	defer c.mu.Unlock()
	return m.failure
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

// markDone records the outcome of encoding m. Permanent failures stay in the cache; temporary ones
// are removed, so that the next request retries.
func (c *deltaCache) markDone(m *cachedDelta, failure string, isPartial bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	m.failure = failure
	m.isPartial = isPartial
	m.done = true
	m.lastUsed = time.Now()
	m.spool.markEnded()
	select {
	case <-m.recipeChecked:
	default:
		close(m.recipeChecked)
	}
	if failure != "" && failure != ResultUnknownEncoder && failure != ResultNotWorthIt && failure != ResultNoBase {
		delete(c.entries, m.deltaKey)
	}
	c.freeIfUseless(m)
}

// describeWork returns the sender's part of a Workload.
func (c *deltaCache) describeWork() Workload {
	c.mu.Lock()
	defer c.mu.Unlock()
	w := Workload{Computed: c.computed.Load()}
	for _, m := range c.entries {
		job := Job{m.blob, m.size, Progress{Stage: StageQueued}}
		if m.hasLeftQueue.Load() {
			job.Stage = StageComputing
		}
		if !m.done {
			w.Jobs = append(w.Jobs, job)
		}
	}
	return w
}
