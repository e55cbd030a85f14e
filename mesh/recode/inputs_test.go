package recode_test

import (
	"archive/tar"
	"bytes"
	"encoding/binary"
	"fmt"
	"hash/crc32"
	"math/rand/v2"
	"testing"

	"github.com/klauspost/compress/zstd"
)

// usual is the level that builders use.
const usual = 6

// texts are those at which encoders change what they do: at the size of a window, and of a
// block. The usual level gets long ones too, around the size at which pgzip cuts.
func texts(level int) map[string][]byte {
	all := map[string][]byte{"empty": nil, "one byte": {7}, "random": random(300_000), "zeros": make([]byte, 300_000)}
	sizes := []int{32 << 10, 64 << 10}
	if level == usual {
		all["many zeros"], sizes = make([]byte, 5<<20), append(sizes, 1<<20)
	}
	for _, n := range sizes {
		for _, d := range []int{-1, 0, 1} {
			all[fmt.Sprintf("words %d", n+d)] = words(n + d)
		}
	}
	return all
}

// words returns n bytes that are the same each time and about as repetitive as a layer:
// lines of few words, numbers, zeros, and parts that came before.
func words(n int) []byte {
	r := rand.New(rand.NewPCG(1, 2))
	vocabulary := make([]string, 3000)
	for i := range vocabulary {
		vocabulary[i] = fmt.Sprintf("%x", r.Uint64())[:2+r.IntN(9)]
	}
	out := make([]byte, 0, n+4096)
	for len(out) < n {
		switch r.IntN(12) {
		case 0:
			for range r.IntN(12) {
				out = binary.LittleEndian.AppendUint64(out, r.Uint64N(1<<40))
			}
		case 1:
			if from := r.IntN(len(out) + 1); from < len(out) {
				out = append(out, out[from:min(len(out), from+r.IntN(600))]...)
			}
		case 2:
			out = append(out, make([]byte, r.IntN(200))...)
		default:
			for range 1 + r.IntN(20) {
				out = append(append(out, vocabulary[int(r.ExpFloat64()*300)%len(vocabulary)]...), ' ')
			}
			out = append(out, '\n')
		}
	}
	return out[:n]
}

func random(n int) []byte {
	out := make([]byte, n)
	rand.NewChaCha8([32]byte{1}).Read(out)
	return out
}

// trailer is what follows the text of a gzip member.
func trailer(text []byte) []byte {
	return binary.LittleEndian.AppendUint32(binary.LittleEndian.AppendUint32(nil, crc32.ChecksumIEEE(text)), uint32(len(text)))
}

func archive(t testing.TB, file []byte) []byte {
	t.Helper()
	var b bytes.Buffer
	w := tar.NewWriter(&b)
	if err := w.WriteHeader(&tar.Header{Name: "file", Size: int64(len(file)), Mode: 0o644}); err != nil {
		t.Fatal(err)
	}
	if _, err := w.Write(file); err != nil {
		t.Fatal(err)
	}
	if err := w.Close(); err != nil {
		t.Fatal(err)
	}
	return b.Bytes()
}

func zstdOf(t testing.TB, text []byte) []byte {
	t.Helper()
	z, err := zstd.NewWriter(nil)
	if err != nil {
		t.Fatal(err)
	}
	defer z.Close()
	return z.EncodeAll(text, nil)
}
