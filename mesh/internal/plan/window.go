package plan

import "time"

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
	// maxUpdateShare is the largest part of an image's bytes that a pull may need and still count as an update. If one holder
	// feeds both queues of the image, the clients that need everything take longer by up to this share.
	maxUpdateShare = 1.0 / 3
)

// Window is the state of a pull at one node. It depends only on what this node's clients have requested. Consecutive layers
// start in the manifest's order, so that a runtime can unpack early.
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
}

func (l LayerState) isUntouched() bool { return !l.IsHeld && !l.WasStarted }

func (l LayerState) isTiny() bool { return l.Size <= tinyLayerSize }

// span is the part of an image that a client has requested.
type span struct {
	first, last int
	count       int  // of the requested layers
	hasGap      bool // the client has passed over a layer that the node lacks
	isAtBottom  bool // the node lacks no layer before first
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
	return s
}

// FindLowestRequest returns the index of the lowest layer that a client has requested, or the number of layers.
func (w *Window) FindLowestRequest() int { return w.findSpan().first }

// IsUpdate reports whether the client has requested only layers near the top of the image. Such nodes have a queue of their
// own, so that their layers share no link with the base.
func (w *Window) IsUpdate() bool {
	first := w.FindLowestRequest()
	var total, needed int64
	for i, layer := range w.Layers {
		total += layer.Size
		if i >= first {
			needed += layer.Size
		}
	}
	return w.IsStack && float64(needed)/float64(total) <= maxUpdateShare
}

// HadFullRequests reports whether the client has had as many layers open at once as Docker and containerd ever have.
func (w *Window) HadFullRequests() bool { return w.PeakRequests >= windowSize }

// isWholePull reports whether the client takes all its layers from this node. Behind a balancer, a node sees only single
// requests of a client.
func (w *Window) isWholePull() bool {
	s := w.findSpan()
	return (w.IsStack && w.HadFullRequests()) || (s.count > 1 && !s.hasGap)
}

// FindFirstExpected returns the index from which the client will request all layers, or the number of layers. A runtime
// stores layers as a stack, so one that lacks a layer also lacks all later ones. No layer below its requests is expected.
func (w *Window) FindFirstExpected() int {
	s := w.findSpan()
	startsStack := w.IsStack && s.isAtBottom && !s.hasGap
	if startsStack || w.isWholePull() {
		return s.first
	}
	return len(w.Layers)
}

// measureRoom returns how many layers may run at once, and up to how many missing bytes a layer does not count.
func measureRoom(plan Plan, inflow int64) (room int, lead int64) {
	room = maxReadyLayers
	if inflow > 0 && float64(inflow) < fullLinkShare*float64(plan.Fastest) {
		room++
	}
	return room, max(tinyLayerSize, int64(leadTime.Seconds()*float64(inflow)))
}

// ListDue returns the requested layers whose turn has come. A layer waits only for the requested ones directly below it:
// those beyond a gap may be another client's. inflow is in bytes per second.
func (w *Window) ListDue(plan Plan, inflow int64) (due LayerSet) {
	room, lead := measureRoom(plan, inflow)
	below := 0
	for i, layer := range w.Layers {
		switch {
		case layer.IsHeld:
		case layer.WasRequested:
			if below < room || layer.isTiny() {
				due.Add(i)
			}
			hasFailed := layer.WasStarted && !layer.IsRunning
			if layer.Left > lead && !hasFailed {
				below++
			}
		case !layer.isTiny():
			below = 0
		}
	}
	return due
}

// ChooseLayers returns the layers to start now, in order. due is the result of ListDue, and inflow is in bytes per second.
// Only a client's request may bring a layer into the zone, and nothing starts once the client has gone.
func (w *Window) ChooseLayers(plan Plan, due LayerSet, inflow int64) (chosen []int) {
	if !plan.IsCrowd || w.Requests == 0 {
		return nil
	}
	lastRequested := w.findSpan().last
	readsAhead := w.HasRoom && w.isWholePull()
	room, lead := measureRoom(plan, inflow)
	running := 0
	ahead := 0
	for i := w.FindFirstExpected(); i < len(w.Layers); i++ {
		layer := w.Layers[i]
		isOwnDownload := layer.WasStarted || !layer.IsHeld
		if i > lastRequested && isOwnDownload && !layer.isTiny() {
			ahead++
		}
		fits := room > 0 || !plan.Ready.Has(i) || layer.isTiny()
		isInWindow := fits && ahead <= windowSize && running < maxRunning
		isDue := plan.Overdue.Has(i) || (readsAhead && (isInWindow || due.Has(i)))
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
	isWaiting := state.isUntouched() && !state.isTiny()
	isPlanned := plan.IsCrowd && plan.InZone.Has(layer)
	return isWaiting && isPlanned && w.HasRoom && w.isWholePull()
}
