package download

import "sync/atomic"

// steering says who may change the source of a download. The package comment has the transitions.
type steering int32

const (
	byZoneHead          steering = iota // a plan may still take over
	byPlan                              // the zone head's instructions are ignored
	byZoneHeadAfterPlan                 // the plan has failed; final
)

// steeringState holds the steering of one download, at first byZoneHead. It is safe for concurrent use.
type steeringState struct{ value atomic.Int32 }

func (s *steeringState) is(want steering) bool { return steering(s.value.Load()) == want }

// handOver changes the steering, unless it is final.
func (s *steeringState) handOver(next steering) {
	for {
		current := s.value.Load()
		if steering(current) == byZoneHeadAfterPlan {
			return
		}
		if s.value.CompareAndSwap(current, int32(next)) {
			return
		}
	}
}
