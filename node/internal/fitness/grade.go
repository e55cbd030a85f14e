package fitness

import (
	"cmp"
	"slices"
)

// Grade says how badly a node serves its clients. The numbers are part of the protocol.
type Grade uint8

// The grades, from the best to the worst.
const (
	Fit      Grade = 0
	NoBucket Grade = 5  // evicted layers come only through other nodes; all nodes have it in an outage, so it hides no other grade
	Slow     Grade = 10 // requests succeed, but much more slowly than at other nodes
	NoPushes Grade = 20 // all pulls work
	Stale    Grade = 30 // only pulls of the images that the node knows work
	Unusable Grade = 40 // clients cannot connect or log in
	Unready  Grade = 50 // the node is starting or stopping
)

// Fault is the worst condition of a node. The zero value is no fault.
type Fault struct {
	Grade  Grade
	Reason string // clients without a login can read it
}

func compareFaults(a, b Fault) int { return cmp.Compare(a.Grade, b.Grade) }

const (
	// windowSamples is for how many samples a node must have been fit before others rely on it. It exceeds
	// recoverySamples, so that the first node to recover from a shared fault does not get all clients.
	windowSamples = 10
	// faultSamples is how many samples of the window must have a fault. That takes longer than answerTTL, so no node
	// relies on the earlier answer of one that yields.
	faultSamples = 6
	// recoverySamples is how many better samples in a row end a fault.
	recoverySamples = 4
)

// series turns samples into a fault that does not flap. The zero value has no fault.
type series struct {
	window    [windowSamples]Fault // newest first
	sustained Fault
}

func (s *series) add(sample Fault) {
	copy(s.window[1:], s.window[:])
	s.window[0] = sample
	sorted := s.window
	slices.SortFunc(sorted[:], compareFaults)
	if frequent := sorted[windowSamples-faultSamples]; frequent.Grade > s.sustained.Grade {
		s.sustained = frequent
	}
	if recent := slices.MaxFunc(s.window[:recoverySamples], compareFaults); recent.Grade <= s.sustained.Grade {
		s.sustained = recent
	}
}

// findWorstGrade returns the worst grade of the window, which is never better than the sustained one.
func (s *series) findWorstGrade() Grade { return slices.MaxFunc(s.window[:], compareFaults).Grade }
