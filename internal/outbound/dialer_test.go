package outbound

import (
	"context"
	"errors"
	"net"
	"syscall"
	"testing"
	"time"
)

// recordingStack opens no socket. It is also the connection that it returns.
type recordingStack struct {
	Stack
	net.Conn
	keepAlive      time.Duration
	isSocketWanted bool
}

func (s *recordingStack) DialWith(_ context.Context, dialer *net.Dialer, _, _ string) (net.Conn, error) {
	s.keepAlive = dialer.KeepAlive
	return s, nil
}

func (s *recordingStack) SyscallConn() (syscall.RawConn, error) {
	s.isSocketWanted = true
	return nil, errors.ErrUnsupported
}

func TestOnlyAQuietDialerTurnsOffKeepAlives(t *testing.T) {
	t.Parallel()
	for _, isQuiet := range []bool{false, true} {
		stack := &recordingStack{}
		dialer := &Dialer{Stack: stack, Timeout: time.Minute, IsQuiet: isQuiet}

		_, err := dialer.connect(t.Context(), "127.0.0.1:1")

		if isOff := stack.keepAlive < 0; isOff != isQuiet || err != nil {
			t.Errorf("keep-alives are off: %t, %v; want %t", isOff, err, isQuiet)
		}
	}
}

// With a zero timeout, the timer of setAckTimeout would fire without a pause.
func TestADialerWithoutAnAckTimeoutLeavesTheSocketAlone(t *testing.T) {
	t.Parallel()
	stack := &recordingStack{}
	dialer := &Dialer{Stack: stack, Timeout: time.Minute}

	_, err := dialer.connect(t.Context(), "127.0.0.1:1")

	if stack.isSocketWanted || err != nil {
		t.Errorf("the dialer asks for the socket: %t, %v; want false", stack.isSocketWanted, err)
	}
}
