package delta

import (
	"bytes"
	"encoding/binary"
	"math/bits"

	"github.com/flotilla-registry/flotilla/mesh/arith"
)

const (
	// patchBlockSize is the unit in which unchanged parts of a copy are skipped.
	patchBlockSize = 256
	// A context in which nothing has changed quietAfter times in a row is coded without mixing, which
	// is ten times as fast.
	quietAfter = 64
	quietBits  = 18
	// With QuickPatches these replace quietAfter, for words that may be pointers and for all others.
	quickQuietAfterPointer = 12
	quickQuietAfterOther   = 3
	// maxPointer bounds the 32-bit values that may be addresses or distances in a program.
	maxPointer = 1 << 27
)

// The ways in which a patch changes a copy. The first numGuesses add a predicted amount to a 32-bit
// word.
const (
	guessRelative = iota // the word is a distance to an address whose shift was seen before
	guessMoved           // the word is a distance to bytes that a copy has moved
	guessAbsolute        // the word is an address, or another value, whose change was seen before
	guessLast            // the word changes as the previous one did
	guessEarlier         // or as the last one that changed otherwise
	numGuesses    = iota
	patchWord     = numGuesses     // the amount is coded
	patchByte     = numGuesses + 1 // a single byte changes
	flagHasPatch  = numGuesses     // the kinds of flags for flagModel.code, after those of the guesses
	flagIsWord    = numGuesses + 1
)

// patchModel codes the differences between a copy and the target, given the copy's bytes. In a
// rebuilt program most differences are pointers to things that have moved. The old bytes show where
// the pointers are and where they lead, so both the place and the amount of a change are predictable.
type patchModel struct {
	flags       flagModel
	relative    shiftTable // by the position in the base that a distance leads to
	absolute    shiftTable // by the old value
	moves       moveMap
	quiet       [1 << quietBits]uint8 // by context: positions without a patch since the last one
	quietLimits [256]uint8            // by the top byte of the old word: see quietAfter
	quietLevels [256]uint8            // by the value in quiet: the row of quietFlags
	patchHistory

	coder *arith.Coder
	bytes *model // codes the amounts
}

// patchHistory is the small state of a patchModel.
type patchHistory struct {
	blockFlags   [4 << 8]flagCounter
	quietFlags   [9][16]flagCounter
	lastGuess    [1 << 16]uint8 // by the two preceding bytes: the guess that was last right
	recentBlocks uint8          // one bit for each recent block: it had patches
	before       uint64         // the target's bytes before the current position, the nearest lowest
	gap          uint64         // bytes since the last patch
	recentGaps   uint64         // 8 bits for each recent patch
	recentKinds  uint64         // 4 bits for each recent patch
	recentDiffs  uint64         // the bytes that were last coded
	amounts      [2]int32       // see guessLast and guessEarlier
}

func (m *patchModel) reset(codec Codec) {
	for i := range 256 {
		m.quietLimits[i] = chooseQuietLimit(codec, int32(int8(i))<<24)
		m.quietLevels[i] = uint8(i >> 6)
		if codec == QuickPatches {
			m.quietLevels[i] = uint8(bits.Len(uint(i)))
		}
	}
	m.flags.reset()
	clear(m.relative[:])
	clear(m.absolute[:])
	clear(m.moves[:])
	clear(m.quiet[:])
	m.patchHistory = patchHistory{}
}

// chooseQuietLimit returns the value of quietAfter for words with the top byte of word.
func chooseQuietLimit(codec Codec, word int32) uint8 {
	switch {
	case codec != QuickPatches:
		return quietAfter
	case isPointer(word | 1):
		return quickQuietAfterPointer
	}
	return quickQuietAfterOther
}

// copySpan is one copy of a frame. While decoding, old and target are the same bytes, which are
// patched in place; so old must not be read behind the current position, nor target ahead of it.
type copySpan struct {
	old, target []byte
	position    int32 // of old in the base, modulo 1<<32
	shift       int32 // position in the target minus position in the base
}

// codeCopy encodes or decodes the patches for one span that is copied from the base.
func (m *patchModel) codeCopy(s *copySpan) {
	for i := 0; i < len(s.old); {
		end := min(len(s.old), i+patchBlockSize)
		block := s.old[i:end]
		// The headers of tar and zip have times, which often change in every build.
		hasHeader := bytes.Contains(block, []byte("ustar")) || bytes.Contains(block, []byte("PK\x03\x04"))
		context := int32(m.recentBlocks)<<2 | bitOf(hasHeader)<<1 | bitOf(len(block) < patchBlockSize/4)
		hasPatches := m.blockFlags[context].code(m.coder, !m.coder.Reads() && !bytes.Equal(block, s.target[i:end]))
		m.recentBlocks = m.recentBlocks<<1 | uint8(bitOf(hasPatches))
		if !hasPatches {
			m.gap += uint64(end - i)
			i = end
			continue
		}
		m.before = 0
		for _, b := range s.target[max(0, i-4):i] {
			m.before = m.before<<8 | uint64(b)
		}
		for i < end {
			for range m.codePosition(s, i) {
				m.before = m.before<<8 | uint64(s.target[i])
				i++
			}
		}
	}
}

// wordGuesses holds the predictions for the 32-bit word at one position.
type wordGuesses struct {
	old       int32
	isPointer bool
	address   int32             // where the word leads if it is a distance
	amounts   [numGuesses]int32 // 0 for no guess
	summary   uint64            // the quality of the guesses and how they agree, in 12 bits
}

func isPointer(word int32) bool { return -maxPointer < word && word < maxPointer && word != 0 }

func (m *patchModel) predictWordChange(s *copySpan, i int, g *wordGuesses) {
	*g = wordGuesses{}
	if i+4 > len(s.old) {
		return
	}
	g.old = int32(binary.LittleEndian.Uint32(s.old[i:]))
	g.isPointer, g.address = isPointer(g.old), s.position+int32(i)+4+g.old
	var relativeQuality, absoluteQuality uint64
	a := &g.amounts
	if g.isPointer {
		a[guessRelative], relativeQuality = m.relative.lookup(g.address)
		if relativeQuality > 0 {
			a[guessRelative] -= s.shift
		}
		a[guessMoved] = *m.moves.at(g.address) - s.shift
	}
	a[guessAbsolute], absoluteQuality = m.absolute.lookup(g.old)
	a[guessLast], a[guessEarlier] = m.amounts[0], m.amounts[1]
	g.summary = relativeQuality<<9 | absoluteQuality<<6 | uint64(bitOf(g.isPointer)<<5|bitOf(a[guessRelative] != 0)<<4|
		bitOf(a[guessMoved] != 0)<<3|bitOf(a[guessRelative] == a[guessMoved])<<2|bitOf(a[guessAbsolute] == a[guessLast])<<1|
		bitOf(a[guessRelative] == a[guessLast]))
}

// codePosition encodes or decodes whether a patch starts at i and, if so, the patch itself. It returns the
// number of bytes to advance.
func (m *patchModel) codePosition(s *copySpan, i int) int {
	var g wordGuesses
	hasPatch := !m.coder.Reads() && m.shouldStartPatch(s, i, &g)
	top := uint64(s.old[min(i+3, len(s.old)-1)])
	quiet := &m.quiet[(m.before&0xffff<<8|top)*0x9E3779B97F4A7C15>>(64-quietBits)]
	isQuiet := *quiet >= m.quietLimits[top] && (m.gap > 0 || m.recentKinds&15 != patchByte)
	if isQuiet {
		hasPatch = m.quietFlags[m.quietLevels[*quiet]][min(m.gap>>2, 15)].code(m.coder, hasPatch)
	}
	if !isQuiet || hasPatch {
		m.predictWordChange(s, i, &g)
	}
	if !isQuiet {
		gap := min(m.gap, 255)
		old := uint64(uint32(g.old))
		aligned := uint64(s.position+int32(i)) & 3
		isPeriodic := uint64(bitOf(gap == m.recentGaps&0xff)<<1 | bitOf(gap == m.recentGaps>>8&0xff))
		hasPatch = m.flags.code(m.coder, hasPatch, flagHasPatch, &[numFlagContexts]uint64{
			m.before&0xffff<<3 | g.summary>>3&7,
			m.before&0xff<<12 | g.summary,
			(m.recentGaps&0xffff<<8|gap)<<4 | m.recentKinds&15,
			old&0xffff<<8 | m.before&0xff,
			((g.summary<<2|isPeriodic)<<2|aligned)<<4 | m.recentKinds&15,
			m.before&0xffffff<<8 | top,
			(m.recentGaps&0xffffffffff<<8 | gap),
		}, int(g.summary>>3&7<<1)|int(bitOf(gap == 0)))
	}
	if !hasPatch {
		*quiet += uint8(bitOf(*quiet < 255))
		m.gap++
		return 1
	}
	*quiet = 0
	kind := m.codePatch(s, i, &g)
	m.recentGaps, m.gap, m.recentKinds = m.recentGaps<<8|min(m.gap, 255), 0, m.recentKinds<<4|uint64(kind)
	if kind == patchByte {
		return 1
	}
	return 4
}

// shouldStartPatch reports whether the encoder should start a patch at i. That is so if the byte at i has
// changed, or if a changed pointer seems to start there: the first byte of a changed pointer may stay the
// same.
func (m *patchModel) shouldStartPatch(s *copySpan, i int, g *wordGuesses) bool {
	if s.old[i] != s.target[i] {
		return true
	}
	if i+4 > len(s.old) || s.old[i+1] == s.target[i+1] {
		return false
	}
	m.predictWordChange(s, i, g)
	const x86Call = 0xe8
	amount := int32(binary.LittleEndian.Uint32(s.target[i:])) - g.old
	return g.isPointer && (byte(m.before) == x86Call || amount == g.amounts[guessRelative] || amount == g.amounts[guessMoved] ||
		amount == g.amounts[guessAbsolute] || amount == g.amounts[guessLast])
}

// codePatch encodes or decodes the patch at i, and returns its kind.
func (m *patchModel) codePatch(s *copySpan, i int, g *wordGuesses) (kind int) {
	var amount int32
	if !m.coder.Reads() && i+4 <= len(s.old) {
		amount = int32(binary.LittleEndian.Uint32(s.target[i:])) - g.old
	}
	lastGuess := &m.lastGuess[uint16(m.before)]
	kind = m.codeKind(g, amount, uint64(*lastGuess))
	switch kind {
	case patchByte:
		m.codeBytePatch(s, i)
		return kind
	case patchWord:
		amount = m.codeUnpredictedAmount(g, amount, *lastGuess)
	default:
		amount, *lastGuess = g.amounts[kind], uint8(kind)
	}
	if m.coder.Reads() {
		binary.LittleEndian.PutUint32(s.target[i:], uint32(g.old+amount))
	}
	// A word that one table explains would only mislead the other.
	isRelative := amount == g.amounts[guessRelative] || amount == g.amounts[guessMoved]
	if g.isPointer && (isRelative || amount != g.amounts[guessAbsolute]) {
		m.relative.record(g.address, amount+s.shift)
	}
	if !isRelative || amount == g.amounts[guessAbsolute] {
		m.absolute.record(g.old, amount)
	}
	if amount != m.amounts[0] {
		m.amounts = [2]int32{amount, m.amounts[0]}
	}
	return kind
}

// codeKind encodes or decodes the kind of a patch, and returns it. The kind is the index of the first guess
// that equals amount, or patchWord or patchByte if no guess does.
func (m *patchModel) codeKind(g *wordGuesses, amount int32, lastGuess uint64) int {
	codeFlag := func(flag bool, kind int, agreeing uint64, guess int32) bool {
		return m.flags.code(m.coder, flag, uint64(kind), &[numFlagContexts]uint64{
			g.summary<<5 | agreeing,
			m.before&0xffff<<5 | agreeing,
			m.recentKinds&0xffff<<5 | agreeing,
			uint64(uint32(guess)),
			(g.summary<<4|lastGuess)<<4 | m.recentKinds&15,
			(m.recentGaps&0xff<<8|min(m.gap, 255))<<8 | m.recentKinds&0xff,
			uint64(uint32(g.old)>>16)<<8 | m.before&0xff,
		}, 16+kind*2+int(bitOf(agreeing&(agreeing-1) != 0)))
	}
	for kind, guess := range g.amounts {
		agreeing := uint64(0)
		for other, a := range g.amounts {
			agreeing |= uint64(bitOf(a == guess)) << other
		}
		if isFirst := agreeing&(1<<kind-1) == 0; isFirst && guess != 0 && codeFlag(guess == amount, kind, agreeing, guess) {
			return kind
		}
	}
	if g.isPointer && codeFlag(isPointer(g.old+amount), flagIsWord, 0, g.old) {
		return patchWord
	}
	return patchByte
}

// codeUnpredictedAmount encodes or decodes, as a varint, the amount by which a word changed when no guess
// predicted it. The varint is the difference from the guess that was last correct after the same preceding
// bytes, because neighbouring addresses move by similar distances.
func (m *patchModel) codeUnpredictedAmount(g *wordGuesses, amount int32, lastGuess uint8) int32 {
	reference := g.amounts[lastGuess]
	if -256 < g.old && g.old < 4096 { // more likely a size or a field's offset than an address
		reference = 0
	}
	rest := amount - reference
	left := uint32(rest<<1 ^ rest>>31)
	coded := uint32(0)
	for index := range uint64(5) {
		tag := (2<<8 | index<<1 | uint64(bitOf(reference != 0))) << 40
		known := uint64(coded)
		b := m.bytes.codeByte(m.coder, byte(left&0x7f)|byte(bitOf(left >= 0x80))<<7, &[numContexts]uint64{
			tag | known,
			tag | 1<<32 | (known<<16^m.before&0xffff)&0xffffffff,
			tag | 2<<32 | (known<<16^m.recentDiffs&0xffff)&0xffffffff,
			tag | 3<<32 | uint64(uint32(g.old)^coded*0x9E3779B1),
			tag | 4<<32 | uint64(uint32(reference)^coded*0x9E3779B1),
		}, 3+4*int(min(index, 1)))
		coded = coded | uint32(b&0x7f)<<(7*index)
		left = left >> 7
		m.recentDiffs = m.recentDiffs<<8 | uint64(b)
		if b < 0x80 {
			break
		}
	}
	return reference + (int32(coded>>1) ^ -int32(coded&1))
}

// codeBytePatch encodes or decodes the new value of the byte at i, as its difference from the old one.
func (m *patchModel) codeBytePatch(s *copySpan, i int) {
	old := s.old[i]
	follows := uint64(bitOf(m.gap == 0 && m.recentKinds&15 == patchByte))
	tag := (3<<8 | follows) << 40
	diff := m.bytes.codeByte(m.coder, s.target[i]-old, &[numContexts]uint64{
		tag | uint64(old),
		tag | 1<<32 | m.before&0xffff<<8 | uint64(old),
		tag | 2<<32 | m.recentDiffs&0xff<<8 | min(m.gap, 255),
		tag | 3<<32 | m.recentDiffs&0xffffff,
		tag | 4<<32 | m.recentDiffs&0xff<<16 | m.before&0xff<<8 | uint64(old),
	}, 11+4*int(follows))
	if m.coder.Reads() {
		s.target[i] = old + diff
	}
	m.recentDiffs = m.recentDiffs<<8 | uint64(diff)
}
