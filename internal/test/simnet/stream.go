package simnet

import (
	"bytes"
	"io"
	"net"
	"os"
	"sync"
	"sync/atomic"
	"syscall"
	"time"
)

// window is the most bytes that are written and not yet read.
const window = 1 << 20

// relayWindow replaces window in front of a socket, unless the link is delayed. The kernel buffers the rest, so a test
// that measures memory does not count the network's.
const relayWindow = 32 << 10

// stream is one direction of a connection.
type stream struct {
	link      *link
	isRelay   bool
	isDropped atomic.Bool // nothing arrives any more
	flow      *flow       // nil in front of a socket

	mu             sync.Mutex
	changed        sync.Cond
	data           bytes.Buffer
	segments       []segment // divide data, except for the bytes that flow still queues
	readDeadline   time.Time
	writeDeadline  time.Time
	isReaderClosed bool
	isWriterClosed bool
	isBroken       bool // bytes were sent to a closed reader; as in TCP, only later writes fail
	isReset        bool
	hasLostPacket  bool // a write exceeded the link's packet size
}

// segment is a run of bytes that arrive together.
type segment struct {
	size    int
	arrival time.Time
}

func (f *fabric) newStream(l *link) *stream {
	s := &stream{link: l, isRelay: !f.isSimulated}
	s.changed.L = &s.mu
	return s
}

// update calls change with the lock held, and wakes the reader and the writer.
func (s *stream) update(change func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	change()
	s.changed.Broadcast()
}

// wait releases the lock until the stream changes, or until deadline unless that is zero.
func (s *stream) wait(deadline time.Time) {
	if !deadline.IsZero() {
		timer := time.AfterFunc(time.Until(deadline), func() { s.update(func() {}) })
		defer timer.Stop()
	}
	s.changed.Wait()
}

func (s *stream) awaitReaderClosed() {
	s.mu.Lock()
	defer s.mu.Unlock()
	for !s.isReaderClosed && !s.isReset {
		s.changed.Wait()
	}
}

// isStuck reports whether the stream waits for a packet that is too large for its link. The caller holds s.mu.
func (s *stream) isStuck() bool { return s.hasLostPacket && s.link.maxPacketSize.Load() > 0 }

// isSilent reports whether nothing arrives at present. The caller holds s.mu.
func (s *stream) isSilent() bool { return s.link.isHeld.Load() || s.isDropped.Load() || s.isStuck() }

func hasPassed(t time.Time) bool { return !t.IsZero() && !time.Now().Before(t) }

func (s *stream) read(p []byte) (int, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for {
		wakeAt := s.readDeadline
		switch {
		case s.isReaderClosed:
			return 0, net.ErrClosed
		case hasPassed(s.readDeadline):
			return 0, os.ErrDeadlineExceeded
		case s.isReset:
			return 0, os.NewSyscallError("read", syscall.ECONNRESET)
		case s.isSilent():
		case s.data.Len() == 0 && s.isWriterClosed:
			return 0, io.EOF
		case len(s.segments) == 0:
		case hasPassed(s.segments[0].arrival):
			return s.readSegment(p), nil
		case wakeAt.IsZero() || s.segments[0].arrival.Before(wakeAt):
			wakeAt = s.segments[0].arrival
		}
		s.wait(wakeAt)
	}
}

func (s *stream) readSegment(p []byte) int {
	first := &s.segments[0]
	n, _ := s.data.Read(p[:min(len(p), first.size)])
	first.size -= n
	if first.size == 0 {
		s.segments = s.segments[1:]
	}
	s.changed.Broadcast()
	return n
}

func (s *stream) write(p []byte, latency time.Duration) (written int, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for {
		switch {
		case s.isWriterClosed:
			return written, net.ErrClosed
		case hasPassed(s.writeDeadline):
			return written, os.ErrDeadlineExceeded
		case s.isReset, s.isBroken:
			return written, os.NewSyscallError("write", syscall.EPIPE)
		case s.isReaderClosed && !s.isSilent():
			s.isBroken = true
			return len(p), nil
		}
		delay := time.Duration(s.link.delay.Load())
		limit := window
		if s.isRelay && delay == 0 {
			limit = relayWindow
		}
		n := min(len(p)-written, limit-s.data.Len())
		if n > 0 {
			s.hasLostPacket = s.isStuck() || s.link.isTooLarge(n+tcpHeaderSize)
			s.appendSegment(p[written:written+n], time.Now().Add(delay+latency))
			written += n
		}
		if written == len(p) {
			return written, nil
		}
		if delay == 0 && !s.flow.isShaped() { // TLS and HTTP/2 hold a mutex while they write, so a full window must drain without the clock
			s.segments = []segment{{s.data.Len(), time.Now()}}
			s.changed.Broadcast()
		}
		s.wait(s.writeDeadline)
	}
}

func (s *stream) appendSegment(p []byte, arrival time.Time) {
	s.data.Write(p)
	if s.flow.isShaped() {
		s.flow.enqueue(len(p))
		return
	}
	if last := len(s.segments) - 1; last >= 0 && !arrival.After(s.segments[last].arrival) {
		s.segments[last].size += len(p)
		return
	}
	s.segments = append(s.segments, segment{len(p), arrival})
	s.changed.Broadcast()
}
