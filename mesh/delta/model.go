package delta

import (
	"math/bits"

	"github.com/flotilla-registry/flotilla/mesh/arith"
)

// model is a context-mixing model in the style of PAQ. Several contexts each predict the next bit,
// and a mixer weights the predictions by their past accuracy. It uses only integer arithmetic, so
// sender and receiver compute the same values on any machine.
type model struct {
	counters [1 << counterBits]uint16 // upper 12 bits: probability of a 1; lower 4 bits: observation count, up to 15
	weights  [numWeightSets * 32][numContexts]int32
}

const (
	counterBits = 21
	numContexts = 5
	// numWeightSets is the number of mixer weight sets that a caller can select from.
	numWeightSets = 16
)

// reset restores the initial probabilities and weights.
func (m *model) reset() {
	for i := range m.counters {
		m.counters[i] = 2048 << 4
	}
	for i := range m.weights {
		for k := range m.weights[i] {
			m.weights[i][k] = 1 << 16 * 3 / 10
		}
	}
}

// contextBucket returns the index of the 16 counters that a context uses for one nibble.
func contextBucket(context uint64) uint32 {
	return uint32(context*0x9E3779B97F4A7C15>>(64-counterBits)) &^ 15
}

// codeByte encodes b if c is an encoder, and otherwise decodes the next byte. It returns the encoded or
// decoded byte.
func (m *model) codeByte(c *arith.Coder, b byte, contexts *[numContexts]uint64, weightSet int) byte {
	var buckets [numContexts]uint32
	for i, context := range contexts {
		buckets[i] = contextBucket(context)
	}
	high := m.codeNibble(c, int32(b>>4), &buckets, weightSet*2)
	for i, context := range contexts {
		buckets[i] = contextBucket(context + uint64(high+1)<<56)
	}
	return byte(high<<4 | m.codeNibble(c, int32(b&15), &buckets, weightSet*2+1))
}

// codeNibble encodes or decodes four bits, and updates the model after each.
func (m *model) codeNibble(c *arith.Coder, b int32, buckets *[numContexts]uint32, weightSet int) int32 {
	weights := (*[16][numContexts]int32)(m.weights[weightSet*16:])
	node := int32(1) // the bits so far, after a leading 1
	for k := 3; k >= 0; k-- {
		w := &weights[node&15]
		var inputs [numContexts]int32
		sum := int32(0)
		for i := range inputs {
			inputs[i] = int32(stretchTable[m.counters[buckets[i]|uint32(node)&15]>>4])
			sum += inputs[i] * (w[i] >> 4) >> 4
		}
		probOne := squash(sum >> 8)
		bit := c.Bit(b>>k&1, uint32(probOne)<<4)

		scaledError := (bit<<12 - probOne) * learningRate
		for i, input := range inputs {
			w[i] += (input*scaledError + 1<<13) >> 14
			counter := &m.counters[buckets[i]|uint32(node)&15]
			count := *counter & 15
			old := int32(*counter >> 4)
			old += (bit*4095 - old) * adaptRates[count] >> 16
			*counter = uint16(old)<<4 | min(count+1, 15)
		}
		node = node<<1 | bit
	}
	return node & 15
}

const learningRate = 6

// adaptRates maps a counter's observation count to its adaptation rate, in units of 1/65536.
var adaptRates = func() (s [16]int32) {
	for i := range s {
		s[i] = int32(1 << 17 / min(2*i+3, 10))
	}

	return s
}()

// logistic is 4096/(1+exp(-x/2)) for x from -16 to 16.
var logistic = [33]int32{1, 2, 4, 6, 10, 17, 27, 45, 74, 120, 194, 311, 488, 747, 1102, 1546, 2048,
	2550, 2994, 3349, 3608, 3785, 3902, 3976, 4022, 4051, 4069, 4079, 4086, 4090, 4092, 4094, 4095}

// squash is the logistic function. It maps log-odds in units of 1/256 to a probability in units of
// 1/4096.
func squash(sum int32) int32 {
	sum = min(max(sum, -2047), 2047) + 2048
	i := sum >> 7
	part := sum & 127
	return (logistic[i]*(128-part) + logistic[i+1]*part + 64) >> 7
}

// stretchTable is the inverse of squash.
var stretchTable = func() (s [4096]int16) {
	next := int32(0)
	for sum := int32(-2047); sum <= 2047; sum++ {
		for ; next <= squash(sum); next++ {
			s[next] = int16(sum)
		}
	}
	for ; next < 4096; next++ {
		s[next] = 2047
	}
	return s
}()

// history holds the recent bytes of one stream, and a match model that predicts the next byte from
// an earlier repetition.
type history struct {
	last      uint64 // the last eight bytes, with the newest in the lowest bits
	bytes     [1 << historyBits]byte
	n         uint32
	positions [1 << positionBits]uint32 // by hash of the last minRepeatLen bytes: the position after their latest occurrence
	repeatPos uint32                    // position of the byte that the current repetition predicts
	repeatLen int                       // length of the current repetition; 0 for none
}

const (
	historyBits  = 18
	positionBits = 16
	// minRepeatLen is the shortest repetition that the match model uses.
	minRepeatLen = 4
	maxRepeatLen = 31
)

// add appends b and updates the match model.
func (p *history) add(b byte) {
	if p.repeatLen > 0 && p.byteAt(p.repeatPos) == b {
		p.repeatPos, p.repeatLen = p.repeatPos+1, min(p.repeatLen+1, maxRepeatLen)
	} else {
		p.repeatLen = 0
	}
	p.bytes[p.n%(1<<historyBits)] = b
	p.n++
	p.last = p.last<<8 | uint64(b)
	slot := &p.positions[p.last<<(64-8*minRepeatLen)*0x9E3779B97F4A7C15>>(64-positionBits)]
	if p.repeatLen == 0 {
		p.repeatPos = *slot
		for p.repeatLen < maxRepeatLen && uint32(p.repeatLen) < p.repeatPos && p.n-p.repeatPos < 1<<historyBits-maxRepeatLen && p.byteAt(p.repeatPos-1-uint32(p.repeatLen)) == p.byteAt(p.n-1-uint32(p.repeatLen)) {
			p.repeatLen++
		}
		if p.repeatLen < minRepeatLen {
			p.repeatLen = 0
		}
	}
	*slot = p.n
}

func (p *history) byteAt(n uint32) byte { return p.bytes[n%(1<<historyBits)] }

// contexts returns the model's contexts for the next byte: orders 0 to 3, each combined with tag,
// and the match model's prediction. weightSet grows with the length of the repetition.
func (p *history) contexts(tag uint64) (v [numContexts]uint64, weightSet int) {
	tag <<= 40
	v = [numContexts]uint64{tag, tag | p.last&0xff | 1<<32, tag | p.last&0xffff | 2<<32, tag | p.last&0xffffff | 3<<32, 4 << 32}
	if p.repeatLen > 0 {
		v[4] |= uint64(p.byteAt(p.repeatPos))<<8 | uint64(p.repeatLen)
	}
	return v, bits.Len(uint(p.repeatLen) / 4)
}
