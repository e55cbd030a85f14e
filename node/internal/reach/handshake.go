package reach

import (
	"context"
	"errors"
	"net"
	"time"
)

// A handshake costs about 5 kB, so these constants keep it rare.
const (
	rotationsPerHandshake         = 12 // of one node, without any sign of a fault
	minRotationsBetweenHandshakes = 2  // over one link that works
)

const (
	// handshakeRoundTrips extends the timeout of a handshake on a distant or congested link.
	handshakeRoundTrips = 8
	// These are the payloads of a full packet of Ethernet and of a jumbo frame, in bytes.
	ethernetSegmentSize, jumboSegmentSize = 1460, 9000
)

var errHandshakeStalled = errors.New("small packets pass, large ones may not: check the MTU")

// probeWithHandshake is probeOnce with packets of full size in both directions. Every version answers it.
func (m *Monitor) probeWithHandshake(ctx context.Context, id string, timeout time.Duration) error {
	began := time.Now()
	c, err := m.dialMember(ctx, id, timeout)
	if err != nil {
		return err
	}
	defer c.Close()
	roundTrip := time.Since(began)
	m.recordRoundTrip(id, roundTrip)
	err = m.shakeHands(ctx, c, 2*timeout+handshakeRoundTrips*roundTrip)
	if errors.Is(err, errHandshakeStalled) {
		return err
	}
	return nil // a prompt refusal shows that the link works
}

// shakeHands returns errHandshakeStalled if a handshake over c does not end in time, or fails so late that the timeout of
// the other end is the likely cause.
func (m *Monitor) shakeHands(ctx context.Context, c net.Conn, timeout time.Duration) error {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	began := time.Now()
	err := m.cfg.Handshake(ctx, c, min(max(readSegmentSize(c), ethernetSegmentSize), jumboSegmentSize))
	if err != nil && (ctx.Err() != nil || time.Since(began) >= m.cfg.Timing.Connect) {
		return errHandshakeStalled
	}
	return err
}

// scheduleRoutineHandshake selects the working link whose last handshake is oldest. The caller holds m.mu.
func (m *Monitor) scheduleRoutineHandshake() {
	var oldest *link
	for _, l := range m.links {
		if l.member.IsUp && !l.isBroken() && (oldest == nil || l.handshakeAt.Before(oldest.handshakeAt)) {
			oldest = l
		}
	}
	if oldest != nil {
		oldest.needsHandshake = true
	}
}
