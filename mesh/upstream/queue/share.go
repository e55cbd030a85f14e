package queue

import (
	"sync"
	"time"
)

const (
	// sampleInterval is how often the rates are compared. It spans several round trips of most links.
	sampleInterval = 400 * time.Millisecond

	// trialTimeout is how long one side yields although the other does not use the room. First the buffers of the
	// yielding downloads fill, and then the other connections must speed up.
	trialTimeout = 4 * time.Second
	// retryDelay is how long nobody yields after that.
	retryDelay = 12 * time.Second
	// maxYieldTime is the time after which the link is measured again, because it may have become faster.
	maxYieldTime = 30 * time.Second

	// The limits of the credit, as time of the whole link.
	maxDebt   = time.Second
	maxCredit = 100 * time.Millisecond

	// A background download that yields buffers its share for bufferTime, which is longer than most round trips.
	bufferTime    = time.Second
	minBufferSize = 16 << 10

	minReceiveWindow = 64 << 10 // bytes that Linux buffers for a new connection
)

// share decides which side yields, and grants it its part of the bytes. It has no timer: the reads drive it. The zero
// value is ready to use.
type share struct {
	mu     sync.Mutex
	bodies map[*body]struct{}

	sampledAt                    time.Time
	clientBytes, backgroundBytes int64 // since then
	last                         sample
	lastExcess                   side
	retryAt                      time.Time

	yielding      side
	yieldingSince time.Time
	fullLink      sample    // the last sample before that
	usefulAt      time.Time // when the other side last used the room
	credit        float64   // bytes that the yielding side may read
	creditedAt    time.Time // while clients yield
}

func (s *share) add(b *body) {
	s.mu.Lock()
	defer s.mu.Unlock()

	if s.bodies == nil {
		s.bodies = map[*body]struct{}{}
	}
	s.bodies[b] = struct{}{}
}

func (s *share) remove(b *body) {
	s.mu.Lock()
	defer s.mu.Unlock()

	delete(s.bodies, b)
}

// count records n bytes that b has read.
func (s *share) count(b *body, n int) {
	s.mu.Lock()
	defer s.mu.Unlock()

	s.advance(time.Now())
	b.Remaining = max(0, b.Remaining-int64(n))

	reader := sideOf(b.Priority())
	if reader == clients {
		s.clientBytes += int64(n)
	} else {
		s.backgroundBytes += int64(n)
	}

	// Background downloads earn their credit from the clients' bytes, so they keep their share if the link slows down.
	if reader == s.yielding {
		s.credit -= float64(n)
	} else if s.yielding == background {
		s.addCredit(float64(n) * backgroundShare / (1 - backgroundShare))
	}
}

func (s *share) addCredit(bytes float64) {
	s.credit = min(s.credit+bytes, max(maxYieldingRead, s.bytesOfLink(maxCredit)))
}

func (s *share) bytesOfLink(d time.Duration) float64 { return s.fullLink.totalRate() * d.Seconds() }

// allowance returns how many of the wanted bytes a download of the priority may read now, which may be 0.
// maxBuffered is the argument of Download.LimitBuffer.
func (s *share) allowance(p Priority, wanted int) (allowed, maxBuffered int) {
	s.mu.Lock()
	defer s.mu.Unlock()

	s.advance(time.Now())
	if sideOf(p) != s.yielding {
		return wanted, 0
	}

	// Otherwise background downloads would go on at full speed until their buffers are full.
	if s.yielding == background {
		perStream := backgroundShare * s.bytesOfLink(bufferTime) / max(1, s.last.background.streams)
		maxBuffered = max(minBufferSize, int(perStream))
	}

	// A recall may overdraw the credit, so it gets the whole share, and does not pay the debt of a release first.
	credit := s.credit
	if p == Recall {
		credit += s.bytesOfLink(maxDebt)
	}
	if credit <= 0 {
		return 0, maxBuffered
	}
	return min(wanted, max(minYieldingRead, int(credit)), maxYieldingRead), maxBuffered
}

// advance takes a sample if one is due, and lets a side start or stop yielding.
func (s *share) advance(now time.Time) {
	// Clients earn their credit with time, so they lose no more than backgroundShare even if the other side stalls.
	if s.yielding == clients {
		s.addCredit((1 - backgroundShare) * s.bytesOfLink(now.Sub(s.creditedAt)))
		s.creditedAt = now
	}
	if now.Sub(s.sampledAt) < sampleInterval {
		return
	}

	current := s.takeSample(now)
	if s.yielding == nobody {
		s.yieldIfExcessive(current, now)
	} else {
		s.resumeIfUseless(current, now)
	}
	s.last = current
}

func (s *share) takeSample(now time.Time) (current sample) {
	seconds := now.Sub(s.sampledAt).Seconds()
	current.clients.rate = float64(s.clientBytes) / seconds
	current.background.rate = float64(s.backgroundBytes) / seconds

	for b := range s.bodies {
		t := &current.background
		if sideOf(b.Priority()) == clients {
			t = &current.clients
		}
		t.streams++
		t.backlog += float64(b.Remaining)
	}

	s.sampledAt = now
	s.clientBytes = 0
	s.backgroundBytes = 0
	return current
}

// yieldIfExcessive needs two samples in a row, because one may catch a download that is speeding up, or emptying its buffers.
func (s *share) yieldIfExcessive(current sample, now time.Time) {
	excess := current.findExcess(s.last)
	isConfirmed := excess == s.lastExcess
	s.lastExcess = excess
	if excess == nobody || !isConfirmed || now.Before(s.retryAt) {
		return
	}

	s.yielding = excess
	s.yieldingSince = now
	s.fullLink = current
	s.usefulAt = now
	s.creditedAt = now
	s.lastExcess = nobody

	// Clients yield so little that their buffers would take long to fill. A pause fills them, and loses no bytes.
	if excess == clients {
		s.credit = -min(current.clients.streams*minReceiveWindow, s.bytesOfLink(maxDebt))
		return
	}

	// Background downloads pay back what they took beyond their share during the two samples.
	excessRate := s.last.background.rate + current.background.rate - 2*backgroundShare*current.totalRate()
	s.credit = -min(max(0, excessRate)*sampleInterval.Seconds(), s.bytesOfLink(maxDebt))
}

func (s *share) resumeIfUseless(current sample, now time.Time) {
	capacity := s.fullLink.totalRate()
	isUseful := current.totalRate() >= 0.75*capacity
	isNeeded := current.clients.rate >= s.fullLink.minCompetingRate()
	if s.yielding == clients {
		isUseful = current.background.rate >= 0.9*backgroundShare*capacity

		// If background downloads get far more than their share, the clients' last bytes have arrived in the buffers.
		isNeeded = current.isBackgroundOutnumbered() && current.background.rate < capacity/2
	}

	if isUseful {
		s.usefulAt = now
	}
	hasFailed := now.Sub(s.usefulAt) >= trialTimeout
	if hasFailed {
		s.retryAt = now.Add(retryDelay)
	}
	if hasFailed || !isNeeded || now.Sub(s.yieldingSince) >= maxYieldTime {
		s.yielding = nobody
	}
}
