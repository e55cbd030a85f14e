package delta

import "github.com/flotilla-registry/flotilla/mesh/arith"

const (
	numFlagContexts = 7
	flagCounterBits = 19
	numFlagMixers   = 64
)

// flagCounter estimates the probability that a flag is set. The upper 22 bits hold its distance from
// one half, so the zero value knows nothing. The lower 10 bits count the observations.
type flagCounter int32

// probability returns the estimate in units of 1/65536, from 1 to 65535.
func (f flagCounter) probability() int32 { return max(1, int32(f>>16)+1<<15) }

// update moves the estimate towards bit, by the mean of at most limit observations.
func (f *flagCounter) update(bit, limit int32) {
	estimate := int32(*f >> 10)
	count := int32(*f & 1023)
	estimate += int32(int64(bit*(1<<22-1)-1<<21-estimate) * int64(meanRates[count]) >> 16)
	*f = flagCounter(estimate<<10 | min(count+1, limit))
}

// meanRates holds 1/(count+1.5), in units of 1/65536.
var meanRates = func() (s [1024]int32) {
	for i := range s {
		s[i] = int32(1 << 17 / (2*i + 3))
	}
	return s
}()

// code encodes or decodes a flag with this estimate alone.
func (f *flagCounter) code(c *arith.Coder, flag bool) bool {
	bit := c.Bit(bitOf(flag), uint32(f.probability()))
	f.update(bit, 1023)
	return bit == 1
}

func bitOf(flag bool) int32 {
	if flag {
		return 1
	}
	return 0
}

// flagModel codes single flags by context mixing, as model does for bytes. Its counters are finer,
// because most flags are nearly certain.
type flagModel struct {
	counters [1 << flagCounterBits]flagCounter
	weights  [numFlagMixers][numFlagContexts]int32
}

func (m *flagModel) reset() {
	clear(m.counters[:])
	for i := range m.weights {
		for k := range m.weights[i] {
			m.weights[i][k] = 1 << 16 / 4
		}
	}
}

// code encodes or decodes a flag. kind, which is below 8, separates the contexts of different flags.
func (m *flagModel) code(c *arith.Coder, flag bool, kind uint64, contexts *[numFlagContexts]uint64, mixer int) bool {
	var counters [numFlagContexts]*flagCounter
	var inputs [numFlagContexts]int32
	w := &m.weights[mixer]
	sum := int64(0)
	for i, context := range contexts {
		counters[i] = &m.counters[(context<<6|kind<<3|uint64(i))*0x9E3779B97F4A7C15>>(64-flagCounterBits)]
		inputs[i] = int32(stretchTable[counters[i].probability()>>4])
		sum += int64(inputs[i]) * int64(w[i])
	}
	probOne := squash(int32(sum >> 16))
	bit := c.Bit(bitOf(flag), uint32(probOne)<<4)
	scaledError := (bit<<12 - probOne) * flagLearningRate
	for i, input := range inputs {
		w[i] += (input*scaledError + 1<<13) >> 14
		counters[i].update(bit, flagMemory)
	}
	return bit == 1
}

const (
	flagLearningRate = 6
	flagMemory       = 255 // observations that a counter averages over
)
