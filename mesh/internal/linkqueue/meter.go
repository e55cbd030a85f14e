package linkqueue

import (
	"sync"
	"time"
)

// meterSeconds is the window of a Meter. It is long enough to smooth the bursts of a
// rate-limited link, and short enough to show when a download gains the bandwidth of one that has
// ended.
const meterSeconds = 8

// Meter measures bytes per second over a sliding window. The zero value is ready to use.
type Meter struct {
	mu     sync.Mutex
	began  time.Time // when the first bytes after a pause arrived
	second int       // the current second, counted from began
	bytes  [meterSeconds]int64
}

// slideWindow moves the window forward to now, and reports whether the window still contains any bytes. The
// caller holds m.mu.
func (m *Meter) slideWindow(now time.Time) bool {
	if now.Sub(m.began) >= time.Duration(m.second+meterSeconds)*time.Second {
		clear(m.bytes[:])
		return false
	}
	for m.second < int(now.Sub(m.began)/time.Second) {
		m.second++
		m.bytes[m.second%meterSeconds] = 0
	}
	return m.bytes != [meterSeconds]int64{}
}

// Add counts n bytes that arrived at now.
func (m *Meter) Add(n int, now time.Time) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if !m.slideWindow(now) {
		m.began = now
		m.second = 0
	}
	m.bytes[m.second%meterSeconds] += int64(n)
}

// Rate returns the current bytes per second. It returns 0 during the first second, which is too
// short to measure.
func (m *Meter) Rate(now time.Time) int64 { return m.RateOver(meterSeconds, now) }

// RateOver is Rate for the last seconds of the window, including the current one.
func (m *Meter) RateOver(seconds int, now time.Time) int64 {
	m.mu.Lock()
	defer m.mu.Unlock()
	if !m.slideWindow(now) || m.second == 0 {
		return 0
	}
	forgotten := max(0, m.second+1-min(seconds, meterSeconds))
	sum := int64(0)
	for second := forgotten; second <= m.second; second++ {
		sum += m.bytes[second%meterSeconds]
	}
	return int64(float64(sum) / max(now.Sub(m.began).Seconds()-float64(forgotten), 1))
}
