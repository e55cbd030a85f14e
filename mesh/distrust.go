package mesh

import (
	"fmt"
	"sync"
	"time"

	"github.com/opencontainers/go-digest"
)

const (
	// suspectTTL is how long a node that sent wrong bytes of a blob is asked
	// for that blob last. Its copy may be mended in the meantime, and where it
	// is not, one more download fails before the node is asked last again.
	suspectTTL = 10 * time.Minute
	// maxSuspects bounds the memory; beyond it the oldest doubt goes.
	maxSuspects = 1024
)

// suspectList is which nodes sent wrong bytes of what: one damaged copy must not hide the
// good ones for long. It is a matter of order only; a doubted node is still
// asked when no other serves. The zero value is ready.
type suspectList struct {
	mu    sync.Mutex
	since map[suspectKey]time.Time
}

type suspectKey struct {
	node   string
	digest digest.Digest
}

// add reports whether the doubt is new.
func (t *suspectList) add(k suspectKey, now time.Time) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	at, known := t.since[k]
	if t.since == nil {
		t.since = map[suspectKey]time.Time{}
	}
	if !known && len(t.since) == maxSuspects {
		oldest, first := suspectKey{}, now
		for k, at := range t.since {
			if !at.After(first) {
				oldest, first = k, at
			}
		}
		delete(t.since, oldest)
	}
	t.since[k] = now
	return !known || now.Sub(at) >= suspectTTL
}

// forBlob returns the nodes that are doubted about d, and since when.
func (t *suspectList) forBlob(d digest.Digest) map[string]time.Time {
	t.mu.Lock()
	defer t.mu.Unlock()
	var nodes map[string]time.Time
	for k, at := range t.since {
		switch {
		case time.Since(at) >= suspectTTL:
			delete(t.since, k)
		case k.digest == d:
			if nodes == nil {
				nodes = map[string]time.Time{}
			}
			nodes[k.node] = at
		}
	}
	return nodes
}

// markSuspect has node asked last for d from now on, and says so once.
func (b *Blobs) markSuspect(node string, d digest.Digest, reason string) {
	if b.suspects.add(suspectKey{node, d}, time.Now()) {
		b.log.Warn("a node may have sent wrong bytes of a blob; it is asked last for this blob", "node", node, "digest", d, "why", reason)
	}
}

// Lied doubts every node that had a part in the blob: one of them was wrong. The
// next download takes all of it from one node and knows more.
func (dl *download) Lied() {
	why := "it sent wrong bytes"
	if n := len(dl.contributors); n > 1 {
		why = fmt.Sprintf("it or another of %d nodes sent wrong bytes", n)
	}
	for id := range dl.contributors {
		dl.b.markSuspect(id, dl.digest, why)
	}
}
