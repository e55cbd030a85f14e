package reconcile

import (
	"errors"
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"
	"unicode"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

// Failure describes a node's last failed attempt to download a blob that it should hold.
type Failure struct {
	Digest digest.Digest `json:"digest"`
	Why    string        `json:"why"`
	At     time.Time     `json:"at"`

	spaceNeeded int64 // bytes of disk space required, if the disk was full and the size is known
}

const (
	maxFailures  = 32  // how many of the latest failures a node remembers
	maxReasonLen = 300 // length limit of a reason, in bytes
)

// failureLog records the blobs that this node failed to download and still lacks. The zero value is
// ready to use.
type failureLog struct {
	mu       sync.Mutex
	byDigest map[digest.Digest]Failure

	lastRetry atomic.Pointer[time.Time] // when RetryWithRoom last triggered a pass
}

// recordResult records a failed download of d, or clears the failure if err is nil. size is 0 if
// unknown.
func (f *failureLog) recordResult(d digest.Digest, size int64, err error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if err == nil {
		delete(f.byDigest, d)
		return
	}
	if f.byDigest == nil {
		f.byDigest = map[digest.Digest]Failure{}
	}
	entry := Failure{Digest: d, Why: failureReason(err), At: time.Now()}
	if errors.Is(err, oci.ErrDiskFull) {
		entry.spaceNeeded = max(size, f.byDigest[d].spaceNeeded)
	}
	f.byDigest[d] = entry
	if len(f.byDigest) > maxFailures {
		list := f.sorted()
		delete(f.byDigest, list[len(list)-1].Digest)
	}
}

// retainOnly forgets all failures except those of the given repairs.
func (f *failureLog) retainOnly(incoming map[digest.Digest]repairTask) {
	f.mu.Lock()
	defer f.mu.Unlock()
	maps.DeleteFunc(f.byDigest, func(d digest.Digest, _ Failure) bool { return incoming[d].digest == "" })
}

// sorted returns the failures, latest first. The caller holds f.mu.
func (f *failureLog) sorted() []Failure {
	return slices.SortedFunc(maps.Values(f.byDigest), func(a, b Failure) int { return b.At.Compare(a.At) })
}

// ListFailures returns the failed downloads of blobs that this node lacks and is not receiving, latest first.
func (rc *Reconciler) ListFailures() []Failure {
	rc.failures.mu.Lock()
	list := rc.failures.sorted()
	rc.failures.mu.Unlock()
	running := rc.copier.Transfers()
	return slices.DeleteFunc(list, func(f Failure) bool {
		return rc.local.Has(f.Digest) || slices.ContainsFunc(running, func(t Transfer) bool { return t.Digest == f.Digest && t.Rate > 0 })
	})
}

// findSmallestRefusal returns the size of the smallest blob that this node lacks because it did not fit.
func (rc *Reconciler) findSmallestRefusal() (size int64, ok bool) {
	for _, f := range rc.ListFailures() {
		if f.spaceNeeded > 0 && (!ok || f.spaceNeeded < size) {
			size, ok = f.spaceNeeded, true
		}
	}
	return size, ok
}

// RetryWithRoom makes a pass due once all blobs that did not fit do, at most once in minWakeInterval.
func (rc *Reconciler) RetryWithRoom(fits func(bytes int64) bool) {
	needed := int64(0)
	for _, f := range rc.ListFailures() {
		needed += f.spaceNeeded
	}
	if needed == 0 || !fits(needed) {
		return
	}
	rc.failures.mu.Lock() // lock first, so that the new pass's failures are not cleared too
	defer rc.failures.mu.Unlock()
	if rc.wakeRateLimited(&rc.failures.lastRetry) {
		maps.DeleteFunc(rc.failures.byDigest, func(_ digest.Digest, f Failure) bool { return f.spaceNeeded > 0 })
	}
}

// failureReason formats err as one short line for status output. For an oci.Error it uses only the
// message, because the causes can be long.
func failureReason(err error) string {
	if errors.Is(err, oci.ErrDiskFull) {
		return "not enough free disk space above the reserve for metadata" // not "disk full": smaller blobs may still fit
	}
	text := err.Error()
	if known := (*oci.Error)(nil); errors.As(err, &known) {
		text = known.Message
	}
	return OneLine(text)
}

// OneLine makes text from another node safe for one line of a terminal: it replaces unprintable
// characters and truncates the text.
func OneLine(text string) string {
	text = strings.Map(func(r rune) rune {
		if !unicode.IsPrint(r) {
			return ' '
		}
		return r
	}, text)
	if len(text) > maxReasonLen {
		text = strings.ToValidUTF8(text[:maxReasonLen], "") + "..."
	}
	return text
}
