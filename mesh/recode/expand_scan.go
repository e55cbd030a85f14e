package recode

import (
	"bufio"
	"io"
	"slices"
	"sync"
)

// Limits of an expander. They keep its output and its work proportional to its input. A stream that
// would exceed one stays compressed, from that point on.
const (
	// The inflated data of all depths is at most maxInflationRatio times the input so far, plus
	// inflationAllowance bytes.
	maxInflationRatio  = 16
	inflationAllowance = 4 << 20

	// Failed attempts to reproduce a stream may process maxWasteRatio bytes for each byte of input,
	// in bursts of up to wasteAllowance bytes. Each attempt counts attemptCost bytes more.
	maxWasteRatio  = 16
	wasteAllowance = 32 << 20
	attemptCost    = 4 << 10

	// maxFailedEntries is by how many the unreproducible entries of a zip archive may outnumber the
	// opened ones. Then the rest of the archive is left alone.
	maxFailedEntries = 8
)

// StreamObserver is a data writer for Recipe.Split that tracks how far the blob is read ahead of the data.
// Scanning for embedded streams adds up to 256 KiB, and inflating them up to 1 MiB for each level of nesting.
type StreamObserver interface {
	// ObserveStream is called before each attempt to reproduce an embedded stream.
	ObserveStream()
}

// expander writes the expanded form of a stream. See expand_format.go.
type expander struct {
	expansionScope
	observer StreamObserver // may be nil
	out      expandedWriter
	levels   [maxDepth]nestingLevel
	encoders encoderPool
	inflated int64 // bytes of inflated data so far, at all depths
	wasted   int64 // see maxWasteRatio
}

// expansionScope says which embedded streams an expander opens.
type expansionScope struct {
	expansion Expansion
	hasSpans  bool
	spans     []Span  // with hasSpans, the remaining parts of the input in which headers count
	survey    *survey // if not nil, streams are inflated without being reproduced
}

// nestingLevel holds the state for the input itself, or for the inflated data of an open stream.
type nestingLevel struct {
	in      lookahead
	stream  streamReader
	archive archiveState
}

// archiveState is what the entries so far have shown about the current zip archive. It is reset
// for each archive, so that an unchanged archive is expanded alike in base and target.
type archiveState struct {
	recipe   int // index into embeddedRecipes that reproduced the last entry
	failures int // entries that could not be reproduced, minus those that could
}

// idleExpanders holds expanders for reuse. A delta expands each of its layers up to twice, and an
// expander's buffers and encoders take several MiB.
var idleExpanders = sync.Pool{New: func() any { return newExpander() }}

func newExpander() *expander {
	x := &expander{out: expandedWriter{w: bufio.NewWriterSize(nil, readSize)}}
	for depth := range x.levels {
		x.levels[depth].stream.init(x, depth)
	}
	return x
}

// expand copies r to w, and replaces the embedded DEFLATE streams that scope selects by their inflated
// data, if it can reproduce them. newCollapser reverses it.
func expand(w io.Writer, r io.Reader, scope expansionScope) error {
	x := idleExpanders.Get().(*expander)
	x.reset(w)
	x.expansionScope = scope
	err := x.expandInput(0, r)
	if err == nil {
		err = x.out.w.Flush()
	}
	if scope.survey != nil {
		scope.survey.size = x.levels[0].in.discarded
	}
	// An idle expander must not keep w and r alive. One that has panicked is not reused.
	x.reset(nil)
	x.levels[0].in.reset(nil)
	idleExpanders.Put(x)
	return err
}

// reset prepares x for another input. expandInput resets each nesting level when it enters it.
func (x *expander) reset(w io.Writer) {
	x.out.w.Reset(w)
	x.observer, _ = w.(StreamObserver)
	x.expansionScope = expansionScope{}
	x.out.written = 0
	x.out.matched = 0
	x.out.err = nil
	x.inflated = 0
	x.wasted = 0
}

// expandInput copies r to the output, and expands the embedded DEFLATE streams that it can reproduce. depth
// is the number of open streams that enclose r.
func (x *expander) expandInput(depth int, r io.Reader) error {
	level := &x.levels[depth]
	in := &level.in
	in.reset(r)
	level.archive = archiveState{}
	for x.out.err == nil {
		buf := in.peek(readSize)
		if len(buf) == 0 {
			if in.err != io.EOF {
				return in.err
			}
			return nil
		}
		if n := x.countPlainBytes(depth, buf); n > 0 {
			x.copyInput(in, n)
			continue
		}
		start := in.discarded
		header := parseStreamHeader(in)
		x.copyInput(in, header.size)
		recipe, isFound := x.findRecipe(depth, header)
		if !isFound {
			continue
		}
		if err := x.writeExpandedStream(depth, recipe); err != nil {
			return err
		}
		if x.survey != nil && depth == 0 {
			x.survey.addStream(Span{start, in.discarded}, header.name, x.out.written)
		}
	}
	return x.out.err
}

// countPlainBytes returns how many bytes of buf, the next input at depth, begin no header that counts.
func (x *expander) countPlainBytes(depth int, buf []byte) int {
	if depth > 0 || !x.hasSpans {
		return findSignature(buf)
	}
	level := &x.levels[0]
	at := level.in.discarded
	for len(x.spans) > 0 && x.spans[0].End <= at {
		x.spans = x.spans[1:]
		level.archive.failures = 0 // the archive may end before the next span
	}
	switch {
	case len(x.spans) == 0:
		return len(buf)
	case at < x.spans[0].Start:
		return int(min(x.spans[0].Start-at, int64(len(buf))))
	}
	return findSignature(buf)
}

func (x *expander) copyInput(in *lookahead, n int) {
	x.out.writeData(in.peek(n))
	in.discard(n)
}

// findRecipe returns the index of a recipe that reproduces the start of the stream after header. It
// leaves the level's streamReader running with that recipe.
func (x *expander) findRecipe(depth int, header streamHeader) (recipe int, ok bool) {
	if x.expansion == ExpandFast && header.maxLevel != 1 {
		return 0, false
	}
	archive := &x.levels[depth].archive
	switch header.kind {
	case zipEndRecord:
		*archive = archiveState{}
	case gzipHeader, zlibHeader:
		recipe, result := x.tryRecipes(depth, header, 0)
		return recipe, result == probeMatched
	case zipEntryHeader:
		if archive.failures >= maxFailedEntries {
			break
		}
		switch recipe, result := x.tryRecipes(depth, header, archive.recipe); result {
		case probeMatched:
			archive.recipe, archive.failures = recipe, archive.failures-1
			return recipe, true
		case probeDiffers:
			archive.failures++
		}
	}
	return 0, false
}

// tryRecipes probes the stream with the preferred recipe, and then with the others that header allows.
func (x *expander) tryRecipes(depth int, header streamHeader, preferred int) (int, probeResult) {
	stream := &x.levels[depth].stream
	earned := maxWasteRatio * x.levels[0].in.discarded
	x.wasted = max(x.wasted, earned)
	if x.wasted > earned+wasteAllowance {
		return 0, probeUseless
	}
	if header.kind == zlibHeader && !stream.isPlausibleZlibStream() {
		x.wasted += attemptCost + stream.processed
		return 0, probeUseless
	}
	if x.survey != nil {
		return surveyRecipe, x.tryRecipe(stream, surveyRecipe)
	}
	order := header.appendRecipes(make([]int, 0, len(embeddedRecipes)), preferred)
	for i, recipe := range order {
		if x.wasted > earned+wasteAllowance {
			return 0, probeUseless
		}
		switch x.tryRecipe(stream, recipe) {
		case probeMatched:
			return x.preferLikelierRecipe(stream, recipe, order[i+1:])
		case probeUseless:
			return 0, probeUseless
		}
	}
	return 0, probeDiffers
}

// tryRecipe tests whether one recipe reproduces the start of the stream, and adds the cost of a failed
// attempt to x.wasted.
func (x *expander) tryRecipe(stream *streamReader, recipe int) probeResult {
	if x.observer != nil {
		x.observer.ObserveStream()
	}
	result := stream.probeRecipe(embeddedRecipes[recipe])
	if result != probeMatched {
		x.wasted += attemptCost + stream.processed
	}
	return result
}

// preferLikelierRecipe reconsiders a recipe whose match was inconclusive. If a recipe in untried belongs to
// the family that the stream's blocks suggest, and matches too, it returns that recipe instead. With a wrong
// recipe, the stream would be abandoned where its data becomes compressible.
func (x *expander) preferLikelierRecipe(stream *streamReader, recipe int, untried []int) (int, probeResult) {
	family := stream.likelyFamily()
	i := slices.IndexFunc(untried, func(other int) bool { return embeddedRecipes[other].Family == family })
	if i < 0 || family == embeddedRecipes[recipe].Family {
		return recipe, probeMatched
	}
	stream.encoder.release()
	x.wasted += attemptCost + stream.processed
	if x.tryRecipe(stream, untried[i]) == probeMatched {
		return untried[i], probeMatched
	}
	return recipe, x.tryRecipe(stream, recipe)
}

// writeExpandedStream writes the inflated data of the stream that findRecipe has started, between control
// records. It also expands streams nested in that data, up to maxDepth.
func (x *expander) writeExpandedStream(depth, recipe int) (err error) {
	stream := &x.levels[depth].stream
	defer stream.encoder.release()
	x.out.writeControl(ctlOpen, byte(recipe))
	if depth+1 < maxDepth {
		err = x.expandInput(depth+1, stream)
	} else {
		for data := stream.nextData(); len(data) > 0 && x.out.err == nil; data = stream.nextData() {
			x.out.writeData(data)
		}
	}
	if stream.err == io.EOF {
		x.out.writeControl(ctlClose)
	} else {
		x.out.writeControl(ctlAbandon)
	}
	return err
}

// inflationLeft returns how many more bytes may be inflated.
func (x *expander) inflationLeft() int64 {
	return inflationAllowance + maxInflationRatio*x.levels[0].in.discarded - x.inflated
}
