package link

import (
	"math/bits"
	"time"
)

const (
	// nearDelay is the delay below which all zones are equally near. Each further rank is twice as far, so that similar
	// zones share the load.
	nearDelay = 20 * time.Millisecond
	// typicalBlobSize weighs a link's speed against its round trip.
	typicalBlobSize = 1 << 20

	// An answer that takes minLateAnswer shows a busy source, and counts as its zone's round trip for lateAnswerTTL.
	minLateAnswer = time.Second
	lateAnswerTTL = time.Minute
)

// RankZone returns how far another zone is as a source, in coarse steps from 0. A link whose capacity has shown counts as
// longer by the time of a typical blob. Under a rate limit all zones rank alike, because each link has that rate to itself.
func (l *Links) RankZone(zone string) int {
	if l.IsLimited(zone) {
		return 0
	}
	delay := l.FindRoundTrip(zone)
	if delay == 0 {
		delay = nearDelay // the first connection will tell
	}
	delay = max(delay, l.Speed(zone).recentLateAnswer())
	if rate, isCapacity := l.Speed(zone).peakRate(time.Now()); isCapacity && rate < LANRate {
		delay += timeAtRate(typicalBlobSize, rate)
	}
	return bits.Len64(uint64(delay / nearDelay))
}

// FindRoundTrip returns the shortest round trip to a member of zone, or 0 if none is known.
func (l *Links) FindRoundTrip(zone string) (shortest time.Duration) {
	if l.roundTripTo == nil {
		return 0
	}
	for _, n := range l.self.Members.Ring().Nodes() {
		if n.Zone != zone {
			continue
		}
		roundTrip := l.roundTripTo(n.ID)
		if roundTrip == 0 {
			continue
		}
		if shortest == 0 || roundTrip < shortest {
			shortest = roundTrip
		}
	}
	return shortest
}
