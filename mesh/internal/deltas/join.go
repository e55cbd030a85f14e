package deltas

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"hash"
	"io"
	"math"
	"slices"
	"strings"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/mesh/delta"
	"github.com/flotilla-registry/flotilla/mesh/internal/cores"
	"github.com/flotilla-registry/flotilla/mesh/recode"
)

// maxExpansionRatio limits the base of a delta, and the work for its uncompressed target, to this
// multiple of the target's compressed size.
const maxExpansionRatio = 20

// joinedBase describes the base of a delta: a run of zeros, followed by parts of layers.
type joinedBase struct {
	zeros int64
	parts []basePart
	// opened is nil unless the delta opens only some archives. Its ranges then refer to the layers with all archives closed.
	opened *openedSpans
}

// basePart is a part of a layer's uncompressed stream.
type basePart struct {
	Base
	ranges []delta.Range // ascending; nil for the whole stream
}

// marshal returns the payload of a recBases record. All numbers are uvarints: the zeros, and then for
// each part the length of its digest, the digest, the number of ranges, and for each range the
// distance from the previous one and the length.
func (j joinedBase) marshal() []byte {
	b := binary.AppendUvarint(nil, uint64(j.zeros))
	for _, p := range j.parts {
		b = append(binary.AppendUvarint(b, uint64(len(p.Digest))), p.Digest...)
		b = binary.AppendUvarint(b, uint64(len(p.ranges)))
		end := int64(0)
		for _, r := range p.ranges {
			b = binary.AppendUvarint(binary.AppendUvarint(b, uint64(r.Start-end)), uint64(r.End-r.Start))
			end = r.End
		}
	}
	return b
}

// writeRecords writes the records that describe j.
func (j joinedBase) writeRecords(w io.Writer) error {
	records := recordWriter{w: w}
	if j.opened != nil {
		if err := records.writeRecord(recOpened, j.opened.marshal()); err != nil {
			return err
		}
	}
	return records.writeRecord(recBases, j.marshal())
}

// identify returns a string that only equal bases share.
func (j joinedBase) identify() string {
	var records strings.Builder
	_ = j.writeRecords(&records) // it writes to memory
	return records.String()
}

// uvarintReader parses the numbers of a record. After an invalid one, it has nothing left and returns zeros.
type uvarintReader struct {
	rest      []byte
	isInvalid bool
}

func (r *uvarintReader) next(least, most uint64) int64 {
	n, k := binary.Uvarint(r.rest)
	if k <= 0 || n < least || n > most {
		*r = uvarintReader{isInvalid: true}
		return 0
	}
	r.rest = r.rest[k:]
	return int64(n)
}

// parseJoinedBase parses the payload of a recBases record. Each layer must be in allowed, and may occur only
// once.
func parseJoinedBase(b []byte, allowed []Base) (j joinedBase, err error) {
	in := uvarintReader{rest: b}
	const maxOffset = math.MaxInt64 / (4 * delta.MaxRanges) // no sum can overflow
	allowed = slices.Clone(allowed)
	for j.zeros = in.next(0, delta.FrameSize); len(in.rest) > 0; {
		n := in.next(1, uint64(len(in.rest)))
		d := digest.Digest(in.rest[:min(n, int64(len(in.rest)))])
		in.rest = in.rest[len(d):]
		i := slices.IndexFunc(allowed, func(from Base) bool { return from.Digest == d })
		if i < 0 {
			return joinedBase{}, fmt.Errorf("%w: the base %.80q was not offered", errMalformedDelta, d)
		}
		part := basePart{Base: allowed[i]}
		end := int64(0)
		allowed = slices.Delete(allowed, i, i+1)
		for range in.next(1, delta.MaxRanges) {
			start := end + in.next(0, maxOffset)
			end = start + in.next(1, maxOffset)
			part.ranges = append(part.ranges, delta.Range{Start: start, End: end})
		}
		j.parts = append(j.parts, part)
	}
	if in.isInvalid || len(j.parts) == 0 {
		return joinedBase{}, fmt.Errorf("%w: its list of bases is invalid", errMalformedDelta)
	}
	return j, nil
}

// decompressBases writes the base of a delta to a temporary file. size is that of the target blob. If
// a layer does not match its digest, it reports the damage and fails. All bytes that are read of the layers
// are also written to observer, whose error ends the work.
func (s *Service) decompressBases(
	ctx context.Context, turn *cores.Turn, base joinedBase, format deltaFormat, size int64, observer io.Writer,
) (Scratch, error) {
	if format == deltaFormat3 && base.opened == nil {
		format = deltaFormat2
	}
	streams := []io.Reader{bytes.NewReader(make([]byte, base.zeros))}
	for _, part := range base.parts {
		r := &basePartReader{service: s, ctx: ctx, basePart: part, format: format, observer: observer}
		r.skipped = expansionLimit{io.Discard, 2 * (searchWorkFactor*maxExpansionRatio*size + maxSearchBonus)} // no sender searches further
		defer r.close()
		streams = append(streams, r)
	}
	joined := turn.ReadAhead(io.MultiReader(streams...))
	defer joined.Close()
	content := joined
	if base.opened != nil {
		content = turn.StartPipe(func(w io.Writer) error { return recode.ExpandSpans(w, joined, base.opened.base) })
		defer content.Close()
	}
	file, err := s.scratch(ctx, content, maxExpansionRatio*size)
	if errors.Is(err, oci.ErrSizeInvalid) {
		return nil, noDeltaError{ResultNotWorthIt, err}
	}
	return file, err
}

// basePartReader reads a basePart. It opens the layer on the first Read, and returns io.EOF only if
// the whole layer matches its digest.
type basePartReader struct {
	service *Service
	ctx     context.Context
	basePart
	format   deltaFormat
	observer io.Writer
	skipped  expansionLimit // takes the bytes between the ranges

	closeLayer   func() // nil unless the layer is open
	sum          hash.Hash
	compressed   io.Reader // the layer; what is read of it goes to sum
	uncompressed io.ReadCloser
	offset       int64 // in uncompressed
}

// Read implements io.Reader. It must not be called again after an error.
func (r *basePartReader) Read(p []byte) (n int, err error) {
	if r.closeLayer == nil {
		if err := r.open(); err != nil {
			return 0, err
		}
		uncompressed, err := r.format.uncompress(r.ctx, r.compressed, r.service.scratch)
		if err != nil {
			return 0, r.verifyAndClose(unexpectedIfEOF(err))
		}
		r.uncompressed = uncompressed
	}
	if r.ranges == nil {
		n, err = r.uncompressed.Read(p)
	} else {
		n, err = r.readRange(p)
	}
	if err != nil {
		err = r.verifyAndClose(err)
	}
	return n, err
}

func (r *basePartReader) open() error {
	f, err := r.service.openBase(r.ctx, r.Base)
	if errors.Is(err, oci.ErrBlobUnknown) {
		return noDeltaError{ResultNoBase, err} // the base was deleted since it was located
	}
	if err != nil {
		return fmt.Errorf("open base: %w", err)
	}
	stopClosing := context.AfterFunc(r.ctx, func() { _ = f.Close() })
	r.closeLayer = func() {
		if stopClosing() {
			_ = f.Close()
		}
	}
	r.sum = r.Digest.Algorithm().Hash()
	r.compressed = io.TeeReader(&stickyErrorReader{r: io.TeeReader(meterProgress(r.ctx, f), r.observer)}, r.sum)
	return nil
}

// readRange reads from the first range in r.ranges, and removes the range once it is fully read.
func (r *basePartReader) readRange(p []byte) (int, error) {
	if len(r.ranges) == 0 {
		return 0, io.EOF
	}
	current := r.ranges[0]
	var n int
	var err error
	if r.offset < current.Start {
		_, err = io.CopyN(&r.skipped, r.uncompressed, current.Start-r.offset)
		r.offset = current.Start
	}
	if err == nil {
		n, err = r.uncompressed.Read(p[:min(int64(len(p)), current.End-r.offset)])
	}
	r.offset += int64(n)
	if r.offset == current.End {
		r.ranges = r.ranges[1:]
		return n, nil
	}
	if err == io.EOF {
		err = fmt.Errorf("%w: a base ends before byte %d", errMalformedDelta, current.End)
	}
	return n, err
}

// verifyAndClose reads the rest of the layer, and returns readErr unless the layer is damaged.
func (r *basePartReader) verifyAndClose(readErr error) error {
	defer r.close()
	r.closeDecompressor() // it must have stopped reading the layer
	if _, err := io.Copy(io.Discard, r.compressed); err != nil {
		return fmt.Errorf("read base: %w", err)
	}
	if digest.NewDigest(r.Digest.Algorithm(), r.sum) != r.Digest {
		r.service.reportDamagedLayer(r.ctx, r.Base)
		return fmt.Errorf("the base %s is damaged", r.Digest)
	}
	if recode.IsUnreadable(readErr) {
		return noDeltaError{ResultUnreadableBase, readErr}
	}
	return readErr
}

func (r *basePartReader) closeDecompressor() {
	if r.uncompressed != nil {
		_ = r.uncompressed.Close()
		r.uncompressed = nil
	}
}

func (r *basePartReader) close() {
	r.closeDecompressor()
	if r.closeLayer != nil {
		r.closeLayer()
		r.closeLayer = nil
	}
}

// reportDamagedLayer starts a disk check of a damaged local layer. If the layer came from another node, it marks
// that node as a suspect instead.
func (s *Service) reportDamagedLayer(ctx context.Context, from Base) {
	if from.node != s.self.ID {
		s.transport.MarkSuspect(from.node, from.Digest, "it sent wrong bytes")
		return
	}
	// The disk logs and quarantines a damaged blob itself.
	s.self.Tasks.Start(ctx, func(ctx context.Context) { _ = s.local.Check(ctx, from.Digest) })
}
