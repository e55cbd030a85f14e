//go:build linux && amd64

package promises

import (
	"context"
	"errors"
	"io"
	"maps"
	"net"
	"slices"
	"sync/atomic"
)

// heldReadSize is the size from which a piece of a stream counts as part of a large blob. A link cannot look into TLS,
// but the messages of Raft, requests and small blobs all stay below it.
const heldReadSize = 12 << 10

// hold stops the large blobs on some links, while all other traffic passes.
type hold struct {
	place     string
	hasCaught atomic.Bool // a transfer has been stopped
	ended     chan struct{}
	isDropped bool // the stopped bytes are lost; set before ended is closed
}

// heldWriter is one direction of a connection of a link.
type heldWriter struct {
	to   io.Writer
	hold *atomic.Pointer[hold]
}

func (w heldWriter) Write(p []byte) (int, error) {
	if h := w.hold.Load(); h != nil && len(p) >= heldReadSize {
		h.hasCaught.Store(true)
		<-h.ended
		if h.isDropped {
			return 0, net.ErrClosed
		}
	}
	return w.to.Write(p)
}

// relayPeerPorts puts a link in front of each peer port of the centre. The nodes must not have started.
func (w *world) relayPeerPorts() error {
	hidden := net.ParseIP(w.host).To4()
	hidden[1] += 64 // beyond the addresses of openLink
	for _, m := range w.centre {
		l, err := listenAsLink(m.peerAddr())
		if err != nil {
			return err
		}
		m.PeerHost = hidden.String()
		m.ZoneRate = 0 // holds take the place of slow links
		l.setTarget(m.peerAddr())
		w.peerLinks[m] = l
	}
	return nil
}

func (w *world) allLinks() []*link {
	return slices.AppendSeq([]*link{w.link, w.upstreamLink}, maps.Values(w.peerLinks))
}

// holdTransfers stops large blobs on the link of "shop" or "upstream", or between all nodes of "centre". For a node or
// a zone, it stops all but the copies that are pushed to that place.
func (w *world) holdTransfers(_ context.Context, s step) error {
	w.endHold(false)
	w.startHold(s.at)
	return nil
}

func (w *world) startHold(place string) {
	w.hold = &hold{place: place, ended: make(chan struct{})}
	switch place {
	case "shop":
		w.link.responseHold.Store(w.hold)
	case "upstream":
		w.upstreamLink.responseHold.Store(w.hold)
	default:
		for m, l := range w.peerLinks {
			l.responseHold.Store(w.hold)
			if m.Name != place && m.Zone != place {
				l.requestHold.Store(w.hold)
			}
		}
	}
}

// endHold lets the stopped transfers go on, or breaks them. It returns a function that holds later ones again.
func (w *world) endHold(isDropped bool) (resume func()) {
	h := w.hold
	if h == nil {
		return func() {}
	}
	w.hold = nil
	for _, l := range w.allLinks() {
		l.requestHold.Store(nil)
		l.responseHold.Store(nil)
	}
	h.isDropped = isDropped
	close(h.ended)
	return func() { w.startHold(h.place) }
}

func (w *world) releaseTransfers(context.Context, step) error {
	w.endHold(false)
	return nil
}

// awaitHeldTransfer waits until the hold has stopped a transfer. From then on, only its blob makes a claim false.
func (w *world) awaitHeldTransfer(ctx context.Context, _ step) error {
	if w.hold == nil {
		return errors.New("nothing is held")
	}
	return require(ctx, w.hold.checkCaught)
}

func (h *hold) checkCaught() error {
	if !h.hasCaught.Load() {
		return errors.New("no large blob has reached the hold")
	}
	return nil
}
