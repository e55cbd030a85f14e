package queue

import "time"

const (
	// backgroundShare is the part of a full link that background downloads get.
	backgroundShare = 1.0 / 9

	// minClientRate, in bytes per second, excludes keep-alives and trickles.
	minClientRate = 16 << 10
	// maxUnfairness is how many times faster than another one download may be on a link that limits both.
	maxUnfairness = 4
	// minBacklog is how long the remaining bytes of downloads must occupy the link for yielding to be of use to them.
	minBacklog = 500 * time.Millisecond
)

// side is one of the two groups of downloads that share the link.
type side int

const (
	nobody side = iota
	clients
	background // including recalls
)

func sideOf(p Priority) side {
	if p == Client {
		return clients
	}
	return background
}

// traffic is what one side has received in a sample.
type traffic struct {
	rate    float64 // bytes per second
	backlog float64 // bytes that its downloads still lack
	streams float64 // its downloads that are open at the end
}

func (t traffic) ratePerStream() float64 { return t.rate / max(1, t.streams) }

// sample is the traffic of one interval.
type sample struct {
	clients, background traffic
}

func (s sample) totalRate() float64 { return s.clients.rate + s.background.rate }

// minCompetingRate returns the rate below which clients must be limited by something other than the link: on a full
// link, each connection gets about as much as any other.
func (s sample) minCompetingRate() float64 {
	return max(minClientRate, s.background.ratePerStream()/maxUnfairness)
}

// isBackgroundOutnumbered reports whether an even division among the connections gives less than backgroundShare.
func (s sample) isBackgroundOutnumbered() bool {
	return s.background.streams > 0 && s.background.streams < backgroundShare*(s.background.streams+s.clients.streams)
}

// findExcess returns the side that seems to take more than its part from the other.
func (s sample) findExcess(previous sample) side {
	isGrowing := s.totalRate() > 1.25*previous.totalRate()
	if isGrowing || s.clients.rate < s.minCompetingRate() {
		return nobody
	}

	leastBacklog := s.totalRate() * minBacklog.Seconds()
	if s.background.rate > backgroundShare*s.totalRate() {
		if s.clients.backlog >= leastBacklog || s.clients.rate >= s.background.rate {
			return background
		}
		return nobody
	}

	isLimitedByLink := s.background.ratePerStream() >= s.clients.ratePerStream()/maxUnfairness
	if isLimitedByLink && s.isBackgroundOutnumbered() {
		return clients
	}
	return nobody
}
