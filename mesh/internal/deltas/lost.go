package deltas

import (
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/opencontainers/go-digest"
)

const (
	// maxLostEncodings is how many encodings of a delta may break off without a new byte before the blob
	// itself is requested. It allows for a rolling restart, and for a load balancer on a poor link.
	maxLostEncodings = 5
	// lostDeltaTTL is how long they count after the last one.
	lostDeltaTTL = time.Hour
	// maxLostDeltas limits the blobs that lostDeltas remembers.
	maxLostDeltas = 256
)

// lostDeltas detects a sender that crashes whenever it encodes a certain delta, as it does if it runs
// out of memory. Its keep-alives report progress each time, but for another encoding. The record
// outlives a download, because that may fail while the sender is down. The zero value is ready to use.
type lostDeltas struct {
	mu     sync.Mutex
	byBlob map[digest.Digest]lostEncodings
}

type lostEncodings struct {
	ids    []string // the senders' names for them
	lastAt time.Time
}

// add records that the transfer of a delta for blob broke off without delivering a new byte. id identifies
// the sender's encoding of the delta. Each id counts only once, because a repeated id means that only the
// link has failed.
func (l *lostDeltas) add(blob digest.Digest, id string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	maps.DeleteFunc(l.byBlob, func(_ digest.Digest, lost lostEncodings) bool { return time.Since(lost.lastAt) >= lostDeltaTTL })
	if l.byBlob == nil || len(l.byBlob) > maxLostDeltas {
		l.byBlob = map[digest.Digest]lostEncodings{}
	}
	if ids := l.byBlob[blob].ids; id != "" && len(ids) < maxLostEncodings && !slices.Contains(ids, id) {
		l.byBlob[blob] = lostEncodings{append(ids, id), time.Now()}
	}
}

// forget records that the delta for blob has grown.
func (l *lostDeltas) forget(blob digest.Digest) {
	l.mu.Lock()
	defer l.mu.Unlock()
	delete(l.byBlob, blob)
}

// isAtLimit reports whether so many encodings of a delta for blob were lost recently that the blob should be
// requested whole.
func (l *lostDeltas) isAtLimit(blob digest.Digest) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	lost := l.byBlob[blob]
	return len(lost.ids) == maxLostEncodings && time.Since(lost.lastAt) < lostDeltaTTL
}
