package delta

import (
	"encoding/binary"
	"fmt"
	"hash/crc32"
	"io"

	"github.com/flotilla-registry/flotilla/mesh/arith"
)

// Codec selects how a frame stores the differences between its copies and the target. Writer and
// reader must use the same one.
type Codec int

const (
	// Runs stores them in the frame's columns, without regard to the base.
	Runs Codec = iota
	// Patches predicts them from the base; see patchModel. A frame has no runs, its patches follow its
	// entries in the arithmetic code, and its checksum is that of its part of the target.
	Patches
	// QuickPatches is like Patches, but runs its full model at fewer positions. That about halves its time, for a few
	// percent more bytes of patches.
	QuickPatches
)

// patchCoder codes the patches of whole frames.
type patchCoder struct {
	model    patchModel
	produced int64 // target bytes of the earlier frames
}

// codecState is what a reader or a writer keeps for its codec.
type codecState struct {
	patches *patchCoder // nil for Runs
	spare   *patchCoder // keeps the memory of patches for later deltas
}

// resetForCodec prepares s for a new delta that uses codec. It disables the patch coder for Runs, and
// resets it for any other codec.
func (s *codecState) resetForCodec(codec Codec) {
	if codec == Runs {
		s.patches = nil
		return
	}
	if s.spare == nil {
		s.spare = &patchCoder{}
	}
	s.patches = s.spare
	s.patches.model.reset(codec)
	s.patches.produced = 0
}

// entry is a copy from the base and the literals after it.
type entry struct {
	from             int64 // position of the copy in the base
	start, copy, end int   // positions in the frame's target: the entry's start, the end of the copy, and the entry's end
}

// forEachEntry calls visit for the entries of f. It fails if one lies outside the frame or the base.
func (f *frame) forEachEntry(baseSize int64, visit func(entry) error) error {
	var e entry
	for rest := *f; len(rest[colCopyLen]) > 0; {
		skip, k := binary.Varint(rest[colSkip])
		if k <= 0 {
			return ErrDamaged
		}
		rest[colSkip] = rest[colSkip][k:]
		copied, copyErr := rest.popUvarint(colCopyLen)
		literals, literalsErr := rest.popUvarint(colLiteralLen)
		from := e.from + int64(e.copy-e.start)
		e = entry{from + skip, e.end, e.end + copied, e.end + copied + literals}
		if copyErr != nil || literalsErr != nil || e.end == e.start || e.end > FrameSize || skip < -from || skip > baseSize-from-int64(copied) {
			return ErrDamaged
		}
		if err := visit(e); err != nil {
			return err
		}
	}
	return nil
}

// codeFrame encodes or decodes the patches for the entries of f. oldBytes returns the bytes that an entry
// copies from the base.
func (p *patchCoder) codeFrame(c *arith.Coder, amounts *model, f *frame, baseSize int64, target []byte, oldBytes func(entry) []byte) error {
	m := &p.model
	m.coder = c
	m.bytes = amounts
	shift := func(e entry) int32 { return int32(p.produced + int64(e.start) - e.from) }
	err := f.forEachEntry(baseSize, func(e entry) error { // first, because pointers also lead forward
		m.moves.record(int32(e.from), e.copy-e.start, shift(e))
		return nil
	})
	if err != nil {
		return err
	}
	err = f.forEachEntry(baseSize, func(e entry) error {
		m.codeCopy(&copySpan{oldBytes(e), target[e.start:e.copy], int32(e.from), shift(e)})
		return c.Err()
	})
	p.produced += int64(len(target))
	return err
}

// baseError is a failure to read the base, which says nothing about the delta.
type baseError struct{ error }

func (e baseError) Unwrap() error { return e.error }

// readPatches copies the base bytes that the frame's entries refer to into the frame's target, and then
// decodes and applies their patches.
func (d *Reader) readPatches(c *arith.Coder) error {
	target := d.decoded[colLiteral][:0]
	err := d.decoded.forEachEntry(d.base.size, func(e entry) error {
		for len(target) < e.copy {
			old, err := d.base.readAt(e.from+int64(len(target)-e.start), e.copy-len(target))
			if err != nil {
				return baseError{fmt.Errorf("read the base of a delta: %w", err)}
			}
			target = append(target, old...)
		}
		target = target[:e.end]
		return nil
	})
	d.decoded[colLiteral] = target
	if err != nil {
		return err
	}
	return d.patches.codeFrame(c, d.columns.model, &d.decoded, d.base.size, target, func(e entry) []byte { return target[e.start:e.copy] })
}

// completePatchedFrame fills the literals into the frame's target. It leaves the target as the only
// column, so that Read returns it like literals and the frame's checksum covers it.
func (d *Reader) completePatchedFrame() error {
	target := d.decoded[colLiteral]
	err := d.decoded.forEachEntry(d.base.size, func(e entry) error {
		_, err := io.ReadFull(d.unzip, target[e.copy:e.end])
		return err
	})
	d.decoded.reset()
	d.decoded[colLiteral] = target
	return err
}

// encodePatches appends the patches for the buffered target to c, and returns the frame's checksum.
func (d *writer) encodePatches(c *arith.Coder, f *frame, target []byte) (uint32, error) {
	base := d.matcher.base
	err := d.patches.codeFrame(c, d.columns.model, f, int64(len(base)), target, func(e entry) []byte { return base[e.from:][:e.copy-e.start] })
	return crc32.ChecksumIEEE(target), err
}
