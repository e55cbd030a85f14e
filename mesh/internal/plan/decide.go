package plan

import (
	"cmp"
	"slices"
)

// facts is all that the choice of sources depends on. The functions in this file change none of it.
type facts struct {
	layers  []Layer
	nodes   []*node  // all that pull the image or hold a part of it, in the order in which they became known
	members []*node  // those that pull it or have lately done so, by their places
	origins []string // for each layer, the holder at which it starts; "" if none is known
	// latecomers has, by layer, the members whose clients have requested it after the queue had passed them by, in that order.
	latecomers map[int][]*node
}

// node holds the facts about one node's part in an image.
type node struct {
	id       string
	place    int64 // 0 if it only holds layers
	held     LayerSet
	relayed  LayerSet // see Report.Relayed
	refused  LayerSet // it has failed to serve these layers, and is not asked for them again
	overdue  LayerSet // see Report.Overdue
	streams  []Stream
	isActive bool // it is pulling
	isSlow   bool // it has held up another node
	isSilent bool // it has not answered another node since its last report

	pace
}

func (n *node) isUsableFor(layer int) bool { return !n.isSilent && !n.refused.Has(layer) }

func (n *node) offers(layer int) bool { return n.held.Has(layer) || n.relayed.Has(layer) }

func (n *node) canSendWhole(layer int) bool { return n.isUsableFor(layer) && n.held.Has(layer) }

func (n *node) canRelay(layer int) bool {
	return n.isUsableFor(layer) && n.isActive && n.relayed.Has(layer)
}

// findStream returns the progress of the node's download of the layer at its last report.
func (n *node) findStream(layer int) (s Stream, isRunning bool) {
	for _, s := range n.streams {
		if s.Layer == layer {
			return s, true
		}
	}
	return Stream{}, false
}

func (f *facts) findNode(id string) *node {
	for _, n := range f.nodes {
		if n.id == id {
			return n
		}
	}
	return nil
}

// countHeldBytes returns how much of the image n can send from its disk.
func (f *facts) countHeldBytes(n *node) (size int64) {
	for i, layer := range f.layers {
		if n.canSendWhole(i) {
			size += layer.Size
		}
	}
	return size
}

// rankHolders returns the nodes with the best origin first: one that is healthy, is not busy with another image, and has
// most of this one.
func (f *facts) rankHolders(isBusy map[string]bool) []*node {
	heldBytes := map[*node]int64{}
	for _, n := range f.nodes {
		heldBytes[n] = f.countHeldBytes(n)
	}
	ranked := slices.Clone(f.nodes)
	slices.SortStableFunc(ranked, func(a, b *node) int {
		return cmp.Or(
			compareFalseFirst(a.isSlow, b.isSlow),
			compareFalseFirst(isBusy[a.id], isBusy[b.id]),
			cmp.Compare(heldBytes[b], heldBytes[a]),
		)
	})
	return ranked
}

// chooseOrigins returns the origin of each layer. A healthy origin stays.
func (f *facts) chooseOrigins(isBusy map[string]bool) []string {
	ranked := f.rankHolders(isBusy)
	origins := make([]string, len(f.layers))
	for layer := range origins {
		current := f.findNode(f.origins[layer])
		if current != nil && current.canSendWhole(layer) && !current.isSlow {
			origins[layer] = current.id
			continue
		}
		best := slices.IndexFunc(ranked, func(n *node) bool { return n.canSendWhole(layer) })
		if best >= 0 {
			origins[layer] = ranked[best].id
		}
	}
	return origins
}

// chooseSource returns the node from which the member at the given position reads the layer, and whether that leads to a
// complete copy. It is the nearest predecessor that has the layer or will get it, else the origin.
//
// A layer's origin feeds the first node. So the queue skips it, or it would send the layer twice. The same holds for the
// zone head of a layer without an origin.
func (f *facts) chooseSource(position, layer int) (source string, isInZone bool) {
	origin := f.origins[layer]
	reader := f.members[position]
	if origin != "" && (reader.refused.Has(layer) || f.isLate(reader, layer)) {
		return f.findEndOfChain(reader, layer), true
	}
	skipped := cmp.Or(origin, f.layers[layer].Head)
	for _, n := range slices.Backward(f.members[:position]) {
		switch {
		case n.id == skipped, f.isLate(n, layer):
		case n.canSendWhole(layer):
			return cmp.Or(source, n.id), true
		case n.canRelay(layer) && origin != "":
			return n.id, true
		case n.canRelay(layer):
			source = cmp.Or(source, n.id)
		}
	}
	return cmp.Or(source, origin), origin != ""
}

// explainSource names the rule by which chooseSource has returned source.
func (f *facts) explainSource(reader *node, layer int, source string) string {
	switch {
	case f.isLate(reader, layer):
		return "latecomer"
	case f.origins[layer] != "" && reader.refused.Has(layer):
		return "failed relay"
	case source == f.origins[layer]:
		return "origin"
	}
	return "predecessor"
}

// isLate reports whether n gets the layer at the end of its chain. A layer without an origin has no such end.
func (f *facts) isLate(n *node, layer int) bool {
	return f.origins[layer] != "" && slices.Contains(f.latecomers[layer], n)
}

// findEndOfChain returns the source of a member that the queue has bypassed, because its predecessor feeds another by now.
// That is the latecomer before it, else the last healthy member that has bytes of the layer.
func (f *facts) findEndOfChain(reader *node, layer int) string {
	late := f.latecomers[layer]
	for _, n := range slices.Backward(late[:max(0, slices.Index(late, reader))]) {
		if !n.isSlow && (n.canSendWhole(layer) || n.canRelay(layer)) {
			return n.id
		}
	}
	for _, n := range slices.Backward(f.members) {
		if f.isInChain(n, layer) {
			return n.id
		}
	}
	return f.origins[layer]
}

// isInChain reports whether n is a healthy member that has got bytes of the layer in the order of the queue.
func (f *facts) isInChain(n *node, layer int) bool {
	if n.isSlow || n.id == f.origins[layer] || f.isLate(n, layer) {
		return false
	}
	_, isReceiving := n.findStream(layer)
	return n.canSendWhole(layer) || (n.canRelay(layer) && isReceiving)
}

// chooseSources returns a plan with the place of the member n, and the sources of the layers that it lacks.
func (f *facts) chooseSources(n *node) Plan {
	position := slices.Index(f.members, n)
	plan := Plan{Place: n.place}
	for layer := range f.layers {
		if n.held.Has(layer) {
			continue
		}
		source, isInZone := f.chooseSource(position, layer)
		if source != "" {
			plan.AddSource(source, f.explainSource(n, layer, source), layer)
		}
		if sender := f.findNode(source); sender != nil && sender.held.Has(layer) {
			plan.Ready.Add(layer)
		}
		if isInZone {
			plan.InZone.Add(layer)
		}
		if f.isOverdueFrom(position, layer) {
			plan.Overdue.Add(layer)
		}
	}
	return plan
}

// isOverdueFrom reports whether the member at the given position, or one that gets the layer through it, needs it now.
func (f *facts) isOverdueFrom(position, layer int) bool {
	chain := f.members[position:]
	isLate := f.isLate(chain[0], layer)
	if isLate {
		late := f.latecomers[layer]
		chain = late[slices.Index(late, chain[0]):]
	}
	for _, n := range chain {
		switch {
		case n.id == f.origins[layer], f.isLate(n, layer) != isLate:
		case n.canSendWhole(layer):
			return false
		case n.isActive && n.overdue.Has(layer):
			return true
		}
	}
	return false
}

func compareFalseFirst(a, b bool) int {
	switch {
	case a == b:
		return 0
	case a:
		return 1
	}
	return -1
}
