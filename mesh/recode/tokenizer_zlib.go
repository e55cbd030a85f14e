package recode

import (
	"encoding/binary"
	"math/bits"
)

// zlibTokenizer finds the same tokens as zlib and GNU gzip, following the published description of
// their algorithm. Every position is inserted into a hash chain, keyed by its next three bytes. The
// match is the longest among the first few entries of the chain. Levels 4 and above use lazy
// matching: they try the next position too before they emit a match.
type zlibTokenizer struct {
	zlibLevel
	emit   func([]token) error
	tokens []token

	data      []byte // the window, followed by input that has not been processed yet
	pos       int    // next position in data
	inputSize int64  // total input bytes

	gnu     bool // imitate GNU gzip at the end of the input; see appendGNUPadding
	padding int  // bytes at the end of data that are padding, not input

	chunkSize       int  // see Recipe.Cut
	chunkLeft       int  // bytes until the end of the current chunk
	hasUnhashedTail bool // the last two positions of the previous chunk are not in the hash chains yet

	hashHead [1 << hashBits]int32 // latest position for each hash; 0 means none, so position 0 is never matched
	hashPrev [windowSize]int32    // previous position in the same hash chain

	// The state of lazy matching, about the previous position.
	prevLength     int  // length of its match; minMatch-1 for none
	prevDistance   int  // distance of its match
	literalPending bool // its byte has not been emitted yet
}

// zlibLevel holds the tuning parameters of one compression level, as in zlib's configuration table.
type zlibLevel struct {
	goodLength int // search a quarter of the chain if the previous match is this long
	maxLazy    int // skip the search if the previous match is this long; below level 4, the longest match whose positions are hashed
	niceLength int // stop searching at a match of this length
	maxChain   int // maximum number of chain entries to search
	greedy     bool
}

var zlibLevels = [10]zlibLevel{
	1: {4, 4, 8, 4, true}, 2: {4, 5, 16, 8, true}, 3: {4, 6, 32, 32, true},
	4: {4, 4, 16, 16, false}, 5: {8, 16, 32, 32, false}, 6: {8, 16, 128, 128, false},
	7: {8, 32, 128, 256, false}, 8: {32, 128, 258, 1024, false}, 9: {32, 258, 258, 4096, false},
}

const (
	hashBits     = 15
	minMatch     = 3                         // minimum length of a match
	minLookahead = maxMatch + minMatch + 1   // input needed after a position before it is processed, except at the end
	maxDistance  = windowSize - minLookahead // maximum distance of a match
	tooFar       = 4096                      // maximum distance of a three-byte match in lazy matching
	bufferSize   = 8 * windowSize            // capacity of zlibTokenizer.data
)

func newZlibTokenizer(r Recipe, emit func([]token) error) *zlibTokenizer {
	z := &zlibTokenizer{
		zlibLevel: zlibLevels[r.Level],
		gnu:       r.Family == GNUGzip,
		chunkSize: r.Cut,
		emit:      emit,
		tokens:    make([]token, 0, tokenBatch),
		data:      make([]byte, 0, bufferSize),
	}
	z.reset()
	return z
}

func (z *zlibTokenizer) reset() {
	z.tokens, z.data, z.pos, z.inputSize, z.padding = z.tokens[:0], z.data[:0], 0, 0, 0
	z.prevLength = minMatch - 1
	z.prevDistance = 0
	z.literalPending = false
	z.chunkLeft = z.chunkSize
	z.hasUnhashedTail = false
	clear(z.hashHead[:])
}

func (z *zlibTokenizer) write(data []byte) error {
	for len(data) > 0 {
		if len(z.data) == cap(z.data) {
			z.slideWindow()
		}
		n := min(len(data), cap(z.data)-len(z.data))
		if z.chunkSize > 0 {
			n = min(n, z.chunkLeft)
			z.chunkLeft -= n
		}
		z.data = append(z.data, data[:n]...)
		z.inputSize += int64(n)
		data = data[n:]
		if err := z.tokenizeUpTo(len(z.data) - minLookahead); err != nil {
			return err
		}
		if z.chunkSize > 0 && z.chunkLeft == 0 {
			if err := z.startNextChunk(); err != nil {
				return err
			}
		}
	}
	return nil
}

// startNextChunk ends the current chunk, and starts one with the last 32 KiB as its dictionary. pigz
// does this to compress chunks in parallel.
func (z *zlibTokenizer) startNextChunk() error {
	if err := z.flush(); err != nil {
		return err
	}
	z.prevLength, z.chunkLeft, z.hasUnhashedTail = minMatch-1, z.chunkSize, true
	clear(z.hashHead[:])
	for at := max(0, z.pos-windowSize); at < z.pos-2; at++ {
		z.insertHash(at)
	}
	return nil
}

// slideWindow discards data that no match can reach any more. It drops whole windows, because
// hashPrev is indexed by position modulo windowSize.
func (z *zlibTokenizer) slideWindow() {
	old := (z.pos - windowSize) &^ (windowSize - 1)
	z.data = z.data[:copy(z.data, z.data[old:])]
	z.pos -= old
	for i, pos := range z.hashHead {
		z.hashHead[i] = max(0, pos-int32(old))
	}
	for i, pos := range z.hashPrev {
		z.hashPrev[i] = max(0, pos-int32(old))
	}
}

func (z *zlibTokenizer) flush() error {
	if z.gnu {
		z.appendGNUPadding()
	}
	if err := z.tokenizeUpTo(len(z.data) - z.padding - 1); err != nil {
		return err
	}
	if z.literalPending {
		z.literalPending = false
		z.tokens = append(z.tokens, token(z.data[z.pos-1]))
	}
	return z.emitTokens()
}

// appendGNUPadding appends the stale bytes that follow the input in GNU gzip's buffer, which gzip compares as
// if they were input. These bytes are two zeros and then the data from 32 KiB earlier, because gzip reads
// into two alternating halves of its buffer. They can decide between matches that reach the end of the input.
func (z *zlibTokenizer) appendGNUPadding() {
	if cap(z.data)-len(z.data) < maxMatch {
		z.slideWindow()
	}
	for ; z.padding < maxMatch; z.padding++ {
		var b byte
		if z.padding >= 2 && z.inputSize+int64(z.padding) >= 2*windowSize {
			b = z.data[len(z.data)-windowSize]
		}
		z.data = append(z.data, b)
	}
}

func (z *zlibTokenizer) emitTokens() error {
	err := z.emit(z.tokens)
	z.tokens = z.tokens[:0]
	return err
}

// tokenizeUpTo processes all positions up to and including last.
func (z *zlibTokenizer) tokenizeUpTo(last int) error {
	if z.hasUnhashedTail && z.pos <= last {
		z.hasUnhashedTail = false
		z.insertHash(z.pos - 2)
		z.insertHash(z.pos - 1)
	}
	step := z.stepLazy
	if z.greedy {
		step = z.stepGreedy
	}
	for z.pos <= last {
		step()
		if len(z.tokens) == cap(z.tokens) {
			if err := z.emitTokens(); err != nil {
				return err
			}
		}
	}
	return nil
}

// stepGreedy emits the match at the current position, or a literal if there is none (zlib's
// deflate_fast).
func (z *zlibTokenizer) stepGreedy() {
	length, distance := 0, 0
	if candidate := z.insertHash(z.pos); candidate > 0 {
		length, distance = z.longestMatch(candidate, minMatch-1)
	}
	if length < minMatch {
		z.tokens = append(z.tokens, token(z.data[z.pos]))
		z.pos++
		return
	}
	z.tokens = append(z.tokens, matchToken(length, distance))
	end := z.pos + length
	if length <= z.maxLazy && len(z.data)-z.padding-end >= minMatch {
		for z.pos++; z.pos < end; z.pos++ {
			z.insertHash(z.pos)
		}
	}
	z.pos = end
}

// stepLazy emits the match of the previous position, unless the current position has a longer one
// (zlib's deflate_slow).
func (z *zlibTokenizer) stepLazy() {
	candidate := z.insertHash(z.pos)
	prevLength, distance := z.prevLength, z.prevDistance
	z.prevLength = minMatch - 1
	if candidate > 0 && prevLength < z.maxLazy {
		z.prevLength, z.prevDistance = z.longestMatch(candidate, prevLength)
		if z.prevLength == minMatch && z.prevDistance > tooFar {
			z.prevLength = minMatch - 1
		}
	}
	switch {
	case prevLength >= minMatch && z.prevLength <= prevLength:
		z.tokens = append(z.tokens, matchToken(prevLength, distance))
		for end := z.pos - 1 + prevLength; z.pos+1 < end; {
			z.pos++
			z.insertHash(z.pos)
		}
		z.prevLength = minMatch - 1
		z.literalPending = false
	case z.literalPending:
		z.tokens = append(z.tokens, token(z.data[z.pos-1]))
	default:
		z.literalPending = true
	}
	z.pos++
}

// insertHash puts a position at the head of its hash chain. It returns the previous head, or 0 if
// there is none within maxDistance.
func (z *zlibTokenizer) insertHash(at int) int {
	if len(z.data)-at < minMatch {
		return 0
	}
	h := (uint32(z.data[at])<<10 ^ uint32(z.data[at+1])<<5 ^ uint32(z.data[at+2])) & (1<<hashBits - 1)
	prev := z.hashHead[h]
	z.hashHead[h] = int32(at)
	z.hashPrev[at&(windowSize-1)] = prev
	if at-int(prev) > maxDistance {
		return 0
	}
	return int(prev)
}

// longestMatch searches the hash chain from candidate for the longest match at the current position. Of two
// equally long matches it prefers the nearer. If no match is longer than prevLength, it returns prevLength.
func (z *zlibTokenizer) longestMatch(candidate, prevLength int) (length, distance int) {
	here := z.data[z.pos:]
	if len(here) > maxMatch {
		here = here[:maxMatch]
	}
	nice := min(z.niceLength, len(here))
	chain := z.maxChain
	if prevLength >= z.goodLength {
		chain /= 4
	}
	length = prevLength
	limit := max(0, z.pos-maxDistance)
	for length < len(here) {
		// A longer match must have the two bytes at the end of the best one.
		candidate, chain = z.findInChain(z.data[length-1:], binary.LittleEndian.Uint16(here[length-1:]), candidate, limit, chain)
		if chain == 0 {
			break
		}
		if n := commonPrefixLen(here, z.data[candidate:]); n > length {
			length = n
			distance = z.pos - candidate
			if n >= nice {
				break
			}
		}
		candidate = int(z.hashPrev[candidate&(windowSize-1)])
		chain--
		if chain == 0 || candidate <= limit {
			break
		}
	}
	return min(length, len(z.data)-z.padding-z.pos), distance
}

// findInChain returns the first of the next n positions in the chain from candidate at which data has want, and how many of
// the n remain with it. That is 0 if there is none above limit. Most of the encoder's time is spent here, and as a function
// of its own the loop stays in registers.
//
//go:noinline
func (z *zlibTokenizer) findInChain(data []byte, want uint16, candidate, limit, n int) (position, remaining int) {
	for ; n > 0; n-- {
		if uint16(data[candidate+1])<<8|uint16(data[candidate]) == want {
			return candidate, n
		}
		candidate = int(z.hashPrev[candidate&(windowSize-1)])
		if candidate <= limit {
			break
		}
	}
	return 0, 0
}

// commonPrefixLen returns the length of the common prefix of a and b. a must not be longer than b.
func commonPrefixLen(a, b []byte) int {
	n := 0
	for ; n+8 <= len(a); n += 8 {
		if x := binary.LittleEndian.Uint64(a[n:]) ^ binary.LittleEndian.Uint64(b[n:]); x != 0 {
			return n + bits.TrailingZeros64(x)/8
		}
	}
	for n < len(a) && a[n] == b[n] {
		n++
	}
	return n
}
