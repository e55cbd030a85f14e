package recode

import (
	"cmp"
	"slices"
)

// huffmanBuilder predicts the code lengths that an encoder chooses. Many Huffman codes are equally
// good, so it imitates how each family breaks ties, which is usually enough.
type huffmanBuilder struct {
	nodes      [2 * numLitLenSymbols]huffmanNode // leaves, indexed by symbol, followed by internal nodes
	numNodes   int                               // number of entries used in nodes
	mergeOrder [numLitLenSymbols]int32           // symbols in the order in which they were merged, rarest first
	queue      []int32                           // nodes without a parent: a heap for zlib, otherwise a sorted list
	numMerged  int                               // number of entries used in mergeOrder
}

type huffmanNode struct {
	freq   uint32
	parent int32
	depth  int32 // height above the leaves while building, then depth below the root
}

// buildLengths computes the Huffman code length of each symbol from freqs, and stores it in lengths.
// maxLength must be large enough to give every symbol a code.
func (t *huffmanBuilder) buildLengths(freqs []uint32, maxLength int, asZlib bool, lengths []uint8) {
	clear(lengths)
	t.numNodes, t.numMerged, t.queue = len(freqs), 0, t.queue[:0]
	for s, n := range freqs {
		t.nodes[s] = (huffmanNode{freq: n})
		if n > 0 {
			t.queue = append(t.queue, int32(s))
		}
	}
	if asZlib {
		for s := int32(0); len(t.queue) < 2; s++ { // zlib always builds at least two codes
			if t.nodes[s].freq == 0 {
				t.nodes[s].freq = 1
				t.queue = append(t.queue, s)
			}
		}
		t.buildWithHeap()
	} else if len(t.queue) < 2 {
		for _, s := range t.queue {
			lengths[s] = 1
		}
		return
	} else {
		t.buildWithQueues()
	}

	var count [2 * numLitLenSymbols]int // number of symbols per code length
	deepest := 0
	t.nodes[t.numNodes-1].depth = 0 // the root
	for i := t.numNodes - 2; i >= 0; i-- {
		if n := &t.nodes[i]; n.freq > 0 {
			n.depth = t.nodes[n.parent].depth + 1
			if i < len(freqs) {
				lengths[i] = uint8(min(n.depth, 255))
				count[n.depth]++
				deepest = max(deepest, int(n.depth))
			}
		}
	}
	if deepest <= maxLength {
		return
	}
	// Limit the lengths as zlib does: clamp the codes that are too long, then repeatedly move a
	// shallower leaf down one level, with a clamped leaf as its sibling.
	over := 0
	for n := maxLength + 1; n <= deepest; n++ {
		over += count[n]
	}
	count[maxLength] += over
	excess := 0 // oversubscription of the code, in units of one code of maxLength
	for n := 1; n <= maxLength; n++ {
		excess += count[n] << (maxLength - n)
	}
	for excess -= 1 << maxLength; excess > 0; excess-- {
		n := maxLength - 1
		for count[n] == 0 {
			n--
		}
		count[n]--
		count[n+1] += 2
		count[maxLength]--
	}
	at := 0
	for n := maxLength; n > 0; n-- {
		for ; count[n] > 0; count[n]-- {
			lengths[t.mergeOrder[at]] = uint8(n)
			at++
		}
	}
}

// mergeNodes creates the parent node of a and b, and returns its index.
func (t *huffmanBuilder) mergeNodes(a, b int32) int32 {
	i := int32(t.numNodes)
	t.nodes[i] = huffmanNode{freq: t.nodes[a].freq + t.nodes[b].freq, depth: max(t.nodes[a].depth, t.nodes[b].depth) + 1}
	t.nodes[a].parent, t.nodes[b].parent = i, i
	t.numNodes++
	return i
}

// recordMergedLeaf appends node i to mergeOrder if it is a leaf.
func (t *huffmanBuilder) recordMergedLeaf(i int32, isLeaf bool) {
	if isLeaf {
		t.mergeOrder[t.numMerged] = i
		t.numMerged++
	}
}

// buildWithQueues builds the tree by always merging the two rarest nodes. On a tie, leaves come
// before internal nodes.
func (t *huffmanBuilder) buildWithQueues() {
	symbols := t.queue
	first := int32(t.numNodes)
	slices.SortFunc(symbols, func(a, b int32) int {
		return cmp.Or(cmp.Compare(t.nodes[a].freq, t.nodes[b].freq), cmp.Compare(a, b))
	})
	next := first
	take := func() (i int32) {
		symbol := len(symbols) > 0 && (next == int32(t.numNodes) || t.nodes[symbols[0]].freq <= t.nodes[next].freq)
		if symbol {
			i, symbols = symbols[0], symbols[1:]
		} else {
			i = next
			next++
		}
		t.recordMergedLeaf(i, symbol)
		return i
	}
	for pairs := len(symbols) - 1; pairs > 0; pairs-- {
		a := take()
		t.mergeNodes(a, take())
	}
}

// buildWithHeap builds the tree with a heap, as zlib does. On a tie, the shallower node comes first.
func (t *huffmanBuilder) buildWithHeap() {
	symbols := int32(t.numNodes)
	for i := len(t.queue)/2 - 1; i >= 0; i-- {
		t.siftDown(i)
	}
	for len(t.queue) > 1 {
		a := t.queue[0]
		last := len(t.queue) - 1
		t.queue[0], t.queue = t.queue[last], t.queue[:last]
		t.siftDown(0)
		b := t.queue[0]
		t.recordMergedLeaf(a, a < symbols)
		t.recordMergedLeaf(b, b < symbols)
		t.queue[0] = t.mergeNodes(a, b)
		t.siftDown(0)
	}
}

func (t *huffmanBuilder) siftDown(i int) {
	less := func(a, b int32) bool {
		x, y := &t.nodes[a], &t.nodes[b]
		return x.freq < y.freq || (x.freq == y.freq && x.depth <= y.depth)
	}
	moved := t.queue[i]
	for k := 2*i + 1; k < len(t.queue); k = 2*i + 1 {
		if k+1 < len(t.queue) && less(t.queue[k+1], t.queue[k]) {
			k++
		}
		if less(moved, t.queue[k]) {
			break
		}
		t.queue[i] = t.queue[k]
		i = k
	}
	t.queue[i] = moved
}
