package link

import (
	"io"
	"time"
)

const (
	// sampleBurstSize is the burst that even a slow link lets through at once, and about what a new
	// sender has in flight on a long link.
	sampleBurstSize = 16 << 10
	// sampleReadSize is the read size for a sample, and so the resolution of its timing.
	sampleReadSize = 4 << 10
	// minRecordGap is less than a slow link needs for a TLS record. A record becomes readable all at once, so
	// timing that starts within one would count its rest as free, and could triple the speed.
	minRecordGap = time.Millisecond
)

// Sample reads a range of a blob for a Probe, and records when its bytes arrive.
type Sample struct {
	body            io.Reader
	arrivals        []arrival // without the first sampleBurstSize bytes
	total           int64
	firstAt, lastAt time.Time
}

// NewSample returns a Sample that reads from body.
func NewSample(body io.Reader) *Sample { return &Sample{body: body} }

// Read implements io.Reader.
func (s *Sample) Read(p []byte) (int, error) {
	n, err := s.body.Read(p[:min(len(p), sampleReadSize)])
	if n > 0 {
		s.record(n, time.Now())
	}
	return n, err
}

type arrival struct {
	at    time.Time
	total int64 // bytes received up to that time
}

// record notes that n bytes have arrived.
func (s *Sample) record(n int, now time.Time) {
	if s.total == 0 {
		s.firstAt = now
	}
	s.lastAt = now
	s.total += int64(n)
	if s.total >= sampleBurstSize {
		s.arrivals = append(s.arrivals, arrival{now, s.total})
	}
}

// endsRecord reports whether arrival i is the last one, or a pause follows it.
func (s *Sample) endsRecord(i int) bool {
	return i == len(s.arrivals)-1 || s.arrivals[i+1].at.Sub(s.arrivals[i].at) >= minRecordGap
}

// peakRate returns the bytes per second of the fastest stretch of at least sampleBurstSize bytes. That is the link's
// capacity if the sender sends bursts, and waits for acknowledgements in between. known is false if the sample was too short.
func (s *Sample) peakRate() (best int64, known bool) {
	from, lastGap := 0, -1
	for i, to := range s.arrivals {
		if !s.endsRecord(i) {
			continue
		}
		for to.total-s.arrivals[from].total >= sampleBurstSize {
			took := max(to.at.Sub(s.arrivals[from].at), time.Microsecond)
			n := to.total - s.arrivals[from].total
			startsWithinRecord := from <= lastGap && !s.endsRecord(from)
			if startsWithinRecord { // such a stretch can only show that the link is fast
				n = sampleBurstSize
			}
			if rate := int64(float64(n) / took.Seconds()); rate >= FastRate || !startsWithinRecord {
				best = max(best, rate)
				known = true
			}
			from++
		}
		lastGap = i
	}
	return best, known
}

// duration returns the time from the first byte to the last.
func (s *Sample) duration() time.Duration { return s.lastAt.Sub(s.firstAt) }

func (s *Sample) meanRate() int64 { return divideByTime(s.total, s.duration()) }

// finalRate is meanRate, or the rate of the last third if that is lower, as after a shaper's burst.
func (s *Sample) finalRate() int64 {
	var from arrival
	for _, a := range s.arrivals {
		if a.total > s.total*2/3 {
			break
		}
		from = a
	}
	return min(s.meanRate(), divideByTime(s.total-from.total, s.lastAt.Sub(from.at)))
}
