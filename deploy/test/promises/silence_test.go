//go:build linux && amd64

package promises

import (
	"context"
	"io"
	"sync/atomic"
)

// silence makes a link drop all bytes, and refuse nothing. A connection that it has touched never works again.
type silence struct {
	isActive atomic.Bool
	starts   atomic.Int64
}

// watchConnection returns a function that reports whether a connection that begins now is lost.
func (s *silence) watchConnection() (isLost func() bool) {
	starts := s.starts.Load()
	wasActive := s.isActive.Load()
	return func() bool { return wasActive || s.starts.Load() != starts }
}

// lossyWriter is one direction of a connection of a link.
type lossyWriter struct {
	to     io.Writer
	isLost func() bool
}

func (w lossyWriter) Write(p []byte) (int, error) {
	if w.isLost() {
		return len(p), nil
	}
	return w.to.Write(p)
}

// silenceLink silences the link of the shop or the upstream until the next heal.
func (w *world) silenceLink(_ context.Context, s step) error {
	l := w.link
	if s.at == "upstream" {
		l = w.upstreamLink
		w.hadOutage = true
	}
	l.silence.isActive.Store(true)
	l.silence.starts.Add(1)
	return nil
}
