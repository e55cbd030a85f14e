package link

import (
	"testing"
	"time"
)

// TestPeakRate: the best second counts, and for an hour.
func TestPeakRate(t *testing.T) {
	var p Speed
	begin := time.Now()
	at := func(s float64) time.Time { return begin.Add(time.Duration(s * float64(time.Second))) }
	p.recordBytes(100, at(0), false)
	p.recordBytes(100, at(0.5), false)
	if best, sure := p.peakRate(at(0.9)); best != 200 || sure {
		t.Errorf("%d bytes in the first second, sure: %v", best, sure)
	}
	p.recordBytes(50, at(1.1), true)
	if best, sure := p.peakRate(at(2)); best != 200 || !sure {
		t.Errorf("%d bytes in the best second, sure: %v", best, sure)
	}
	p.recordBytes(500, at(5), false)
	if best, _ := p.peakRate(at(6)); best != 500 {
		t.Errorf("%d bytes in the best second", best)
	}
	if best, sure := p.peakRate(at(5000)); best != 0 || sure {
		t.Errorf("%d bytes known of more than an hour ago, sure: %v", best, sure)
	}
	p.recordBytes(10, at(5000), false)
	if best, sure := p.peakRate(at(5000)); best != 10 || sure {
		t.Errorf("%d bytes in the best second of the hour, sure: %v", best, sure)
	}
}

// TestSlowerLink: a link that has become slower is known to be after some seconds in which it was
// busy, and a pause shows nothing.
func TestSlowerLink(t *testing.T) {
	var p Speed
	begin := time.Now()
	p.recordBytes(9000, begin, true)
	for i := range 3 * slowdownSeconds {
		at := begin.Add(time.Duration(i+1) * time.Second)
		best, _ := p.peakRate(at)
		if want := int64(9000); i <= slowdownSeconds && best != want {
			t.Errorf("%d bytes in the best second, after %d slow ones", best, i)
		}
		p.recordBytes(100, at, true)
		p.recordBytes(100, at.Add(time.Second/2), true)
	}
	if best, sure := p.peakRate(begin.Add(time.Minute)); best != 200 || !sure {
		t.Errorf("%d bytes in the best second of a link that has become slower, sure: %v", best, sure)
	}
	p.recordBytes(9000, begin.Add(time.Minute), true)
	if best, _ := p.peakRate(begin.Add(time.Minute)); best != 9000 {
		t.Errorf("%d bytes in the best second of a link that is quick again", best)
	}
}

// TestSampleShowsBursts: a thin link is told from a quick one whose ends are far apart, though the first bytes
// take as long on both.
func TestSampleShowsBursts(t *testing.T) {
	begin := time.Now()
	for _, row := range []struct {
		name  string
		came  func(at int) time.Duration // when the byte at this place does
		least int64
		most  int64
	}{
		{"2 Mbit/s", func(at int) time.Duration { return time.Duration(at) * 4 * time.Microsecond }, 240_000, 260_000},
		{"2 Mbit/s after a burst", func(at int) time.Duration { return time.Duration(max(0, at-16<<10)) * 4 * time.Microsecond }, 240_000, 260_000},
		{"2 Mbit/s in records of 10 kB", func(at int) time.Duration { return time.Duration(at/10_000) * 40 * time.Millisecond }, 240_000, 260_000},
		{"17 Mbit/s in records of 17 kB", func(at int) time.Duration { return time.Duration(at/17_000) * 8 * time.Millisecond }, 2_000_000, 2_200_000},
		{"20 Mbit/s without pauses", func(at int) time.Duration { return time.Duration(at) * 400 * time.Nanosecond }, 2_400_000, 2_600_000},
		{"1 Gbit/s, 200 ms apart", func(at int) time.Duration {
			flights := 0 // before: the sender doubles them
			for sent, n := 0, 14_480; sent+n <= at; n *= 2 {
				sent += n
				flights++
			}
			return time.Duration(flights)*200*time.Millisecond + time.Duration(at)*8*time.Nanosecond
		}, FastRate, 1 << 40},
	} {
		var f Sample
		for at := 0; at < FirstSampleSize; at += 1000 {
			f.record(1000, begin.Add(row.came(at+999)))
		}
		if rate, known := f.peakRate(); !known || rate < row.least || rate > row.most {
			t.Errorf("%s: %d bytes a second, known: %v", row.name, rate, known)
		}
	}
	var short Sample
	short.record(FirstSampleSize/3, begin)
	if _, known := short.peakRate(); known {
		t.Error("a few bytes say something")
	}
}
