package delta

import (
	"encoding/binary"
	"math/bits"
)

const (
	// minGain is how many more bytes a new match must cover than the current one, to pay for its
	// entry.
	minGain = 8
	// lookAhead is the number of bytes over which two matches are compared.
	lookAhead = 4 << 10
	// maxScoreDrop ends the backward extension of a match when its score falls this far below the
	// best.
	maxScoreDrop = 200
	// minEqualRun is the number of equal bytes that ends a stretch of differing bytes.
	minEqualRun = 3
	// nearLookAhead is the number of bytes over which a match from the nearIndex is compared.
	nearLookAhead = 64
	// A stretch within a match counts as replaced if it has at least minReplacedLen bytes, and less than
	// 1/replacedEqualDivisor of them equal the base.
	minReplacedLen       = 32 << 10
	replacedEqualDivisor = 8
	// The target counts as rewritten while over 1/rewrittenDivisor of about its last recentSpan bytes are literals.
	rewrittenDivisor = 4
	recentSpan       = 256 << 10
)

// matchRules say how good an approximate match must be.
type matchRules struct {
	penalty        int // what a differing byte takes off its score, to which an equal one adds 1
	nearMinGain    int // how many more bytes a match from the nearIndex must cover than the current one
	nearMinLookups int // how often the nearIndex is used before it is rebuilt
}

// chooseRules sets the rules for the bytes that follow.
func (m *matcher) chooseRules() {
	switch {
	case m.codec != QuickPatches:
		m.rules = matchRules{penalty: 1, nearMinGain: 12}
	case m.recentLiterals <= recentSpan/rewrittenDivisor:
		m.rules = matchRules{penalty: 1, nearMinGain: 12, nearMinLookups: 2000}
	default:
		// In rewritten code, as from another compiler, weak matches are chance. Their patches take longer than literals, and more bytes.
		m.rules = matchRules{penalty: 4, nearMinGain: 24, nearMinLookups: 32000}
	}
}

// countRecent adds the next n bytes of the target to m.recentLiterals, and chooses the rules again.
func (m *matcher) countRecent(n, literals int) {
	m.recentLiterals -= m.recentLiterals * int64(min(n, recentSpan)) / recentSpan
	m.recentLiterals = min(m.recentLiterals+int64(literals), recentSpan)
	m.chooseRules()
}

// matcher finds approximate matches between the base and one frame of the target, as bsdiff does. It
// follows one alignment at a time, and switches when another fits better.
type matcher struct {
	*Index
	frame
	near           nearIndex
	codec          Codec
	rules          matchRules
	recentLiterals int64 // a moving sum, see recentSpan
	target         []byte
	emitted        int // number of target bytes already added to the frame
	lastCopyEnd    int // end of the last copy in the base
	equalRun       int // length of the current run of equal bytes, not yet in the frame
}

// alignment maps the target onto the base: target[i] corresponds to base[i+offset].
type alignment struct {
	offset int
	valid  bool
}

// alignedBase returns the suffix of the base that lines up with target[i] under the alignment s. It returns
// nil if s is invalid or points outside the base.
func (m *matcher) alignedBase(i int, s alignment) []byte {
	if at := i + s.offset; s.valid && at >= 0 && at < len(m.base) {
		return m.base[at:]
	}
	return nil
}

// buildFrame fills the frame for target, starting with the alignment s from the previous frame. It
// returns the final alignment, adjusted for the next frame.
func (m *matcher) buildFrame(target []byte, s alignment) alignment {
	m.reset()
	m.near.reset()
	m.target = target
	m.emitted = 0
	m.lastCopyEnd = 0
	m.equalRun = 0
	m.chooseRules()
	matched := 0 // end of the last exact match
	for i := 0; i+seedLen <= len(target); {
		if n := commonPrefixLen(target[i:], m.alignedBase(i, s)); n >= seedLen {
			if m.codec != Runs && isReplaced(target[matched:i], m.alignedBase(matched, s)) {
				m.emitEntry(i, s, s)
			}
			i += n
			matched = i
			continue
		}
		at, ok := m.findBetterBasePosition(i, s)
		if !ok {
			i++
			continue
		}
		other := alignment{offset: at - i, valid: true}
		m.emitEntry(i, s, other)
		s = other
		i += max(1, commonPrefixLen(target[i:min(i+lookAhead, len(target))], m.base[at:]))
		matched = i
	}
	m.emitEntry(len(target), s, alignment{})
	if m.equalRun > 0 {
		m.appendUvarint(colEqualLen, m.equalRun)
		m.appendUvarint(colDiffLen, 0)
	}
	if m.varintBytes() > maxVarintBytes {
		m.reset()
		m.appendEntry(0, 0, len(target))
		m.frame[colLiteral] = append(m.frame[colLiteral], target...)
	}
	s.offset += len(target)
	return s
}

// isReplaced reports whether target is long and unrelated to old, like a file that was replaced by another
// of the same size. Such bytes must become literals: as patches, they are slow to code and compress badly.
func isReplaced(target, old []byte) bool {
	return len(target) >= minReplacedLen && countEqualBytes(target, old) < len(target)/replacedEqualDivisor
}

// findBetterBasePosition returns a base position that matches the target at i better than the current
// alignment does.
func (m *matcher) findBetterBasePosition(i int, current alignment) (at int, ok bool) {
	if at, ok = m.findSeed(m.target[i:]); ok {
		n := commonPrefixLen(m.target[i:min(i+lookAhead, len(m.target))], m.base[at:])
		if n >= countEqualBytes(m.target[i:i+n], m.alignedBase(i, current))+minGain {
			return at, true
		}
	}
	if !current.valid {
		return 0, false
	}
	if at, ok = m.near.findSeed(m.base, m.target, i, i+current.offset, m.rules.nearMinLookups); !ok {
		return 0, false
	}
	ahead := m.target[i:min(i+nearLookAhead, len(m.target))]
	return at, countEqualBytes(ahead, m.base[at:]) >= countEqualBytes(ahead, m.alignedBase(i, current))+m.rules.nearMinGain
}

// emitEntry ends the current match and appends its entry to the frame, once the alignment next fits better at
// position i. It extends the current match forward and the next match backward. The bytes between the two
// become literals.
func (m *matcher) emitEntry(i int, current, next alignment) {
	stop := m.emitted + m.extendCurrent(i, current)
	start := i - m.extendBackward(i, next)
	if stop > start {
		stop = start + m.splitOverlap(start, stop, current, next)
		start = stop
	}
	if start == m.emitted {
		return
	}
	skip := 0
	if stop > m.emitted {
		at := m.emitted + current.offset
		skip = at - m.lastCopyEnd
		m.lastCopyEnd = at + stop - m.emitted
		if m.codec == Runs {
			m.appendDiff(m.target[m.emitted:stop], m.base[at:])
		}
	}
	m.appendEntry(skip, stop-m.emitted, start-stop)
	m.frame[colLiteral] = append(m.frame[colLiteral], m.target[stop:start]...)
	m.countRecent(start-m.emitted, start-stop)
	m.emitted = start
}

// extendCurrent returns the length of the current match, which ends before i. A very long one is no chance under any rules.
func (m *matcher) extendCurrent(i int, current alignment) int {
	target := m.target[m.emitted:i]
	old := m.alignedBase(m.emitted, current)
	n := extendForward(target, old, 1)
	if m.rules.penalty > 1 && n < lookAhead {
		return extendForward(target[:n], old, m.rules.penalty)
	}
	return n
}

func (m *matcher) appendEntry(skip, copied, literals int) {
	m.frame[colSkip] = binary.AppendVarint(m.frame[colSkip], int64(skip))
	m.appendUvarint(colCopyLen, copied)
	m.appendUvarint(colLiteralLen, literals)
}

// appendDiff records the bytewise difference between target and old as runs. old must be at least as
// long as target.
func (m *matcher) appendDiff(target, old []byte) {
	for {
		n := commonPrefixLen(target, old)
		m.equalRun += n
		target, old = target[n:], old[n:]
		if len(target) == 0 {
			return
		}
		n = 1
		for n < len(target) && commonPrefixLen(target[n:min(n+minEqualRun, len(target))], old[n:]) < minEqualRun {
			n++
		}
		m.appendUvarint(colEqualLen, m.equalRun)
		m.appendUvarint(colDiffLen, n)
		m.equalRun = 0
		for k, b := range target[:n] {
			m.frame[colDiff] = append(m.frame[colDiff], b-old[k])
		}
		target, old = target[n:], old[n:]
	}
}

// extendForward returns the length of the best approximate match at the start of target and old.
// Each equal byte scores +1, and each differing byte -penalty.
func extendForward(target, old []byte, penalty int) (n int) {
	best, score := 0, 0
	for k := 0; k < min(len(target), len(old)); {
		if same := commonPrefixLen(target[k:], old[k:]); same > 0 {
			k += same
			score += same
			if score > best {
				best, n = score, k
			}
			continue
		}
		score -= penalty
		k++
	}
	return n
}

// extendBackward returns how many bytes before i should be added to the match with alignment s.
func (m *matcher) extendBackward(i int, s alignment) (n int) {
	best, score := 0, 0
	for k := 1; s.valid && i-k >= m.emitted && i-k+s.offset >= 0 && score > best-maxScoreDrop; k++ {
		if m.target[i-k] != m.base[i-k+s.offset] {
			score -= m.rules.penalty
		} else if score++; score > best {
			best, n = score, k
		}
	}
	return n
}

// splitOverlap divides target[start:stop], which both matches cover. It returns how many bytes
// should go to the current match.
func (m *matcher) splitOverlap(start, stop int, current, next alignment) (n int) {
	a := m.alignedBase(start, current)
	b := m.alignedBase(start, next)
	best, score := 0, 0
	for k, c := range m.target[start:stop] {
		if c == a[k] {
			score++
		}
		if c == b[k] {
			score--
		}
		if score > best {
			best = score
			n = k + 1
		}
	}
	return n
}

// countEqualBytes returns the number of positions at which target and old are equal.
func countEqualBytes(target, old []byte) (n int) {
	for k := range min(len(target), len(old)) {
		if target[k] == old[k] {
			n++
		}
	}
	return n
}

// commonPrefixLen returns the length of the common prefix of a and b.
func commonPrefixLen(a, b []byte) (n int) {
	limit := min(len(a), len(b))
	for ; n+8 <= limit; n += 8 {
		if x := binary.LittleEndian.Uint64(a[n:]) ^ binary.LittleEndian.Uint64(b[n:]); x != 0 {
			return n + bits.TrailingZeros64(x)/8
		}
	}
	for n < limit && a[n] == b[n] {
		n++
	}
	return n
}
