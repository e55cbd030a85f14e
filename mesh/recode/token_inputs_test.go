package recode

import (
	"encoding/binary"
	"hash/crc32"
	"maps"
	"math/rand/v2"
	"slices"
)

// oddEncoder writes valid gzip with a random choice wherever the format leaves one.
type oddEncoder struct {
	*rand.Rand
	out  bitWriter
	text []byte // of all members
}

// oddSymbol is a symbol of a block with its extra bits.
type oddSymbol struct{ symbol, extra, extraBits int }

// newOddGzip returns a blob of several members, and their text.
func newOddGzip(seed uint64) (blob, text []byte) {
	e := oddEncoder{Rand: rand.New(rand.NewPCG(seed, 0))}
	for range 1 + e.IntN(4) {
		e.writeHeader()
		start := len(e.text)
		for left := e.IntN(6); left >= 0; left-- {
			e.writeBlock(left == 0, start)
		}
		e.writePadding()
		e.out.buf = binary.LittleEndian.AppendUint32(e.out.buf, crc32.ChecksumIEEE(e.text[start:]))
		e.out.buf = binary.LittleEndian.AppendUint32(e.out.buf, uint32(len(e.text)-start))
	}
	return e.out.buf, e.text
}

func (e *oddEncoder) pick(values ...int) int { return values[e.IntN(len(values))] }

func (e *oddEncoder) writeHeader() {
	flags := byte(e.IntN(32))
	h := []byte{0x1f, 0x8b, 8, flags, byte(e.Uint32()), 0, 0, 0, 0, 3}
	if flags&flagExtra != 0 {
		size := e.pick(0, 26, 26, 0xffff)
		h = append(binary.LittleEndian.AppendUint16(h, uint16(size)), make([]byte, size)...)
	}
	for _, flag := range []byte{flagName, flagComment} {
		if flags&flag != 0 {
			h = append(h, "layer.tar\x00"...)
		}
	}
	if flags&flagCRC != 0 {
		h = binary.LittleEndian.AppendUint16(h, uint16(crc32.ChecksumIEEE(h)))
	}
	e.out.buf = append(e.out.buf, h...)
}

func (e *oddEncoder) writePadding() {
	bits := (8 - e.out.n) % 8
	e.out.writeBits(e.Uint64N(1<<bits), bits)
}

// writeBlock writes a block of the member whose text begins at start.
func (e *oddEncoder) writeBlock(isFinal bool, start int) {
	kind := e.pick(kindStored, kindFixed, kindDynamic, kindDynamic)
	bits := uint64(kind << 1)
	if isFinal {
		bits |= 1
	}
	e.out.writeBits(bits, 3)
	count := e.pick(0, 0, 1, 2, 7, 20, 300, 300, 5000, maxSegmentTokens-1+e.IntN(3))
	if kind == kindStored {
		count = min(count, maxStoredSize)
		e.writePadding()
		e.out.writeBits(uint64(count)|uint64(count^0xffff)<<16, 32)
		for range count {
			e.text = append(e.text, byte(e.Uint32()))
		}
		e.out.buf = append(e.out.buf, e.text[len(e.text)-count:]...)
		return
	}
	symbols := append(e.drawSymbols(count, start), oddSymbol{symbol: endOfBlock})
	lengths := fixedLengths[:]
	if kind == kindDynamic {
		lengths = e.writeCodeLengths(symbols)
	}
	e.writeSymbols(symbols, lengths[:288], lengths[288:])
}

// drawSymbols adds count tokens to the text, and returns their symbols. Those of distances count from 288.
func (e *oddEncoder) drawSymbols(count, start int) (symbols []oddSymbol) {
	matchPercent := e.pick(0, 2, 30)
	for range count {
		if len(e.text) == start || e.IntN(100) >= matchPercent {
			e.text = append(e.text, byte(e.Uint32()))
			symbols = append(symbols, oddSymbol{symbol: int(e.text[len(e.text)-1])})
			continue
		}
		s := e.IntN(len(lengthBase))
		extra := e.IntN(1 << lengthExtra[s])
		distance := min(e.pick(1, 1+e.IntN(windowSize), windowSize), len(e.text)-start)
		for range int(lengthBase[s]) + extra {
			e.text = append(e.text, e.text[len(e.text)-distance])
		}
		d := symbolForDistance(distance)
		symbols = append(symbols, oddSymbol{endOfBlock + 1 + s, extra, int(lengthExtra[s])},
			oddSymbol{288 + d, distance - int(distanceBase[d]), int(distanceExtra[d])})
	}
	return symbols
}

// writeSymbols writes symbols in the codes of one or two alphabets.
func (e *oddEncoder) writeSymbols(symbols []oddSymbol, alphabets ...[]uint8) {
	var codes [288 + numDistSymbols]uint32
	for i, lengths := range alphabets {
		_ = assignCanonicalCodes(lengths, func(s int, code uint32, n uint8) { codes[288*i+s] = code<<8 | uint32(n) }) // drawCode makes valid codes
	}
	for _, s := range symbols {
		e.out.writeBits(uint64(codes[s.symbol]>>8), int(codes[s.symbol]&0xff))
		e.out.writeBits(uint64(s.extra), s.extraBits)
	}
}

// drawCode returns the lengths of a code of any shape, for an alphabet whose symbols count from first. It covers
// those of symbols, and some unused ones.
func (e *oddEncoder) drawCode(symbols []oddSymbol, first, size int, maxLength uint8) []uint8 {
	isUsed := map[int]bool{}
	for _, s := range symbols {
		if first <= s.symbol && s.symbol < first+size {
			isUsed[s.symbol-first] = true
		}
	}
	for range e.pick(0, 0, 1, size) {
		isUsed[e.IntN(size)] = true
	}
	depths := []uint8{1, 1} // a single code has one bit too
	for len(depths) < len(isUsed) {
		if i := e.IntN(len(depths)); depths[i] < maxLength {
			depths[i]++
			depths = append(depths, depths[i])
		}
	}
	lengths := make([]uint8, size)
	for i, s := range slices.Sorted(maps.Keys(isUsed)) {
		lengths[s] = depths[i]
	}
	return lengths
}

// writeCodeLengths writes the header of a dynamic block, and returns its lengths in the form of fixedLengths.
func (e *oddEncoder) writeCodeLengths(symbols []oddSymbol) []uint8 {
	literals := e.drawCode(symbols, 0, numLitLenSymbols, maxCodeLength)
	distances := e.drawCode(symbols, 288, numDistSymbols, maxCodeLength)
	numLitLen := e.pick(countUsedLengths(literals), numLitLenSymbols)
	numDist := e.pick(max(1, countUsedLengths(distances)), numDistSymbols)
	runs := e.drawRuns(slices.Concat(literals[:numLitLen], distances[:numDist]))
	lengths := e.drawCode(runs, 0, len(codeLengthOrder), 7)
	e.out.writeBits(uint64(numLitLen-257), 5)
	e.out.writeBits(uint64(numDist-1), 5)
	e.out.writeBits(uint64(len(codeLengthOrder)-4), 4)
	for _, s := range codeLengthOrder {
		e.out.writeBits(uint64(lengths[s]), 3)
	}
	e.writeSymbols(runs, lengths)
	return slices.Concat(literals, []uint8{0, 0}, distances)
}

// drawRuns encodes lengths with runs of any size, which may span both alphabets, and may repeat a zero.
func (e *oddEncoder) drawRuns(lengths []uint8) (runs []oddSymbol) {
	for at := 0; at < len(lengths); {
		equal := 1
		for at+equal < len(lengths) && lengths[at+equal] == lengths[at] {
			equal++
		}
		s := 16 + e.IntN(3)
		isRepeatable := lengths[at] == 0
		if s == 16 {
			isRepeatable = at > 0 && lengths[at-1] == lengths[at]
		}
		if !isRepeatable || equal < int(runMinRepeat[s]) {
			runs = append(runs, oddSymbol{symbol: int(lengths[at])})
			at++
			continue
		}
		extra := e.IntN(min(1<<runExtraBits[s], equal-int(runMinRepeat[s])+1))
		runs = append(runs, oddSymbol{s, extra, int(runExtraBits[s])})
		at += int(runMinRepeat[s]) + extra
	}
	return runs
}
