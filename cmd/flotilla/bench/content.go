package bench

import (
	"bytes"
	crand "crypto/rand"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"slices"

	"github.com/opencontainers/go-digest"
	"github.com/opencontainers/image-spec/specs-go"
	v1 "github.com/opencontainers/image-spec/specs-go/v1"
)

// blob is generated content with its digest. The data is valid only until the next call of
// blobGenerator.generate; digest and size stay valid.
type blob struct {
	digest digest.Digest
	size   int64
	data   []byte
}

// blobGenerator makes random blobs in one reused buffer, so that the garbage collector is idle
// during a measurement.
type blobGenerator struct {
	rnd *rand.PCG
	buf []byte
}

func newBlobGenerator() *blobGenerator {
	var seed [16]byte
	crand.Read(seed[:])
	return &blobGenerator{rnd: rand.NewPCG(binary.LittleEndian.Uint64(seed[:8]), binary.LittleEndian.Uint64(seed[8:]))}
}

// generate returns blobs of the given sizes with unique random contents.
func (c *blobGenerator) generate(sizes ...int64) []blob {
	var total int64
	for _, size := range sizes {
		total += size
	}
	if int64(len(c.buf)) < total {
		c.buf = make([]byte, total)
	}
	c.fillRandom(c.buf[:total])
	blobs := make([]blob, len(sizes))
	rest := c.buf[:total]
	for i, size := range sizes {
		data := rest[:size:size]
		rest = rest[size:]
		blobs[i] = blob{digest: digest.FromBytes(data), size: size, data: data}
	}
	return blobs
}

// fillRandom fills p eight bytes at a time. PCG output is as incompressible as that of a cipher, and
// several times faster.
func (c *blobGenerator) fillRandom(p []byte) {
	for len(p) >= 8 {
		binary.LittleEndian.PutUint64(p, c.rnd.Uint64())
		p = p[8:]
	}
	var last [8]byte
	binary.LittleEndian.PutUint64(last[:], c.rnd.Uint64())
	copy(p, last[:])
}

func repeatSize(size Size, n int) []int64 { return slices.Repeat([]int64{int64(size)}, n) }

func totalSize(blobs []blob) (n int64) {
	for _, b := range blobs {
		n += b.size
	}
	return n
}

// manifestTemplate makes manifests that differ in one fixed-width number, so that a new manifest
// costs only a copy of half a KiB.
type manifestTemplate struct {
	body         []byte
	numberOffset int // position of the number in body
}

const (
	numberDigits = 16
	numberKey    = "org.flotilla.bench.number"
)

// newManifestTemplate returns a template for the manifest of an image. The first blob is the image's config,
// and the others are its layers.
func newManifestTemplate(blobs []blob) (manifestTemplate, error) {
	descriptor := func(mediaType string, b blob) v1.Descriptor {
		return v1.Descriptor{MediaType: mediaType, Digest: b.digest, Size: b.size}
	}
	digits := bytes.Repeat([]byte{'0'}, numberDigits)
	m := v1.Manifest{
		Versioned:   specs.Versioned{SchemaVersion: 2},
		MediaType:   v1.MediaTypeImageManifest,
		Config:      descriptor(v1.MediaTypeImageConfig, blobs[0]),
		Annotations: map[string]string{numberKey: string(digits)},
	}
	for _, b := range blobs[1:] {
		m.Layers = append(m.Layers, descriptor(v1.MediaTypeImageLayer, b))
	}
	body, err := json.Marshal(m)
	if err != nil {
		return manifestTemplate{}, fmt.Errorf("encode manifest: %w", err)
	}
	return manifestTemplate{body, bytes.LastIndex(body, digits)}, nil
}

// withNumber returns a copy of the manifest that contains the number n.
func (t manifestTemplate) withNumber(n uint64) []byte {
	body := slices.Clone(t.body)
	const digits = "0123456789abcdef"
	for i := numberDigits - 1; i >= 0; i-- {
		body[t.numberOffset+i] = digits[n&15]
		n >>= 4
	}
	return body
}
