package mesh

import (
	"sync"
	"time"
)

// meterSeconds is the window of a rateMeter. It is long enough to smooth the bursts of a
// rate-limited link, and short enough to show when a download gains the bandwidth of one that has
// ended.
const meterSeconds = 8

// rateMeter measures bytes per second over a sliding window. The zero value is ready to use.
type rateMeter struct {
	mu     sync.Mutex
	began  time.Time // when the first bytes after a pause arrived
	second int       // the current second, counted from began
	bytes  [meterSeconds]int64
}

// slideWindow moves the window forward to now, and reports whether the window still contains any bytes. The
// caller holds m.mu.
func (m *rateMeter) slideWindow(now time.Time) bool {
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

func (m *rateMeter) add(n int, now time.Time) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if !m.slideWindow(now) {
		m.began, m.second = now, 0
	}
	m.bytes[m.second%meterSeconds] += int64(n)
}

// rate returns the current bytes per second. It returns 0 during the first second, which is too
// short to measure.
func (m *rateMeter) rate(now time.Time) int64 {
	m.mu.Lock()
	defer m.mu.Unlock()
	if !m.slideWindow(now) || m.second == 0 {
		return 0
	}
	sum := int64(0)
	for _, n := range m.bytes {
		sum += n
	}
	forgotten := max(0, m.second+1-meterSeconds)
	return int64(float64(sum) / max(now.Sub(m.began).Seconds()-float64(forgotten), 1))
}
