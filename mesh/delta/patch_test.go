package delta_test

import (
	"bytes"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"slices"
	"testing"
	"testing/iotest"

	"github.com/flotilla-registry/flotilla/mesh/delta"
)

// patcher makes and applies deltas with the codec Patches. It reuses its memory, as a node does.
type patcher struct {
	isQuick bool
	index   delta.Index
	reader  delta.Reader
}

func (p *patcher) codec() delta.Codec {
	if p.isQuick {
		return delta.QuickPatches
	}
	return delta.Patches
}

func (p *patcher) encode(t testing.TB, base, text []byte) []byte {
	var out bytes.Buffer
	p.index.Reset(base)
	w := p.index.NewWriterWith(&out, p.codec())
	if _, err := w.Write(text); err != nil {
		t.Fatal(err)
	}
	if err := w.Close(); err != nil {
		t.Fatal(err)
	}
	return out.Bytes()
}

func (p *patcher) apply(base, d []byte) ([]byte, error) {
	p.reader.ResetWith(bytes.NewReader(base), int64(len(base)), bytes.NewReader(d), p.codec())
	return io.ReadAll(&p.reader)
}

func (p *patcher) roundTrip(t testing.TB, base, text []byte) []byte {
	t.Helper()
	d := p.encode(t, base, text)
	if got, err := p.apply(base, d); err != nil || !bytes.Equal(got, text) {
		t.Fatalf("%d bytes came back as %d others: %v", len(text), len(got), err)
	}
	return d
}

// program returns functions that call each other by distance, and a table of their addresses. Every
// tenth function is longer by growth bytes.
func program(functions, growth int) []byte {
	const calls, callSize = 8, 24
	starts := make([]int, functions+1)
	for i := range functions {
		starts[i+1] = starts[i] + calls*callSize
		if i%10 == 0 {
			starts[i+1] += growth
		}
	}
	r, code := rand.New(rand.NewPCG(1, 2)), noise(functions*calls*callSize, 3)
	var b []byte
	for i := range functions {
		for range calls {
			b, code = append(append(b, code[:callSize-5]...), 0xe8), code[callSize:]
			b = binary.LittleEndian.AppendUint32(b, uint32(starts[r.IntN(functions)]-len(b)-4))
		}
		b = append(b, make([]byte, starts[i+1]-len(b))...)
	}
	for _, start := range starts {
		b = binary.LittleEndian.AppendUint64(b, uint64(start))
	}
	return b
}

func TestPatchesPredictPointers(t *testing.T) {
	base, text := program(500, 0), program(500, 32)
	var p patcher
	patches, runs := p.roundTrip(t, base, text), bytes.Join(compare(t, base, text), nil)
	if len(patches) > len(runs)*2/3 {
		t.Errorf("%d bytes with Patches, %d with Runs", len(patches), len(runs))
	}
	// Both nodes run the same model, so a change to it needs a new codec.
	columns := patches[:12+binary.BigEndian.Uint32(patches)]
	if got := fmt.Sprintf("%.8x", sha256.Sum256(columns[12:])); got != "c2eff9b14144fec8" {
		t.Errorf("the coded columns have the digest %s", got)
	}
}

func TestQuickPatches(t *testing.T) {
	base, text := program(500, 0), program(500, 32)
	quick := patcher{isQuick: true}
	patches := quick.roundTrip(t, base, text)
	if full := new(patcher).roundTrip(t, base, text); len(patches) > len(full)*105/100 {
		t.Errorf("%d bytes with QuickPatches, %d with Patches", len(patches), len(full))
	}
	// Both nodes run the same model, so a change to it needs a new codec.
	columns := patches[:12+binary.BigEndian.Uint32(patches)]
	if got := fmt.Sprintf("%.8x", sha256.Sum256(columns[12:])); got != "94ccd153632b55a8" {
		t.Errorf("the coded columns have the digest %s", got)
	}
	const newBytes = 300_000
	after := quick.roundTrip(t, base, slices.Concat(noise(newBytes, 9), text))
	if len(after) > newBytes+2*len(patches) {
		t.Errorf("after new content the program takes %d bytes, and alone %d", len(after)-newBytes, len(patches))
	}
}

// TestReplacedFileOfSameSize: new content costs no more if the bytes after it keep their position.
func TestReplacedFileOfSameSize(t *testing.T) {
	var p patcher
	before, file, after := noise(1000, 1), bytes.Repeat(noise(1000, 2), 100), noise(200_000, 3)
	base := slices.Concat(before, noise(len(file), 4), after)
	inPlace := p.roundTrip(t, base, slices.Concat(before, file, after))
	shifted := p.roundTrip(t, base, slices.Concat(before, file[1:], after))
	if len(inPlace) > len(shifted)*11/10 {
		t.Errorf("%d bytes for a file of the same size, %d for a shorter one", len(inPlace), len(shifted))
	}
}

func TestPatchedTextComesBack(t *testing.T) {
	var p patcher
	small := program(40, 0)
	p.roundTrip(t, nil, small)
	p.roundTrip(t, small, nil)
	gap := make([]byte, delta.FrameSize-len(small)/2) // so that a frame ends within the program
	p.roundTrip(t, slices.Concat(gap, small), slices.Concat(gap, program(40, 5)))
	for seed := range uint64(8) {
		r, text := rand.New(rand.NewPCG(seed, 0)), program(40, int(seed)*64)
		for range 100 {
			text[r.IntN(len(text))] += byte(r.IntN(256))
		}
		cut := r.IntN(len(text))
		p.roundTrip(t, small, slices.Concat(text[cut:], noise(r.IntN(50), 1), text[:cut]))
	}
}

func TestPatchesDetectDamage(t *testing.T) {
	var p patcher
	base := program(40, 0)
	d := p.encode(t, base, program(40, 16))
	other := bytes.Clone(base)
	other[100]++
	if _, err := p.apply(other, d); !errors.Is(err, delta.ErrDamaged) {
		t.Errorf("another base: %v", err)
	}
	if _, err := p.apply(base[:100], d); !errors.Is(err, delta.ErrDamaged) {
		t.Errorf("a shorter base: %v", err)
	}
	if _, err := p.apply(base, d[:len(d)/2]); !errors.Is(err, io.ErrUnexpectedEOF) {
		t.Errorf("half a delta: %v", err)
	}
	errDisk := errors.New("the disk has failed")
	p.reader.ResetWith(errorAt{errDisk}, int64(len(base)), iotest.OneByteReader(bytes.NewReader(d)), delta.Patches)
	if _, err := io.ReadAll(&p.reader); !errors.Is(err, errDisk) || errors.Is(err, delta.ErrDamaged) {
		t.Errorf("an unreadable base: %v", err)
	}
}

func FuzzPatches(f *testing.F) {
	var p patcher
	base := program(12, 0)
	f.Add(p.encode(f, base, program(12, 16)))
	f.Add(program(12, 7))
	f.Fuzz(func(t *testing.T, input []byte) {
		for _, p.isQuick = range []bool{false, true} {
			_, _ = p.apply(base, input)
			p.roundTrip(t, base, input)
		}
	})
}
