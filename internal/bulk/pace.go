package bulk

import (
	"math"
	"time"
)

const (
	// paceHorizon is about how long a transfer waits behind the others. It is far below the timeouts of copies and reads.
	paceHorizon = 5 * time.Second
	// minWindow is how many bytes may be under way on a link of unknown speed. They take 8 s at 1 Mbit/s.
	minWindow = 1 << 20
	// minJobWindow is the least window of a job within a node. Each link to another zone has a queue that admits about
	// minWindow at first, and this fills two of them.
	minJobWindow = 2 * minWindow
)

// pace estimates how many bytes are transferred within paceHorizon. With that many under way, their number doubles
// in each round trip until the link is full. The zero value is ready to use.
type pace struct {
	floor int64   // the least window, where that is above minWindow
	bytes float64 // of finished transfers, decayed until asOf
	asOf  time.Time
}

// record counts a transfer that has just ended. Of a long one, only the last paceHorizon counts.
func (p *pace) record(size int64, took time.Duration) {
	recentShare := float64(paceHorizon) / float64(max(took, paceHorizon))
	p.bytes = p.decayed() + float64(size)*recentShare
	p.asOf = time.Now()
}

func (p *pace) decayed() float64 {
	return p.bytes * math.Exp(-float64(time.Since(p.asOf))/float64(paceHorizon))
}

// window returns how many bytes may be under way.
func (p *pace) window() int64 { return max(p.floor, minWindow+int64(p.decayed())) }
