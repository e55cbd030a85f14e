package raftnet

import (
	"errors"
	"io"
	"net"
	"os"
	"testing"
	"testing/synctest"
	"time"
)

// Connections to removed members end. So do all inbound ones, which were authenticated only when they opened.
func TestCutStreams(t *testing.T) {
	t.Parallel()
	var far []net.Conn
	port := newThinPort()
	s := newStreamLayer("me", port, func(string, time.Duration) (net.Conn, error) {
		near, f := net.Pipe()
		far = append(far, f)
		return near, nil
	})
	defer s.wait()
	defer s.Close()
	caller, err := port.dial("me", time.Second)
	must(t, err)
	defer caller.Close()
	served, err := s.Accept()
	must(t, err)
	defer served.Close()
	for _, id := range []string{"gone", "here"} {
		c, err := s.Dial("", time.Second)
		must(t, err)
		defer c.Close()
		c.(*raftConn).to = id
	}
	s.closeInboundAndRemoved(func(id string) bool { return id == "gone" })
	if _, err := caller.Read(make([]byte, 1)); !errors.Is(err, io.EOF) {
		t.Errorf("a served stream: %v", err)
	}
	if _, err := far[0].Read(make([]byte, 1)); !errors.Is(err, io.EOF) {
		t.Errorf("a stream to a removed member: %v", err)
	}
	must(t, far[1].SetReadDeadline(time.Now()))
	if _, err := far[1].Read(make([]byte, 1)); errors.Is(err, io.EOF) {
		t.Error("a stream to a current member has ended")
	}
}

// A sender that vanishes in the middle of a call holds nobody up for longer than
// a call may take.
func TestServedStreamGoesSilent(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		near, far := net.Pipe()
		defer far.Close()
		st := &raftConn{Conn: near, inbound: true}
		go func() {
			time.Sleep(time.Hour) // between calls
			_, _ = far.Write([]byte("x"))
		}()
		b := make([]byte, 8)
		if n, err := st.Read(b); n != 1 || err != nil {
			t.Fatalf("%d %v", n, err)
		}
		began := time.Now()
		if _, err := st.Read(b); !errors.Is(err, os.ErrDeadlineExceeded) || time.Since(began) != rpcTimeout {
			t.Errorf("after %v: %v", time.Since(began), err)
		}
		_ = near.Close()
	})
}
