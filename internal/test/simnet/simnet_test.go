package simnet

import (
	"bytes"
	"crypto/rand"
	"errors"
	"io"
	"net"
	"os"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"
)

// runOnBoth holds the network in memory to the behaviour of sockets.
func runOnBoth(t *testing.T, test func(*testing.T)) {
	t.Run("simulated", func(t *testing.T) { RunSimulated(t, test) })
	t.Run("sockets", test)
}

func wantError(t *testing.T, got, want error) {
	t.Helper()
	if !errors.Is(got, want) {
		t.Fatalf("got %v, want %v", got, want)
	}
}

// connectHosts returns both ends of a connection from the host a to the host b.
func connectHosts(t *testing.T) (near, far net.Conn) {
	l, err := Of(t).Host("b").Listen("tcp", "127.0.0.1:0")
	wantError(t, err, nil)
	near, err = Of(t).Host("a").DialContext(t.Context(), "tcp", l.Addr().String())
	wantError(t, err, nil)
	far, err = l.Accept()
	wantError(t, err, nil)
	t.Cleanup(func() { far.Close() })
	return near, far
}

func TestDelayedStreamArrivesWhole(t *testing.T) {
	runOnBoth(t, func(t *testing.T) {
		const delay = 10 * time.Millisecond
		near, far := connectHosts(t)
		Of(t).Delay("b", "a", delay)
		sent := make([]byte, 2*window+1)
		rand.Read(sent)
		start := time.Now()
		go func() {
			near.Write(sent)
			near.Close()
		}()
		got, err := io.ReadAll(far)
		if took := time.Since(start); err != nil || !bytes.Equal(got, sent) || took < 3*delay {
			t.Fatalf("%d bytes in %v: %v", len(got), took, err)
		}
	})
}

func TestHalfClosedServerStillReceives(t *testing.T) {
	runOnBoth(t, func(t *testing.T) {
		near, far := connectHosts(t)
		wantError(t, far.(interface{ CloseWrite() error }).CloseWrite(), nil)
		_, err := near.Read(make([]byte, 1))
		wantError(t, err, io.EOF)
		near.Write([]byte("late"))
		near.Close()
		if got, err := io.ReadAll(far); string(got) != "late" || err != nil {
			t.Fatalf("%q, %v", got, err)
		}
	})
}

func TestHeldLinkIsSilentUntilHealed(t *testing.T) {
	runOnBoth(t, func(t *testing.T) {
		near, far := connectHosts(t)
		Of(t).Hold("a", "b")
		far.Write([]byte("late"))
		far.Close()
		near.SetDeadline(time.Now().Add(20 * time.Millisecond))
		_, err := near.Read(make([]byte, 1))
		wantError(t, err, os.ErrDeadlineExceeded)
		_, err = Of(t).Host("a").DialWith(t.Context(), &net.Dialer{Timeout: 20 * time.Millisecond}, "tcp", far.LocalAddr().String())
		if !os.IsTimeout(err) {
			t.Fatalf("dial: %v", err)
		}
		near.SetDeadline(time.Time{})
		Of(t).Heal("a", "b")
		if got, err := io.ReadAll(near); string(got) != "late" || err != nil {
			t.Fatalf("%q, %v", got, err)
		}
	})
}

func TestCutLinkAffectsOnlyItsHosts(t *testing.T) {
	runOnBoth(t, func(t *testing.T) {
		near, far := connectHosts(t)
		address := far.LocalAddr().String()
		Of(t).Cut("a", "b")
		_, err := near.Read(make([]byte, 1))
		wantError(t, err, syscall.ECONNRESET)
		_, err = Of(t).Host("a").DialContext(t.Context(), "tcp", address)
		wantError(t, err, syscall.ECONNREFUSED)
		_, err = Of(t).Host("c").DialContext(t.Context(), "tcp", address)
		wantError(t, err, nil)
		_, err = Of(t).Listen("tcp", address)
		wantError(t, err, syscall.EADDRINUSE)

		receiver, err := Of(t).Host("b").ListenPacket("udp", "127.0.0.1:0")
		wantError(t, err, nil)
		for _, host := range []string{"a", "c"} {
			sender, err := Of(t).Host(host).ListenPacket("udp", "127.0.0.1:0")
			wantError(t, err, nil)
			sender.WriteTo([]byte(host), receiver.LocalAddr())
			time.Sleep(time.Millisecond) // keeps the datagrams in order
		}
		first := make([]byte, 1)
		if _, _, err := receiver.ReadFrom(first); string(first) != "c" {
			t.Fatalf("%q, %v", first, err)
		}
	})
}

func TestWatchdogFindsMutexThatStopsTheClock(t *testing.T) {
	var mu sync.Mutex
	mu.Lock()
	b := &bubble{done: make(chan struct{})}
	go b.run(t, func(*testing.T) { mu.Lock() })
	for b.fabric.Load() == nil || !strings.Contains(selectStalled(b.selectStacks(dumpStacks(true))), t.Name()) {
		time.Sleep(time.Millisecond)
	}
	if stalled := selectStalled(append(b.selectStacks(dumpStacks(true)), "goroutine 1 [runnable, synctest bubble 1]:")); stalled != "" {
		t.Errorf("a test that only waits for the CPU counts as stalled: %s", stalled)
	}
	mu.Unlock()
	<-b.done
}
