package mesh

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

	"github.com/flotilla-registry/flotilla/api/oci"
)

// Failure is why a node could not make its copy of a blob when it last tried.
type Failure struct {
	Digest digest.Digest `json:"digest"`
	Why    string        `json:"why"`
	At     time.Time     `json:"at"`

	spaceNeeded int64 // bytes of disk space, where these were lacking and are known
}

const (
	maxFailures  = 32  // that a node remembers, the latest
	maxReasonLen = 300 // bytes of a reason
)

// failureLog is what a node failed to copy to itself and still lacks. The zero value is
// ready.
type failureLog struct {
	mu       sync.Mutex
	byDigest map[digest.Digest]Failure

	lastRetry atomic.Pointer[time.Time] // see RetryWithRoom
}

// recordResult takes down how an attempt to copy d ended. Its size is 0 where that is not known.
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
	failure := Failure{Digest: d, Why: failureReason(err), At: time.Now()}
	if errors.Is(err, oci.ErrDiskFull) {
		failure.spaceNeeded = max(size, f.byDigest[d].spaceNeeded)
	}
	f.byDigest[d] = failure
	if len(f.byDigest) > maxFailures {
		list := f.sorted()
		delete(f.byDigest, list[len(list)-1].Digest)
	}
}

// retainOnly forgets all failures but those of the blobs that repairs are about to copy.
func (f *failureLog) retainOnly(incoming map[digest.Digest]repairTask) {
	f.mu.Lock()
	defer f.mu.Unlock()
	maps.DeleteFunc(f.byDigest, func(d digest.Digest, _ Failure) bool { return incoming[d].digest == "" })
}

// sorted returns the failures, the latest first. The caller holds f.mu.
func (f *failureLog) sorted() []Failure {
	return slices.SortedFunc(maps.Values(f.byDigest), func(a, b Failure) int { return b.At.Compare(a.At) })
}

// Failures returns why this node could not copy blobs that it still lacks, the latest
// first. A failure is over once another download of the blob makes progress.
func (b *Blobs) Failures() []Failure {
	b.failures.mu.Lock()
	list := b.failures.sorted()
	b.failures.mu.Unlock()
	running := b.Transfers()
	return slices.DeleteFunc(list, func(f Failure) bool {
		return b.local.Has(f.Digest) || slices.ContainsFunc(running, func(t Transfer) bool { return t.Digest == f.Digest && t.Rate > 0 })
	})
}

// RetryWithRoom makes a pass due, and forgets the failures, once the disk has room for the
// blobs that did not fit. It does so seldom: a quota may refuse them again, after their bytes
// have crossed a link.
func (b *Blobs) RetryWithRoom(fits func(bytes int64) bool) {
	needed := int64(0)
	for _, f := range b.Failures() {
		needed += f.spaceNeeded
	}
	if needed == 0 || !fits(needed) {
		return
	}
	b.failures.mu.Lock() // before the pass can note new ones
	defer b.failures.mu.Unlock()
	if b.wakeRateLimited(&b.failures.lastRetry) {
		maps.DeleteFunc(b.failures.byDigest, func(_ digest.Digest, f Failure) bool { return f.spaceNeeded > 0 })
	}
}

// failureReason is an error for people at other nodes: one line of bounded length. Of errors
// that clients may see it is the message, whose causes can be long.
func failureReason(err error) string {
	if errors.Is(err, oci.ErrDiskFull) {
		return "not enough free disk space above the reserve for metadata" // smaller blobs may still fit
	}
	text := err.Error()
	if known := (*oci.Error)(nil); errors.As(err, &known) {
		text = known.Message
	}
	return OneLine(text)
}

// OneLine makes text of another node fit for a line on a terminal.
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
