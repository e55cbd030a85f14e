package recode

import (
	"bytes"
	"compress/gzip"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"math/rand/v2"
	"runtime"
	"slices"
	"testing"
	"testing/iotest"

	"github.com/klauspost/pgzip"
	flate126 "github.com/moby/buildkit/util/compression/go126flate"
)

const plainGzipHeader = "\x1f\x8b\x08\x00\x00\x00\x00\x00\x00\xff"

func readTokenStream(blob io.Reader) ([]byte, error) {
	r := TokenStream(blob)
	defer r.Close()
	return io.ReadAll(r)
}

// decodeTokenStream writes stream to a decoder in pieces of the given size.
func decodeTokenStream(stream []byte, pieceSize int) ([]byte, error) {
	var blob bytes.Buffer
	w := Recipe{Family: Tokens}.NewWriter(&blob, nil)
	for piece := range slices.Chunk(stream, pieceSize) {
		if _, err := w.Write(piece); err != nil {
			return blob.Bytes(), err
		}
	}
	err := w.Close()
	return blob.Bytes(), err
}

// compressAsDocker returns text as one member of the frozen encoder of Go 1.26.
func compressAsDocker(t testing.TB, text []byte) []byte {
	blob := bytes.NewBufferString(plainGzipHeader)
	w, err := flate126.NewWriter(blob, 6)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := w.Write(text); errors.Join(err, w.Close()) != nil {
		t.Fatal(err)
	}
	return binary.LittleEndian.AppendUint64(blob.Bytes(), uint64(len(text))<<32|uint64(crc32.ChecksumIEEE(text)))
}

// TestAnyGzipIsRebuiltFromTokens also checks that a blob has the same token stream as a base and as a target.
func TestAnyGzipIsRebuiltFromTokens(t *testing.T) {
	for seed := range uint64(60) {
		blob, text := newOddGzip(seed)
		z, err := gzip.NewReader(bytes.NewReader(blob))
		if err != nil {
			t.Fatal(seed, err)
		}
		if got, err := io.ReadAll(z); err != nil || !bytes.Equal(got, text) {
			t.Fatalf("seed %d: compress/gzip does not read the test's blob: %v", seed, err)
		}
		blob = append(blob, [][]byte{nil, {0x1f}, {0x1f, 0x8b}, make([]byte, 70_000)}[seed%4]...)
		base, err := readTokenStream(iotest.HalfReader(bytes.NewReader(blob)))
		var target bytes.Buffer
		err = errors.Join(err, Recipe{Family: Tokens}.Split(bytes.NewReader(blob), &target, nil))
		if err != nil || !bytes.Equal(base, target.Bytes()) {
			t.Fatalf("seed %d: a base of %d bytes, a target of %d: %v", seed, len(base), target.Len(), err)
		}
		if got, err := decodeTokenStream(base, []int{1, 1000, 1 << 20}[seed%3]); err != nil || !bytes.Equal(got, blob) {
			t.Fatalf("seed %d: %d bytes became %d others: %v", seed, len(blob), len(got), err)
		}
	}
}

// TestTokenStreamIsFrozen guards the delta format: both nodes make the token stream of the base, so another
// stream needs another format name.
func TestTokenStreamIsFrozen(t *testing.T) {
	blob := compressAsDocker(t, fixedText(300_000))
	for seed := range uint64(8) {
		odd, _ := newOddGzip(seed)
		blob = append(blob, odd...)
	}
	blob = append(blob, fixedText(70_000)...)
	stream, err := readTokenStream(bytes.NewReader(blob))
	if got := fmt.Sprintf("%.8x %.8x", sha256.Sum256(blob), sha256.Sum256(stream)); got != "a9ded22ee2e77609 78f1a2fe40407fff" || err != nil {
		t.Errorf("digests of the blob and its stream: %s, %v", got, err)
	}
}

func TestRecogniseOrTokens(t *testing.T) {
	if testing.Short() {
		t.Skip("compresses large layers")
	}
	text := fixedText(600_000)
	var umoci bytes.Buffer
	z := pgzip.NewWriter(&umoci)
	err := z.SetConcurrency(256<<10, 2)
	if _, writeErr := z.Write(text); errors.Join(err, writeErr, z.Close()) != nil {
		t.Fatal(err, writeErr)
	}
	odd, _ := newOddGzip(1)
	docker := compressAsDocker(t, text)
	noise := make([]byte, minUsefulCompressed+100_000)
	_, _ = rand.NewChaCha8([32]byte{}).Read(noise)
	for name, row := range map[string]struct {
		blob []byte
		want string // "" for ErrUnknown
	}{
		"known encoder":                 {docker, "go1.26/6+expand"},
		"pgzip with blocks of 256 KiB":  {umoci.Bytes(), "gzip-tokens"},
		"unknown encoder":               {odd, "gzip-tokens"},
		"recipe that fits only a start": {append(compressAsDocker(t, noise), odd...), "gzip-tokens"},
		"not gzip":                      {text, "plain+expand"},
		"invalid gzip":                  {slices.Concat(docker[:10], []byte{0xff}, text), ""},
	} {
		r, err := RecogniseOrTokens(bytes.NewReader(row.blob), int64(len(row.blob)), ExpandAll)
		if row.want == "" && errors.Is(err, ErrUnknown) {
			continue
		}
		if parsed, _ := ParseRecipe(row.want); err != nil || r != parsed {
			t.Errorf("%s: %s, %v; want %q", name, r, err, row.want)
		}
	}
}

func TestTruncatedGzipHasNoTokenStream(t *testing.T) {
	blob := compressAsDocker(t, fixedText(1000))
	for size := len("\x1f\x8b\x08"); size < len(blob); size++ {
		if _, err := readTokenStream(bytes.NewReader(blob[:size])); err == nil {
			t.Errorf("%d of %d bytes are accepted", size, len(blob))
		}
	}
}

func TestTokenDecoderRejectsBadSegments(t *testing.T) {
	for name, stream := range map[string]string{
		"empty segment":            "\x00",
		"huge segment":             "\xff\xff\xff\x7f",
		"endless size":             "\x80\x80\x80\x80\x80\x80",
		"cut segment":              "\x05\x03ab",
		"missing padding":          "\x01\x10",
		"too much padding":         "\x02\x10\xff",
		"header beyond segment":    "\x02\x02\x09",
		"literals beyond segment":  "\x03\x05\x60a",
		"match without distance":   "\x03\x05\x01\x01",
		"distance of zero":         "\x04\x05\x01\x00\x00",
		"distance beyond window":   "\x04\x05\x01\x01\x80",
		"length beyond the limit":  "\x05\x05\x1f\xff\x01\x00",
		"raw bytes within a block": "\x01\x09\x02\x03a",
		"raw bytes within a byte":  "\x01\x01\x02\x03a",
		"unended block":            "\x01\x09",
	} {
		if _, err := decodeTokenStream([]byte(stream), 1); !errors.Is(err, errCorruptTokens) {
			t.Errorf("%s: %v", name, err)
		}
	}
}

// TestMemoryOfTokens passes a blob of one endless block through both directions.
func TestMemoryOfTokens(t *testing.T) {
	const size = 8 << 20
	// These are a final block of the fixed code, the letter a many times, and the block's end.
	blob := slices.Concat([]byte(plainGzipHeader+"\x4b"), bytes.Repeat([]byte{0x4c}, size), []byte{4, 0}, make([]byte, gzipTrailerSize))
	sum := sha256.New()
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	w := Recipe{Family: Tokens}.NewWriter(sum, nil)
	err := errors.Join(writeTokenStream(w, bytes.NewReader(blob)), w.Close())
	runtime.ReadMemStats(&after)
	if err != nil || [sha256.Size]byte(sum.Sum(nil)) != sha256.Sum256(blob) {
		t.Fatalf("the blob is not rebuilt: %v", err)
	}
	if allocated := after.TotalAlloc - before.TotalAlloc; allocated > size/2 {
		t.Errorf("%d bytes were allocated for a block of %d", allocated, size)
	}
}

func listSmallOddBlobs() (blobs [][]byte) {
	for seed := range uint64(40) {
		if blob, _ := newOddGzip(seed); len(blob) < 4000 {
			blobs = append(blobs, blob)
		}
	}
	return blobs
}

// FuzzTokenRoundTrip gives any bytes as a layer. If they have a token stream, it yields them again, and they have
// one if compress/gzip reads them.
func FuzzTokenRoundTrip(f *testing.F) {
	for _, blob := range listSmallOddBlobs() {
		f.Add(blob)
	}
	f.Fuzz(func(t *testing.T, blob []byte) {
		stream, err := readTokenStream(bytes.NewReader(blob))
		if err != nil {
			if z, gzipErr := gzip.NewReader(bytes.NewReader(blob)); gzipErr == nil {
				if _, gzipErr = io.Copy(io.Discard, z); gzipErr == nil {
					t.Fatalf("valid gzip is refused: %v", err)
				}
			}
			return
		}
		if got, err := decodeTokenStream(stream, 100); err != nil || !bytes.Equal(got, blob) {
			t.Fatalf("%d bytes became %d others: %v", len(blob), len(got), err)
		}
	})
}

// FuzzTokenDecoder gives the receiver a token stream that no sender has made. The header of a block takes up
// to 600 bytes, and its segment at least 3.
func FuzzTokenDecoder(f *testing.F) {
	for _, blob := range listSmallOddBlobs() {
		stream, err := readTokenStream(bytes.NewReader(blob))
		if err != nil {
			f.Fatal(err)
		}
		f.Add(stream)
	}
	f.Fuzz(func(t *testing.T, stream []byte) {
		if blob, _ := decodeTokenStream(stream, 100); len(blob) > len(stream)*maxHeaderSize/3 {
			t.Fatalf("%d bytes became %d", len(stream), len(blob))
		}
	})
}
