//go:build linux && amd64

package promises

import (
	"context"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"sync"
	"sync/atomic"
)

// link relays connections to one target: the shop's to a node of the centre, or those to the upstream or a peer port.
type link struct {
	listener  net.Listener
	entrances []net.Listener // further addresses of the same link
	running   sync.WaitGroup

	requestHold, responseHold atomic.Pointer[hold] // nil while all bytes pass

	silence silence
	sent    atomic.Int64 // bytes of responses

	mu      sync.Mutex
	target  string          // address of the node; "" while the link is cut
	current context.Context // ends when the target changes
	cancel  context.CancelFunc
}

// openLink listens on a loopback address that no other world has. The world's nodes use fixed ports of that
// address, so that a stopped node's ports stay free.
func openLink() (l *link, host string, err error) {
	for range 10 {
		host = fmt.Sprintf("127.%d.%d.%d", 64+rand.N(64), rand.N(256), 1+rand.N(254))
		l, err = listenAsLink(fmt.Sprintf("%s:%d", host, firstPort))
		if err == nil {
			return l, host, nil
		}
	}
	return nil, "", err
}

// listenAsLink returns a link that is cut until it gets a target.
func listenAsLink(addr string) (*link, error) {
	listener, err := net.Listen("tcp", addr)
	if err != nil {
		return nil, err
	}
	l := &link{listener: listener}
	l.current, l.cancel = context.WithCancel(context.Background())
	l.running.Go(func() { l.acceptConnections(listener) })
	return l, nil
}

func (l *link) url() string { return "http://" + l.listener.Addr().String() }

// addEntrance returns another URL of the link.
func (l *link) addEntrance(host string) (string, error) {
	listener, err := net.Listen("tcp", host+":0")
	if err != nil {
		return "", err
	}
	l.entrances = append(l.entrances, listener)
	l.running.Go(func() { l.acceptConnections(listener) })
	return "http://" + listener.Addr().String(), nil
}

func (l *link) acceptConnections(listener net.Listener) {
	for {
		conn, err := listener.Accept()
		if err != nil {
			return
		}
		l.running.Go(func() { l.relay(conn) })
	}
}

func (l *link) relay(near net.Conn) {
	defer near.Close()
	l.mu.Lock()
	target, ctx := l.target, l.current
	l.mu.Unlock()
	if target == "" {
		return
	}
	far, err := new(net.Dialer).DialContext(ctx, "tcp", target)
	if err != nil {
		return
	}
	isLost := l.silence.watchConnection()
	closeBoth := func() { _, _ = near.Close(), far.Close() }
	defer closeBoth()
	defer context.AfterFunc(ctx, closeBoth)()
	nearEnded := make(chan struct{})
	l.running.Go(func() {
		defer close(nearEnded)
		defer closeBoth()
		_, _ = io.Copy(heldWriter{lossyWriter{far, isLost}, &l.requestHold}, near)
	})
	_, _ = io.Copy(heldWriter{lossyWriter{near, isLost}, &l.responseHold}, io.TeeReader(far, byteCounter{&l.sent}))
	if isLost() { // the client must not learn that the server has given up
		<-nearEnded
	}
}

// setTarget closes the connections to any other target.
func (l *link) setTarget(target string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if target != l.target {
		l.cancel()
		l.target = target
		l.current, l.cancel = context.WithCancel(context.Background())
	}
}

func (l *link) close() {
	for _, listener := range append(l.entrances, l.listener) {
		_ = listener.Close()
	}
	l.setTarget("")
	l.running.Wait()
}
