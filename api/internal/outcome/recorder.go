package outcome

import (
	"hash/maphash"
	"sync"
	"sync/atomic"
	"time"
)

// Step is a kind of request without which a push or pull cannot succeed.
type Step uint8

// The steps of a push and of a pull.
const (
	PushBlob Step = iota
	PushManifest
	PullManifest
	PullBlob
	stepCount
)

// These bound what a Recorder keeps for each step.
const (
	maxInFlight       = 512
	maxGoodSubjects   = 128
	maxFailedSubjects = 256 // enough to outvote all good ones
)

// bucketsPerWindow is the resolution of the counts. The bucket in progress counts in addition.
const bucketsPerWindow = 3

// Recorder holds the recent outcomes of one node. It is safe for concurrent use.
type Recorder struct {
	window     time.Duration
	isArriving func(digest string) bool
	createdAt  time.Time
	seed       maphash.Seed
	steps      [stepCount]stepRecord
}

// NewRecorder returns a Recorder for which outcomes are recent during window. isArriving reports whether the transfer
// of a blob to this node makes progress. It is asked only about pulls that have long been silent.
func NewRecorder(window time.Duration, isArriving func(digest string) bool) *Recorder {
	return &Recorder{window: window, isArriving: isArriving, createdAt: time.Now(), seed: maphash.MakeSeed()}
}

// readClock returns the age of r, which a change of the system's clock does not affect.
func (r *Recorder) readClock() time.Duration { return time.Since(r.createdAt) }

// failureTTL is how long a failure counts if no request of its step succeeds afterwards. Clients stop after a few
// attempts, and their users need time to look at the status.
func (r *Recorder) failureTTL() time.Duration { return 3 * r.window }

// bucket numbers a part of a window. The first is 1, so that 0 means never.
type bucket uint32

func (r *Recorder) bucketAt(clock time.Duration) bucket {
	return bucket(clock/(r.window/bucketsPerWindow)) + 1
}

func (b bucket) isRecentAt(now bucket) bool { return b != 0 && b+bucketsPerWindow >= now }

// windowCounter counts recent events without a lock. Each element has a bucket in its upper half, and that bucket's count below.
type windowCounter [bucketsPerWindow + 1]atomic.Uint64

func (c *windowCounter) add(now bucket, n int) {
	element := &c[int(now)%len(c)]
	if old := element.Load(); bucket(old>>32) < now {
		element.CompareAndSwap(old, uint64(now)<<32) // if it fails, another event has begun the bucket
	}
	element.Add(uint64(n))
}

func (c *windowCounter) sum(now bucket) (n int) {
	for i := range c {
		if value := c[i].Load(); bucket(value >> 32).isRecentAt(now) {
			n += int(uint32(value))
		}
	}
	return n
}

// stepRecord holds the outcomes of one step. Failures are numbered, which orders them and the successes even
// where the clock cannot.
type stepRecord struct {
	inFlight [maxInFlight]atomic.Pointer[Attempt]

	successes      windowCounter
	goodSubjects   [maxGoodSubjects]success // by hash; a subject may displace another
	lastFailure    atomic.Uint64            // number of the latest failure
	succeededAfter atomic.Uint64            // lastFailure at the latest success

	failures       windowCounter
	mu             sync.Mutex
	failedSubjects map[uint64]failure
}

// success is the latest success of a subject. Concurrent writers may mix their fields, which miscounts one subject.
type success struct {
	subject      atomic.Uint64
	bucket       atomic.Uint64
	afterFailure atomic.Uint64 // stepRecord.lastFailure at that time
}

// failure is the series of failures of one subject since its last success.
type failure struct {
	reason      string        // of the last
	at          time.Duration // of the last, by Recorder.readClock
	first, last uint64        // their numbers
	streak      int           // how many; a hang counts as minFailures
}

func (s *stepRecord) addSuccess(subject uint64, now bucket) {
	s.successes.add(now, 1)
	lastFailure := s.lastFailure.Load()
	good := &s.goodSubjects[subject%maxGoodSubjects]
	storeIfChanged(&good.subject, subject)
	storeIfChanged(&good.bucket, uint64(now))
	storeIfChanged(&good.afterFailure, lastFailure)
	storeIfChanged(&s.succeededAfter, lastFailure)
}

// storeIfChanged spares the cores that serve a popular image from competing for a cache line.
func storeIfChanged(to *atomic.Uint64, value uint64) {
	if to.Load() != value {
		to.Store(value)
	}
}

// addFailure records f. It continues the subject's series unless that has ended before the time expiredAt.
func (s *stepRecord) addFailure(subject uint64, f failure, now bucket, expiredAt time.Duration) {
	s.failures.add(now, f.streak)
	s.mu.Lock()
	defer s.mu.Unlock()
	f.last = s.lastFailure.Add(1)
	f.first = f.last
	earlier, isKnown := s.failedSubjects[subject]
	isContinued := isKnown && earlier.at > expiredAt && !s.isResolved(subject, earlier)
	if isContinued {
		f.first = earlier.first
		f.streak += earlier.streak
	}
	if s.failedSubjects == nil {
		s.failedSubjects = map[uint64]failure{}
	}
	if !isKnown && len(s.failedSubjects) == maxFailedSubjects {
		s.dropOldestFailureLocked()
	}
	s.failedSubjects[subject] = f
}

// isResolved reports whether subject has succeeded since its failure f.
func (s *stepRecord) isResolved(subject uint64, f failure) bool {
	good := &s.goodSubjects[subject%maxGoodSubjects]
	return good.subject.Load() == subject && good.afterFailure.Load() >= f.last
}

func (s *stepRecord) dropOldestFailureLocked() {
	var oldest uint64
	number := s.lastFailure.Load()
	for subject, f := range s.failedSubjects {
		if f.last < number {
			oldest = subject
			number = f.last
		}
	}
	delete(s.failedSubjects, oldest)
}
