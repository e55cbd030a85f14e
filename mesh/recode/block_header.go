package recode

import "fmt"

// blockHeader is the header of a dynamic Huffman block (RFC 1951 section 3.2.7). It defines the
// block's codes by their lengths. The lengths are run-length encoded, and the result has a Huffman
// code of its own, the code length code.
type blockHeader struct {
	lengths        [numLitLenSymbols + numDistSymbols]uint8 // literal/length code lengths, followed by the distance code lengths
	codeLenLengths [19]uint8                                // lengths of the code length code
	runs           []lengthRun
	// The number of lengths stored for each code: HLIT+257, HDIST+1 and HCLEN+4.
	numLitLen, numDist, numCodeLen int
}

// lengthRun is one symbol of the run-length encoding: a code length, or 16, 17 or 18 with a repeat
// count in extra.
type lengthRun struct{ symbol, extra uint8 }

// storedLengths returns the literal/length and distance code lengths that the header stores.
func (h *blockHeader) storedLengths() (litLengths, distLengths []uint8) {
	return h.lengths[:h.numLitLen], h.lengths[numLitLenSymbols:][:h.numDist]
}

// For each repeat symbol, runExtraBits is the number of extra bits, and runMinRepeat the count that
// they are added to.
var (
	runExtraBits = [19]uint8{16: 2, 17: 3, 18: 7}
	runMinRepeat = [19]uint8{16: 3, 17: 3, 18: 11}
)

// writeTo writes the header in DEFLATE's format.
func (h *blockHeader) writeTo(out *bitWriter) error {
	out.writeBits(uint64(h.numLitLen-257), 5)
	out.writeBits(uint64(h.numDist-1), 5)
	out.writeBits(uint64(h.numCodeLen-4), 4)
	for _, k := range codeLengthOrder[:h.numCodeLen] {
		out.writeBits(uint64(h.codeLenLengths[k]), 3)
	}
	var codes [19]uint32
	if err := assignCanonicalCodes(h.codeLenLengths[:], func(s int, code uint32, n uint8) { codes[s] = code<<8 | uint32(n) }); err != nil {
		return fmt.Errorf("%w: %w", errCorruptLayout, err)
	}
	for _, s := range h.runs {
		c := codes[s.symbol]
		if c == 0 {
			return fmt.Errorf("%w: a code length has no code", errCorruptLayout)
		}
		out.writeBits(uint64(c>>8), int(c&0xff))
		out.writeBits(uint64(s.extra), int(runExtraBits[s.symbol]))
	}
	return nil
}

// headerCoder compresses block headers for the layout. Encoders derive their Huffman codes from
// symbol frequencies, which sender and receiver both know. So both predict the header, and only the
// differences from the prediction cost space.
type headerCoder struct {
	recipe       Recipe
	coder        adaptiveCoder
	huffman      huffmanBuilder
	freqs        [numLitLenSymbols + numDistSymbols]uint32 // symbol frequencies of the current block
	countedBytes int                                       // uncompressed bytes counted in freqs; used for Klauspost only

	lengthHitProbs [2][16][4]probability // whether a length matches its prediction, by predicted length and recent misses
	lengthProbs    [2][16][16]probability
	hitProbs       [4]probability // whether each of the three counts, and a run, matches its prediction
	countProbs     [3][32]probability
	runSymbolProbs [32]probability
	runExtraProbs  [128]probability
}

// resetForEmbedded forgets all earlier headers, so that the layout of an embedded stream depends on
// that stream alone. Such a stream is too short to learn from, so the coder starts by trusting its
// predictions, and a header that matches them takes no bytes.
func (h *headerCoder) resetForEmbedded(r Recipe) {
	const nearlyCertain = 1<<15 - 64
	h.recipe = r
	h.lengthProbs = [2][16][16]probability{}
	h.countProbs = [3][32]probability{}
	h.runSymbolProbs = [32]probability{}
	h.runExtraProbs = [128]probability{}
	h.hitProbs = [4]probability{nearlyCertain, nearlyCertain, nearlyCertain, nearlyCertain}
	for kind := range h.lengthHitProbs {
		for length := range h.lengthHitProbs[kind] {
			h.lengthHitProbs[kind][length] = [4]probability{nearlyCertain} // for no recent misses
		}
	}
}

// startBlock resets the symbol frequencies for a new block.
func (h *headerCoder) startBlock() {
	clear(h.freqs[:])
	h.countedBytes = 0
	h.freqs[endOfBlock] = 1
}

// klauspostSampleSize is the number of uncompressed bytes from which the klauspost encoder builds
// its codes. It may reuse them for the data that follows.
const klauspostSampleSize = 65535

// countTokens adds tokens to the symbol frequencies of the block.
func (h *headerCoder) countTokens(tokens []token) {
	if h.recipe.Family == Klauspost && h.countedBytes >= klauspostSampleSize {
		return
	}
	for _, t := range tokens {
		if h.recipe.Family == Klauspost {
			if h.countedBytes >= klauspostSampleSize {
				return
			}
			h.countedBytes += t.uncompressedSize()
		}
		if t.isLiteral() {
			h.freqs[t]++
		} else {
			h.freqs[endOfBlock+1+t.lengthSymbol()]++
			h.freqs[numLitLenSymbols+symbolForDistance(t.distance())]++
		}
	}
}

// countLiterals adds data without matches to the symbol frequencies of the block.
func (h *headerCoder) countLiterals(data []byte) {
	for i, c := range data {
		if h.recipe.Family == Klauspost && i >= klauspostSampleSize {
			return
		}
		h.freqs[c]++
	}
}

// encode returns the compressed form of hdr. The result is valid until the next call.
func (h *headerCoder) encode(hdr *blockHeader) []byte {
	h.coder.startEncoding()
	_ = h.codeHeader(hdr) // a header parsed from a stream is always valid
	return h.coder.finishEncoding()
}

// decode sets hdr from the result of encode.
func (h *headerCoder) decode(packed []byte, hdr *blockHeader) error {
	h.coder.startDecoding(packed)
	return h.codeHeader(hdr)
}

// codeHeader encodes or decodes hdr as its differences from the predicted header.
func (h *headerCoder) codeHeader(hdr *blockHeader) error {
	asZlib := h.recipe.Family != Klauspost
	var expected [numLitLenSymbols + numDistSymbols]uint8
	h.huffman.buildLengths(h.freqs[:numLitLenSymbols], maxCodeLength, asZlib, expected[:numLitLenSymbols])
	h.huffman.buildLengths(h.freqs[numLitLenSymbols:], maxCodeLength, asZlib, expected[numLitLenSymbols:])
	h.codeLengths(0, hdr.lengths[:], expected[:])
	h.codeCount(0, &hdr.numLitLen, 257, countUsedLengths(hdr.lengths[:numLitLenSymbols]))
	h.codeCount(1, &hdr.numDist, 1, countUsedLengths(hdr.lengths[numLitLenSymbols:]))
	if hdr.numLitLen > numLitLenSymbols || hdr.numDist > numDistSymbols {
		return fmt.Errorf("%w: too many codes", errCorruptLayout)
	}
	h.codeRuns(hdr, asZlib)

	var freqs [19]uint32
	for _, s := range hdr.runs {
		freqs[s.symbol]++
	}
	h.huffman.buildLengths(freqs[:], 7, asZlib, expected[:19])
	h.codeLengths(1, hdr.codeLenLengths[:], expected[:19])
	last := 0
	for i, k := range codeLengthOrder {
		if hdr.codeLenLengths[k] > 0 {
			last = i + 1
		}
	}
	h.codeCount(2, &hdr.numCodeLen, 4, last)
	if hdr.numCodeLen > len(hdr.codeLenLengths) {
		return fmt.Errorf("%w: too many codes for code lengths", errCorruptLayout)
	}
	return nil
}

// countUsedLengths returns the number of lengths up to and including the last non-zero one.
func countUsedLengths(lengths []uint8) int {
	n := len(lengths)
	for n > 0 && lengths[n-1] == 0 {
		n--
	}
	return n
}

// codeLengths encodes or decodes each code length relative to its expected value.
func (h *headerCoder) codeLengths(kind int, lengths, expected []uint8) {
	recentMisses := 0
	for s, want := range expected {
		if h.codeFlag(&h.lengthHitProbs[kind][want][recentMisses&3], lengths[s] == want) {
			lengths[s] = want
			if want > 0 {
				recentMisses <<= 1
			}
			continue
		}
		lengths[s] = uint8(h.coder.codeNumber(h.lengthProbs[kind][want][:], int(lengths[s])))
		recentMisses = recentMisses<<1 | 1
	}
}

// codeFlag encodes or decodes whether a value matches its prediction.
func (h *headerCoder) codeFlag(p *probability, flag bool) bool {
	bit := 0
	if flag {
		bit = 1
	}
	return h.coder.codeBit(p, bit) == 1
}

// codeCount encodes or decodes *n, one of the header's three counts of stored lengths.
func (h *headerCoder) codeCount(kind int, n *int, minimum, expected int) {
	expected = max(minimum, expected)
	if h.codeFlag(&h.hitProbs[kind], *n == expected) {
		*n = expected
		return
	}
	*n = minimum + h.coder.codeNumber(h.countProbs[kind][:], *n-minimum)
}

// codeRuns encodes or decodes the run-length encoding of the code lengths. Corrupt input may decode
// to runs for other lengths, but never to more runs than there are lengths.
func (h *headerCoder) codeRuns(hdr *blockHeader, asZlib bool) {
	var all [numLitLenSymbols + numDistSymbols]uint8
	litLengths, distLengths := hdr.storedLengths()
	n := copy(all[:], litLengths)
	n += copy(all[n:], distLengths)
	if h.coder.Reads() {
		hdr.runs = hdr.runs[:0]
	}
	for i, at := 0, 0; at < n; i++ {
		begin, end := 0, n
		if asZlib { // zlib encodes the two alphabets separately, so no run spans both
			begin = hdr.numLitLen
			if at < hdr.numLitLen {
				begin, end = 0, hdr.numLitLen
			}
		}
		want := predictRun(all[begin:end], at-begin)
		s := want
		if !h.coder.Reads() {
			s = hdr.runs[i]
		}
		if !h.codeFlag(&h.hitProbs[3], s == want) {
			s.symbol = uint8(min(18, h.coder.codeNumber(h.runSymbolProbs[:], int(s.symbol))))
			s.extra = uint8(h.coder.codeNumber(h.runExtraProbs[:], int(s.extra))) & (1<<runExtraBits[s.symbol] - 1)
		} else {
			s = want
		}
		if h.coder.Reads() {
			hdr.runs = append(hdr.runs, s)
		}
		at += max(1, int(runMinRepeat[s.symbol])+int(s.extra))
	}
}

// predictRun returns the longest run that encodes lengths from position at.
func predictRun(lengths []uint8, at int) lengthRun {
	value, n := lengths[at], 1
	for at+n < len(lengths) && lengths[at+n] == value {
		n++
	}
	switch {
	case value == 0 && n >= 11:
		return lengthRun{18, uint8(min(n, 138) - 11)}
	case value == 0 && n >= 3:
		return lengthRun{17, uint8(n - 3)}
	case value > 0 && n >= 3 && at > 0 && lengths[at-1] == value:
		return lengthRun{16, uint8(min(n, 6) - 3)}
	}
	return lengthRun{value, 0}
}
