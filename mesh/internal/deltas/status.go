package deltas

import (
	"sync"

	"github.com/opencontainers/go-digest"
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
