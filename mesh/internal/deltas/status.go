package deltas

import (
	"sync"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/mesh/internal/cores"
)

// Stage is what a delta waits for. Its values appear in JSON and in metrics.
type Stage string

const (
	StageQueued     Stage = "queued"     // other deltas come first, or the sender is still fetching the blob
	StageComputing  Stage = "computing"  // the sender chooses the base, or encodes
	StageRebuilding Stage = "rebuilding" // the receiver unpacks the base, or rebuilds the blob
)

// Progress says how far a delta has come.
type Progress struct {
	Stage   Stage
	Percent int // of the stage, from 0 to 99; 0 also if the sender is too old to tell
}

// Job is a delta that this node computes, or has queued for that.
type Job struct {
	Digest digest.Digest // of the blob
	Size   int64         // bytes of the blob
	Progress
}

// Workload describes this node's work on deltas.
type Workload struct {
	Jobs     []Job         // oldest first; without those that another node computes for this one
	Incoming map[Stage]int // the deltas that this node's downloads wait for
	Computed int64         // encodings that have started in this process
	Dropped  int64         // deltas that left the queue because nobody wanted them any more
}

// The parts of a computation begin at these percentages, which are about their usual shares of its time.
const (
	unpackPercent = 25
	encodePercent = 40
)

// jobStatus is the progress of one delta at its sender. It is safe for concurrent use, and its zero value is queued.
type jobStatus struct {
	mu          sync.Mutex
	isRunning   bool
	first, last int   // the percentages at which the current part begins and ends
	done, total int64 // the bytes of layers that it has read, and will probably read
}

// beginStep records that the delta for a blob of the given size has got its turn. Bases are usually as large as the blob.
func (j *jobStatus) beginStep(step cores.Step, size int64) {
	switch step {
	case cores.Search:
		j.beginPart(0, unpackPercent, 2*size)
	case cores.Encode:
		j.beginPart(unpackPercent, encodePercent, size)
	}
}

func (j *jobStatus) beginPart(first, last int, total int64) {
	j.mu.Lock()
	defer j.mu.Unlock()
	j.isRunning = true
	j.first, j.last = first, last
	j.done, j.total = 0, total
}

func (j *jobStatus) endStep() {
	j.mu.Lock()
	defer j.mu.Unlock()
	j.isRunning = false
}

// set takes over the progress that another node reports.
func (j *jobStatus) set(p Progress) {
	if p.Stage == StageQueued {
		j.endStep()
	} else {
		j.beginPart(p.Percent, p.Percent, 0)
	}
}

func (j *jobStatus) addBytes(n int64) {
	j.mu.Lock()
	defer j.mu.Unlock()
	j.done += n
}

func (j *jobStatus) read() Progress {
	j.mu.Lock()
	defer j.mu.Unlock()
	if !j.isRunning {
		return Progress{Stage: StageQueued}
	}
	return Progress{StageComputing, j.first + (j.last-j.first)*toPercent(j.done, j.total)/100}
}

// incomingDeltas holds the progress of the deltas that this node receives. The zero value is ready to use.
type incomingDeltas struct {
	mu     sync.Mutex
	byBlob map[digest.Digest]Progress
}

func (in *incomingDeltas) set(d digest.Digest, p Progress) {
	in.mu.Lock()
	defer in.mu.Unlock()
	if in.byBlob == nil {
		in.byBlob = map[digest.Digest]Progress{}
	}
	in.byBlob[d] = p
}

func (in *incomingDeltas) remove(d digest.Digest) {
	in.mu.Lock()
	defer in.mu.Unlock()
	delete(in.byBlob, d)
}

func (in *incomingDeltas) countByStage() map[Stage]int {
	in.mu.Lock()
	defer in.mu.Unlock()
	counts := map[Stage]int{}
	for _, p := range in.byBlob {
		counts[p.Stage]++
	}
	return counts
}

// ProgressOf returns the progress of the delta from which this node downloads the blob d, and whether there is one.
func (s *Service) ProgressOf(d digest.Digest) (Progress, bool) {
	s.incoming.mu.Lock()
	defer s.incoming.mu.Unlock()
	p, isFound := s.incoming.byBlob[d]
	return p, isFound
}

// Workload returns what this node does for deltas now.
func (s *Service) Workload() Workload {
	w := s.cache.describeWork()
	w.Incoming = s.incoming.countByStage()
	return w
}

// toPercent returns done as a share of total, and at most 99.
func toPercent(done, total int64) int { return int(min(100*done/max(total, 1), 99)) }
