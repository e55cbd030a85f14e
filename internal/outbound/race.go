package outbound

import (
	"context"
	"crypto/tls"
	"errors"
	"net"
	"net/netip"
	"time"
)

const (
	// connectDelay is the head start of an attempt to connect, as in RFC 8305.
	connectDelay = 300 * time.Millisecond
	// handshakeDelay is the head start of a TLS handshake. It is longer, because a needless one costs kilobytes.
	handshakeDelay = 3 * time.Second
)

// race is one dial. It starts the next step when the last one fails or has used up its head start. Earlier steps go on
// until their own timeout, so a slow link is not mistaken for a dead one. Only the goroutine of run changes the fields.
type race struct {
	dialer *Dialer
	// handshake may be nil. It closes the connection if it fails.
	handshake func(context.Context, net.Conn) (net.Conn, error)

	port      string
	name      string     // the host, until its lookup has started
	knownIP   netip.Addr // was tried before the lookup
	untried   []string   // IP addresses
	connected []net.Conn // wait for their handshake
	running   int
	latest    step // the kind of step that has the head start; 0 if none has
	headStart *time.Timer
	results   chan result
	failure   result // the first of those that came furthest
}

type step int

const (
	lookupStep step = iota + 1
	connectStep
	handshakeStep
)

type result struct {
	step step
	ips  []netip.Addr
	conn net.Conn
	err  error
}

// run returns the first connection that is complete, or the error of the attempt that came furthest.
func (r *race) run(ctx context.Context, address string) (net.Conn, error) {
	if err := r.setTarget(address); err != nil {
		return nil, &net.OpError{Op: "dial", Net: "tcp", Err: err}
	}
	r.results = make(chan result)
	r.headStart = time.NewTimer(connectDelay)
	defer r.closeLosers()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	r.startNextStep(ctx)
	for r.running > 0 {
		select {
		case <-r.headStart.C:
			r.startNextStep(ctx)
		case done := <-r.results:
			r.running--
			isComplete := done.conn != nil && (done.step == handshakeStep || r.handshake == nil)
			if isComplete || isMisconfiguration(done.err) {
				return done.conn, done.err
			}
			r.recordResult(done)
			if r.latest != handshakeStep || done.step == handshakeStep {
				r.startNextStep(ctx)
			}
		}
	}
	return nil, r.failure.err
}

func (r *race) setTarget(address string) error {
	host, port, err := net.SplitHostPort(address)
	if err != nil {
		return err
	}
	r.port = port
	if _, err := netip.ParseAddr(host); err == nil || host == "" {
		r.untried = []string{host}
		return nil
	}
	r.name = host
	if r.dialer.KnownIP != nil {
		r.knownIP = r.dialer.KnownIP(address)
	}
	if r.knownIP.IsValid() {
		r.untried = []string{r.knownIP.String()}
	}
	return nil
}

// isMisconfiguration reports whether a handshake failed for a reason that the user must hear of at once.
func isMisconfiguration(err error) bool {
	return errors.As(err, new(*tls.CertificateVerificationError)) || errors.As(err, new(tls.RecordHeaderError))
}

func (r *race) recordResult(done result) {
	if done.err != nil && done.step > r.failure.step {
		r.failure = done
	}
	if done.conn != nil {
		r.connected = append(r.connected, done.conn)
	}
	for _, ip := range done.ips {
		if ip != r.knownIP {
			r.untried = append(r.untried, ip.String())
		}
	}
}

func (r *race) startNextStep(ctx context.Context) {
	switch {
	case len(r.connected) > 0:
		conn := r.connected[0]
		r.connected = r.connected[1:]
		r.start(handshakeStep, handshakeDelay, func(done *result) { done.conn, done.err = r.handshake(ctx, conn) })
	case len(r.untried) > 0:
		address := net.JoinHostPort(r.untried[0], r.port)
		r.untried = r.untried[1:]
		r.start(connectStep, connectDelay, func(done *result) { done.conn, done.err = r.dialer.connect(ctx, address) })
	case r.name != "":
		name := r.name
		r.name = ""
		r.start(lookupStep, connectDelay, func(done *result) { done.ips, done.err = r.dialer.lookUp(ctx, name) })
	default:
		r.latest = 0
	}
}

func (r *race) start(kind step, headStart time.Duration, perform func(*result)) {
	r.latest = kind
	r.headStart.Reset(headStart)
	r.running++
	go func() {
		done := result{step: kind}
		perform(&done)
		r.results <- done
	}()
}

// closeLosers waits for the remaining steps, whose context must have ended, and closes their connections.
func (r *race) closeLosers() {
	r.headStart.Stop()
	for range r.running {
		r.recordResult(<-r.results)
	}
	for _, conn := range r.connected {
		_ = conn.Close()
	}
}
