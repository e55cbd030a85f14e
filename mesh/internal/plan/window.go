package plan

import (
	"slices"
	"time"
)

const (
	// windowSize is the most layers that a node is ahead of its client. Docker and containerd request as many at once.
	windowSize = 3
	// maxReadyLayers is the number of running large layers at which a later one waits, if its source could send it at once.
	// Other layers need no such limit, because they arrive no sooner than at the predecessor.
	maxReadyLayers = 2
	// fullLinkShare is the part of Plan.Fastest below which a node's link has room for one more layer.
	fullLinkShare = 0.8
	// maxRunning bounds the downloads of one pull that a window adds to, whatever their sizes.
	maxRunning = 32
	// leadTime is how long before the end of a layer the next one starts, so that the link does not wait for a request.
	leadTime = 500 * time.Millisecond
	// tinyLayerSize is the size up to which a layer takes no room in the window.
	tinyLayerSize = 32 << 10
	// maxEmptyLayerSize is the size of a tar file without entries. Such a layer recurs within an image, so a request for
	// it does not tell how far the client is.
	maxEmptyLayerSize = 1024
)

// Window is the state of a pull at one node. Nodes in a queue download the layers in the manifest's order, whatever order
// their clients choose. Each then wants the bytes that its predecessor is receiving, and a runtime can unpack early.
type Window struct {
	Layers       []LayerState
	Requests     int  // layers with an open request of a client
	PeakRequests int  // the most of these at once
	HasRoom      bool // the missing layers would not evict each other
	IsStack      bool // it is a container image, whose clients need all layers, and not an artifact with separate files
}

// LayerState is a layer's part of a Window.
type LayerState struct {
	Size         int64
	Left         int64 // bytes that have not arrived
	IsHeld       bool
	IsRunning    bool
	WasStarted   bool
	WasRequested bool
	WasAskedFor  bool // by the successor
}

func (l LayerState) isUntouched() bool { return !l.IsHeld && !l.WasStarted }

// span is the part of an image that a client has requested.
type span struct {
	first, last int
	count       int  // of the requested layers
	hasGap      bool // the client has passed over a layer that the node lacks
	isAtBottom  bool // the node lacks no layer before first
	isAtTop     bool // it lacks none after last
}

func (w *Window) findSpan() span {
	s := span{first: len(w.Layers), last: -1}
	isAfterMissing := false
	for i, layer := range w.Layers {
		switch {
		case layer.Size <= maxEmptyLayerSize:
		case !layer.WasRequested:
			isAfterMissing = isAfterMissing || !layer.IsHeld
		default:
			if s.count == 0 {
				s.first = i
				s.isAtBottom = !isAfterMissing
			} else if isAfterMissing {
				s.hasGap = true
			}
			s.last = i
			s.count++
			isAfterMissing = false
		}
	}
	s.isAtTop = !isAfterMissing
	return s
}

// CountWanted returns Report.Wanted. Behind a balancer, a node sees only single requests of a client.
func (w *Window) CountWanted() int {
	s := w.findSpan()
	if (w.IsStack && w.PeakRequests >= windowSize) || (s.count > 1 && !s.hasGap) {
		return len(w.Layers) - s.first
	}
	return 0
}

// isWholePull reports whether the client takes all its layers from this node, or the clients of the others do.
func (w *Window) isWholePull(plan Plan) bool { return w.CountWanted() > 0 || w.followsCrowd(plan) }

// followsCrowd reports whether the client is taken to want the same layers as the others. containerd 2 sends its requests in
// any order, so its first ones say little. A client that has asked for just the top layers has the rest, and one that
// has asked for a single layer may be no runtime.
func (w *Window) followsCrowd(plan Plan) bool {
	s := w.findSpan()
	wantsOnlyTop := s.isAtTop && !s.hasGap
	return w.IsStack && w.HasRoom && s.count > 1 && !wantsOnlyTop && (plan.Wanted > 0 || w.CountWanted() > 0)
}

// findFirstExpected returns the index from which the client will probably request all layers, or the number of layers. A
// runtime stores layers as a stack, so one that lacks a layer also lacks all later ones.
func (w *Window) findFirstExpected(plan Plan) int {
	s := w.findSpan()
	switch {
	case w.followsCrowd(plan):
		first := min(s.first, max(0, len(w.Layers)-plan.Wanted))
		if asked := slices.IndexFunc(w.Layers[:first], func(l LayerState) bool { return l.WasAskedFor && l.Size > maxEmptyLayerSize }); asked >= 0 {
			return asked
		}
		return first
	case w.isWholePull(plan), s.isAtBottom && !s.hasGap:
		return s.first
	}
	return len(w.Layers)
}

// ListExpected returns the layers that the node will download, at the latest when its successor asks for them.
func (w *Window) ListExpected(plan Plan) (expected LayerSet) {
	first := w.findFirstExpected(plan)
	followsCrowd := w.followsCrowd(plan)
	for i, layer := range w.Layers {
		if i >= first || (followsCrowd && plan.InZone.Has(i) && layer.Size > maxEmptyLayerSize) {
			expected.Add(i)
		}
	}
	return expected
}

// ChooseLayers returns the layers to start now, in order. inflow is in bytes per second. Only a client's request may bring a
// layer into the zone, and nothing starts once the client has gone.
func (w *Window) ChooseLayers(plan Plan, inflow int64) (chosen []int) {
	s := w.findSpan()
	if !plan.IsCrowd || w.Requests == 0 {
		return nil
	}
	readsAhead := w.HasRoom && w.isWholePull(plan)
	lead := max(tinyLayerSize, int64(leadTime.Seconds()*float64(inflow)))
	room := maxReadyLayers
	if inflow > 0 && float64(inflow) < fullLinkShare*float64(plan.Fastest) {
		room++
	}
	running := 0
	ahead := 0
	for i := w.findFirstExpected(plan); i < len(w.Layers) && running < maxRunning; i++ {
		layer := w.Layers[i]
		isOwnDownload := layer.WasStarted || !layer.IsHeld
		if i > s.last && isOwnDownload && layer.Size > tinyLayerSize {
			ahead++
		}
		fits := room > 0 || !plan.Ready.Has(i) || layer.Size <= tinyLayerSize
		isDue := (readsAhead && fits && ahead <= windowSize) || plan.Overdue.Has(i)
		if isDue && layer.isUntouched() && plan.InZone.Has(i) {
			chosen = append(chosen, i)
			layer.IsRunning = true
		}
		if layer.IsRunning {
			running++
		}
		if layer.IsRunning && layer.Left > lead {
			room--
		}
	}
	return chosen
}

// IsEarly reports whether a request for the layer should wait until ChooseLayers has returned it.
func (w *Window) IsEarly(layer int, plan Plan) bool {
	state := w.Layers[layer]
	isWaiting := state.isUntouched() && state.Size > tinyLayerSize
	return isWaiting && plan.IsCrowd && plan.InZone.Has(layer) && w.HasRoom && w.isWholePull(plan)
}
