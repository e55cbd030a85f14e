package delta_test

import (
	"bytes"
	"encoding/binary"
	"errors"
	"io"
	"math"
	"math/rand/v2"
	"runtime"
	"slices"
	"sync"
	"testing"
	"testing/iotest"

	"pgregory.net/rapid"

	"github.com/flotilla-registry/flotilla/mesh/delta"
)

// frames keeps each frame of a delta apart.
type frames struct{ all [][]byte }

func (f *frames) Write(p []byte) (int, error) {
	f.all = append(f.all, bytes.Clone(p))
	return len(p), nil
}

// compare returns the delta of a text.
func compare(t interface{ Fatal(...any) }, base, text []byte) [][]byte {
	var out frames
	w := delta.NewIndex(base).NewWriter(&out)
	if _, err := w.Write(text); err != nil {
		t.Fatal(err)
	}
	if err := w.Close(); err != nil {
		t.Fatal(err)
	}
	return out.all
}

func apply(base, d []byte) ([]byte, error) {
	return io.ReadAll(delta.NewReader(bytes.NewReader(base), int64(len(base)), bytes.NewReader(d)))
}

func noise(n int, seed byte) []byte {
	b := make([]byte, n)
	_, _ = rand.NewChaCha8([32]byte{seed}).Read(b)
	return b
}

// changed draws a text that was made from base by inserting, dropping, repeating, moving
// and changing pieces.
func changed(t *rapid.T, base []byte) []byte {
	text := bytes.Clone(base)
	for range rapid.IntRange(0, 8).Draw(t, "changes") {
		from := rapid.IntRange(0, len(text)).Draw(t, "from")
		to := rapid.IntRange(from, len(text)).Draw(t, "to")
		at := rapid.IntRange(0, len(text)).Draw(t, "at")
		insert := func(piece []byte) { text = append(text[:at:at], append(piece, text[at:]...)...) }
		switch rapid.SampledFrom([]string{"insert", "drop", "repeat", "move", "change"}).Draw(t, "change") {
		case "insert":
			insert(rapid.SliceOfN(rapid.Byte(), 0, 100).Draw(t, "new"))
		case "drop":
			text = append(text[:from:from], text[to:]...)
		case "repeat":
			if len(text) < 12<<20 {
				insert(bytes.Clone(text[from:to]))
			}
		case "move":
			text = append(bytes.Clone(text[from:]), text[:from]...)
		case "change":
			for i := from; i < to; i += rapid.IntRange(1, 5000).Draw(t, "step") {
				text[i] += 3
			}
		}
	}
	return text
}

func TestAnyTextComesBack(t *testing.T) {
	if testing.Short() {
		t.Skip("needs large inputs")
	}
	rapid.Check(t, func(t *rapid.T) {
		piece := rapid.SliceOfN(rapid.Byte(), 0, 3000).Draw(t, "base")
		base := bytes.Repeat(piece, rapid.SampledFrom([]int{1, 2, 50, 3000}).Draw(t, "times"))
		text := changed(t, base)
		got, err := apply(base, bytes.Join(compare(t, base, text), nil))
		if err != nil {
			t.Fatal(err)
		}
		if !bytes.Equal(got, text) {
			t.Fatalf("%d bytes came back as %d others", len(text), len(got))
		}
	})
}

// TestFramesGiveTextAtOnce: each frame gives its part of the text, whatever comes after it.
func TestFramesGiveTextAtOnce(t *testing.T) {
	base := noise(3*delta.FrameSize, 1)
	text := append(noise(1000, 2), base[:2*delta.FrameSize+5000]...)
	all := compare(t, base, text)
	if len(all) != 4 {
		t.Fatalf("%d frames, want 3 and the end", len(all))
	}
	for i, f := range all[:3] {
		want := text[:min((i+1)*delta.FrameSize, len(text))]
		got, err := apply(base, bytes.Join(all[:i+1], nil))
		if !errors.Is(err, io.ErrUnexpectedEOF) || !bytes.Equal(got, want) {
			t.Errorf("%d frames give %d bytes, want %d: %v", i+1, len(got), len(want), err)
		}
		if len(f) > 2000 {
			t.Errorf("frame %d has %d bytes for what is in the base", i, len(f))
		}
	}
}

// TestNothingBehindTheEnd: a delta may be a part of something longer.
func TestNothingBehindTheEnd(t *testing.T) {
	base := noise(10_000, 1)
	d := append(bytes.Join(compare(t, base, base[500:]), nil), "more"...)
	r := bytes.NewReader(d)
	got, err := io.ReadAll(iotest.OneByteReader(delta.NewReader(bytes.NewReader(base), int64(len(base)), iotest.HalfReader(r))))
	if err != nil || !bytes.Equal(got, base[500:]) || r.Len() != 4 {
		t.Errorf("%d bytes, %d left: %v", len(got), r.Len(), err)
	}
}

func TestDamagedDeltas(t *testing.T) {
	base := noise(100_000, 1)
	text := append(append(bytes.Clone(base[5000:50_000]), noise(20_000, 2)...), base...)
	good := bytes.Join(compare(t, base, text), nil)
	rapid.Check(t, func(t *rapid.T) {
		d := bytes.Clone(good)
		at := rapid.IntRange(0, len(d)-1).Draw(t, "at")
		if rapid.Bool().Draw(t, "cut") {
			got, err := apply(base, d[:at])
			if !errors.Is(err, io.ErrUnexpectedEOF) || !bytes.HasPrefix(text, got) {
				t.Fatalf("%d bytes: %v", len(got), err)
			}
			return
		}
		d[at] ^= byte(rapid.IntRange(1, 255).Draw(t, "bits"))
		got, err := apply(base, d)
		if (err == nil && len(got) < len(text)) || !bytes.HasPrefix(text, got) {
			t.Fatalf("%d bytes: %v", len(got), err)
		}
	})
	if _, err := apply(base[:50_000], good); !errors.Is(err, delta.ErrDamaged) {
		t.Errorf("of a base that is too short: %v", err)
	}
	broken := errors.New("broken")
	for name, r := range map[string]io.Reader{
		"base":  delta.NewReader(errorAt{broken}, int64(len(base)), bytes.NewReader(good)),
		"delta": delta.NewReader(bytes.NewReader(base), int64(len(base)), iotest.ErrReader(broken)),
	} {
		if _, err := io.ReadAll(r); !errors.Is(err, broken) {
			t.Errorf("%s: %v", name, err)
		}
	}
}

type errorAt struct{ err error }

func (e errorAt) ReadAt([]byte, int64) (int, error) { return 0, e.err }

// TestErrorsOfTheWriter: what w says comes back, then and later.
func TestErrorsOfTheWriter(t *testing.T) {
	full := errors.New("full")
	w := delta.NewIndex(nil).NewWriter(failing{full})
	_, _ = w.Write(noise(delta.FrameSize, 1))
	if err := w.Close(); !errors.Is(err, full) {
		t.Error(err)
	}
	w = delta.NewIndex(nil).NewWriter(io.Discard)
	if err := w.Close(); err != nil {
		t.Error(err)
	}
	if _, err := w.Write([]byte("late")); err == nil {
		t.Error("a complete delta takes more")
	}
}

type failing struct{ err error }

func (f failing) Write([]byte) (int, error) { return 0, f.err }

var (
	liesOnce sync.Once
	allLies  map[string][]byte
)

// lies are frames that say what is not so. They are made once, because one of them packs 256 MiB.
func lies(t testing.TB) map[string][]byte {
	if testing.Short() {
		t.Skip("needs large inputs")
	}
	liesOnce.Do(func() { allLies = makeLies(t) })
	return allLies
}

func makeLies(t testing.TB) map[string][]byte {
	type list []int64
	frame := func(skips, copies, gaps, sames, changes list, values, fresh int) []byte {
		var columns [7][]byte
		for _, n := range skips {
			columns[0] = binary.AppendVarint(columns[0], n)
		}
		for i, l := range []list{copies, gaps, sames, changes} {
			for _, n := range l {
				columns[i+1] = binary.AppendUvarint(columns[i+1], uint64(n))
			}
		}
		columns[5], columns[6] = make([]byte, values), make([]byte, fresh)
		return delta.Pack(t, columns)
	}
	longer := func(b []byte, by uint32) []byte { // says that it has more numbers
		binary.BigEndian.PutUint32(b, binary.BigEndian.Uint32(b)+by)
		return append(b, make([]byte, by)...)
	}
	many := func(n int64) list { return slices.Repeat(list{n}, 5000) }
	return map[string][]byte{
		"a copy from before the base":   frame(list{-1}, list{10}, list{0}, list{10}, list{0}, 0, 0),
		"a copy from behind the base":   frame(list{995}, list{10}, list{0}, list{10}, list{0}, 0, 0),
		"a place that no number has":    frame(list{10, math.MaxInt64}, list{10, 10}, list{0, 0}, list{20}, list{0}, 0, 0),
		"more text than a frame has":    frame(append(list{0}, many(-1000)...), append(many(1000), 1000), append(many(0), 0), many(1000), many(0), 0, 0),
		"a copy of more than there is":  frame(list{0}, list{1 << 40}, list{0}, list{1}, list{0}, 0, 0),
		"copies of nothing":             frame(many(0), many(0), many(0), nil, nil, 0, 0),
		"changes without text":          frame(nil, nil, nil, nil, list{1 << 20}, 1<<20, 0),
		"more changes than copies":      frame(list{0}, list{1}, list{0}, list{0}, list{1 << 20}, 1<<20, 0),
		"changes of nothing":            frame(list{0}, list{10}, list{0}, many(0), many(0), 0, 0),
		"more new bytes than come":      frame(list{0}, list{0}, list{100}, nil, nil, 0, 10),
		"more new bytes than there are": frame(list{0}, list{0}, list{10}, nil, nil, 0, 1<<28),
		"no word on what is changed":    frame(list{0}, list{10}, list{0}, list{9}, list{0}, 0, 0),
		"numbers that do not end":       {0, 0, 0, 40, 0, 0, 0, 0, 0, 0, 0, 0, 200, 200, 3, 200, 200, 3, 40: 1, 51: 1},
		"more numbers than a frame has": append([]byte{0, 0, 0, 20, 0, 0, 0, 0, 0, 0, 0, 0}, bytes.Repeat([]byte{255, 255, 255, 1}, 5)...),
		"something after the numbers":   longer(frame(list{0}, list{10}, list{0}, list{10}, list{0}, 0, 0), 3),
		"a number for another text":     append(frame(list{0}, list{10}, list{0}, list{10}, list{0}, 0, 0)[:8], make([]byte, 20)...),
		"no numbers":                    {0, 0, 0, 0, 0, 0, 0, 1, 0, 0, 0, 0, 0},
	}
}

func TestLies(t *testing.T) {
	base := noise(1000, 1)
	for name, d := range lies(t) {
		t.Run(name, func(t *testing.T) {
			if used := allocated(func() { // by the reader alone: nothing keeps the text
				r := delta.NewReader(bytes.NewReader(base), int64(len(base)), bytes.NewReader(d))
				if _, err := io.Copy(io.Discard, r); !errors.Is(err, delta.ErrDamaged) {
					t.Error(err)
				}
			}); used > 16<<20 {
				t.Errorf("%d bytes of memory", used)
			}
		})
	}
	if _, err := apply(base, bytes.Repeat([]byte{255}, 12)); !errors.Is(err, delta.ErrDamaged) {
		t.Error(err)
	}
}

// allocated returns how much memory f asked for.
func allocated(f func()) uint64 {
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	f()
	runtime.ReadMemStats(&after)
	return after.TotalAlloc - before.TotalAlloc
}

// TestMemory: what a delta takes does not grow with the texts, the index apart, which has
// its bound.
func TestMemory(t *testing.T) {
	if testing.Short() {
		t.Skip("needs large inputs")
	}
	base := noise(40<<20, 1)
	text := append(noise(5<<20, 2), base...)
	var out bytes.Buffer
	out.Grow(8 << 20)
	if used := allocated(func() {
		w := delta.NewIndex(base).NewWriter(&out)
		if _, err := io.Copy(w, bytes.NewReader(text)); err != nil {
			t.Error(err)
		}
		if err := w.Close(); err != nil {
			t.Error(err)
		}
	}); used > 64<<20 {
		t.Errorf("%d bytes of memory to make it", used)
	}
	if used := allocated(func() {
		n, err := io.Copy(io.Discard, delta.NewReader(bytes.NewReader(base), int64(len(base)), &out))
		if err != nil || n != int64(len(text)) {
			t.Error(n, err)
		}
	}); used > 16<<20 {
		t.Errorf("%d bytes of memory to apply it", used)
	}
}

// FuzzReader has any bytes as a delta.
func FuzzReader(f *testing.F) {
	base := noise(1000, 1)
	for _, d := range compare(f, base, append(noise(100, 2), base...)) {
		f.Add(d)
	}
	for _, d := range lies(f) {
		f.Add(d)
	}
	f.Fuzz(func(t *testing.T, d []byte) {
		most := int64(len(d)/5+1) * delta.FrameSize
		n, err := io.Copy(io.Discard, delta.NewReader(bytes.NewReader(base), int64(len(base)), bytes.NewReader(d)))
		if n > most {
			t.Errorf("%d bytes of text from %d: %v", n, len(d), err)
		}
	})
}

// FuzzText has any two texts.
func FuzzText(f *testing.F) {
	f.Add(noise(300, 1), noise(200, 2))
	f.Add(bytes.Repeat([]byte("0123456789abcdef"), 20), bytes.Repeat([]byte("0123456789abcdeg"), 10))
	f.Fuzz(func(t *testing.T, base, text []byte) {
		got, err := apply(base, bytes.Join(compare(t, base, text), nil))
		if err != nil || !bytes.Equal(got, text) {
			t.Errorf("%q came back as %q: %v", text, got, err)
		}
	})
}
