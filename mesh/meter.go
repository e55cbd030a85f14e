package mesh

import (
	"sync"
	"time"
)

// meterSeconds is how far back a meter looks: long enough for the bursts of a limited link,
// and short enough to follow when a download gets the share of one that has ended.
const meterSeconds = 8

// rateMeter measures how many bytes a second arrive now. The zero value is ready.
type rateMeter struct {
	mu     sync.Mutex
	began  time.Time // of the first bytes after a pause
	second int       // since then, of the last ones
	bytes  [meterSeconds]int64
}

// advance moves on to the second of now, and reports whether any bytes are recent. The caller
// holds m.mu.
func (m *rateMeter) advance(now time.Time) bool {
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
	if !m.advance(now) {
		m.began, m.second = now, 0
	}
	m.bytes[m.second%meterSeconds] += int64(n)
}

// rate returns bytes a second; 0 in the first second, which says little.
func (m *rateMeter) rate(now time.Time) int64 {
	m.mu.Lock()
	defer m.mu.Unlock()
	if !m.advance(now) || m.second == 0 {
		return 0
	}
	sum := int64(0)
	for _, n := range m.bytes {
		sum += n
	}
	forgotten := max(0, m.second+1-meterSeconds)
	return int64(float64(sum) / max(now.Sub(m.began).Seconds()-float64(forgotten), 1))
}
