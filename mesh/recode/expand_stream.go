package recode

import (
	"bytes"
	"encoding/binary"
	"errors"
	"hash"
	"hash/adler32"
	"io"
)

const (
	// A recipe is accepted for a long stream once it has reproduced probeCompressedSize bytes, or has
	// taken probeDataSize bytes of data without a difference.
	probeCompressedSize = 128 << 10
	probeDataSize       = 1 << 20
	// minStreamDataSize is the least data for which opening a stream pays for its control records.
	minStreamDataSize = 32
	// maxUnverifiedSize limits the compressed bytes that are parsed but not yet reproduced. They stay
	// in the lookahead, because they are written as they are if the stream is abandoned.
	maxUnverifiedSize = 768 << 10
	// A stream's layout may grow by one byte for each layoutDataRatio bytes of data, in bursts of up
	// to maxLayoutBurst bytes. That bounds the layout that a collapser has to queue.
	layoutDataRatio = 16
	maxLayoutBurst  = 16 << 10
)

var errExpansionLimit = errors.New("the stream exceeds a limit")

type probeResult int

const (
	probeMatched probeResult = iota
	probeDiffers             // another recipe may match
	probeUseless             // no recipe would help: the stream is tiny, corrupt or beyond a limit
)

// streamReader inflates one embedded DEFLATE stream. It releases a piece of data only after it has
// compressed that piece exactly as the receiver will, and has compared the output with the input. So
// it can abandon the stream at any piece, and never needs to hold the whole stream.
type streamReader struct {
	x       *expander
	depth   int
	in      *lookahead
	split   splitter
	encoder streamEncoder

	verifier, comparer io.Writer   // verifyPiece and compareOutput
	checksum           hash.Hash32 // see isPlausibleZlibStream

	newLayout bytes.Buffer // layout for the next piece
	layout    []byte       // layout of the verified pieces that is not written yet
	data      []byte       // verified pieces that are not released yet
	unread    []byte       // released data that Read has not returned yet
	streamProgress
}

// streamProgress is a streamReader's position. Offsets count from the lookahead's first byte.
type streamProgress struct {
	verified    int   // offset up to which the verified pieces reproduce the input
	compared    int   // offset up to which the encoder's output equals the input
	parsed      int   // offset of the parser's current input
	fed         int   // offset of the end of the parser's current input
	processed   int64 // bytes of data given to the encoder
	layoutLeft  int   // see maxLayoutBurst
	isLastInput bool
	differs     bool  // the encoder failed, or its output differs from the input
	err         error // io.EOF once the whole stream is reproduced
}

func (s *streamReader) init(x *expander, depth int) {
	s.x, s.depth, s.in = x, depth, &x.levels[depth].in
	s.verifier, s.comparer, s.checksum = writerFunc(s.verifyPiece), writerFunc(s.compareOutput), adler32.New()
}

// startSplitter makes the splitter parse a new stream, and write to data and layout.
func (s *streamReader) startSplitter(data, layout io.Writer, recordBlocks bool) {
	if s.split.out == nil {
		s.split.out = make([]byte, 0, maxDataRecordSize)
	}
	s.split.data = data
	s.split.layout.w = layout
	s.split.layout.err = nil
	s.split.recordBlocks = recordBlocks
	s.split.startStream()
}

// isPlausibleZlibStream reports whether the input starts with a DEFLATE stream that is either long or
// followed by the Adler-32 checksum of its data. It consumes no input and needs no encoder. The check is
// needed because a zlib header has only two bytes, so compressed data contains a false header about every 16
// KiB.
func (s *streamReader) isPlausibleZlibStream() bool {
	s.checksum.Reset()
	s.startSplitter(s.checksum, io.Discard, false)
	defer func() { s.processed = int64(s.split.size) + int64(len(s.split.out)-s.split.unwritten) }()
	parser := &s.split.parser
	input := s.in.peek(readSize)
	parser.feed(input, len(input) < readSize)
	for s.split.size == 0 { // until the splitter's buffer has been full
		switch event, err := parser.next(); {
		case err != nil, event == gotTokens && s.split.expandTokens(parser.tokens) != nil:
			return false
		case event == needMore:
			return len(input) == readSize
		case event == gotEnd:
			end := parser.releaseInput()
			trailer := s.in.peek(end + adler32.Size)[end:]
			return s.split.flushData(opData) == nil && len(trailer) == adler32.Size && binary.BigEndian.Uint32(trailer) == s.checksum.Sum32()
		}
	}
	return true
}

// probeRecipe starts a stream at the current position of the input, and tests whether recipe reproduces the
// beginning of that stream. It consumes no input and writes no output.
func (s *streamReader) probeRecipe(recipe Recipe) probeResult {
	s.streamProgress = streamProgress{layoutLeft: maxLayoutBurst}
	s.layout, s.data, s.unread = s.layout[:0], s.data[:0], nil
	s.newLayout.Reset()
	s.split.headers.resetForEmbedded(recipe)
	s.startSplitter(s.verifier, &s.newLayout, recipe.Family != Go126)
	s.encoder.start(&s.x.encoders, recipe, s.comparer)
	for s.err == nil && s.verified < probeCompressedSize && len(s.data) < probeDataSize {
		s.err = s.handleNextParserEvent()
	}
	if s.err == nil || (s.err == io.EOF && len(s.data) >= minStreamDataSize) {
		return probeMatched
	}
	s.encoder.release()
	if s.differs && s.processed >= minStreamDataSize {
		return probeDiffers
	}
	return probeUseless
}

// likelyFamily returns the encoder family that most likely produced the stream, after a probe has matched.
// That is normally the family of the probed recipe. But every recipe that records its blocks in the layout
// reproduces blocks without matches, so a probe that saw only such blocks proves nothing. In that case, a
// block of at least maxStoredSize suggests Klauspost. Otherwise the result is Go126, which is worth a probe
// because it matches only if its encoder ends the blocks at the same positions.
func (s *streamReader) likelyFamily() Family {
	switch blocks, ok := s.encoder.encoder.(*blockWriter); {
	case s.err == io.EOF || !ok || blocks.hasWrittenTokens:
		return s.encoder.recipe.Family
	case blocks.longestLiteral >= maxStoredSize:
		return Klauspost
	}
	return Go126
}

// handleNextParserEvent runs the DEFLATE parser to its next event, and handles it: tokens, the end of a block
// or of the stream, or a request for more input.
func (s *streamReader) handleNextParserEvent() error {
	parser := &s.split.parser
	event, err := parser.next()
	switch {
	case err != nil:
		return err
	case event == gotTokens:
		return s.split.expandTokens(parser.tokens)
	case event == gotBlock && s.newLayout.Len() > s.layoutLeft:
		return errExpansionLimit
	case event == gotBlock:
		return s.split.endBlock()
	case event == gotEnd:
		return s.verifyStreamEnd()
	case s.isLastInput:
		return io.ErrUnexpectedEOF
	}
	s.parsed += parser.releaseInput()
	if s.parsed > maxUnverifiedSize {
		return errExpansionLimit
	}
	input := s.in.peek(s.parsed + readSize)
	s.fed, s.isLastInput = len(input), len(input) < s.parsed+readSize
	parser.feed(input[s.parsed:], s.isLastInput)
	return nil
}

// verifyPiece compresses the next piece of data, and keeps it if the output so far equals the input.
func (s *streamReader) verifyPiece(piece []byte) (int, error) {
	s.layoutLeft = min(maxLayoutBurst, s.layoutLeft+len(piece)/layoutDataRatio) - s.newLayout.Len()
	if s.layoutLeft < 0 || int64(len(s.data)+len(piece)) > s.x.inflationLeft() {
		return 0, errExpansionLimit
	}
	s.processed += int64(len(piece))
	if !s.reproducePiece(piece) {
		s.differs = true
		return 0, errOutputDiffers
	}
	s.data = append(s.data, piece...)
	s.markVerified()
	return len(piece), nil
}

// verifyStreamEnd flushes the encoder, and returns io.EOF if its output reproduces the rest of the stream.
func (s *streamReader) verifyStreamEnd() error {
	if err := s.split.flushData(opData); err != nil {
		return err
	}
	if !s.reproduceEnd(s.parsed + s.split.parser.releaseInput()) {
		s.differs = true
		return errOutputDiffers
	}
	s.markVerified()
	return io.EOF
}

// reproducePiece compresses piece, and reports whether the output so far equals the input. A survey assumes that.
func (s *streamReader) reproducePiece(piece []byte) bool {
	if s.x.survey != nil {
		s.compared = s.parsed
		return true
	}
	s.encoder.layout.Write(s.newLayout.Bytes())
	if _, err := s.encoder.Write(piece); err != nil {
		return false
	}
	return !s.differs
}

// reproduceEnd is like reproducePiece for the rest of the stream, which ends at the offset end.
func (s *streamReader) reproduceEnd(end int) bool {
	if s.x.survey != nil {
		s.compared = end
		return true
	}
	s.encoder.layout.Write(s.newLayout.Bytes())
	if err := s.encoder.finish(); err != nil {
		return false
	}
	return !s.differs && s.compared == end
}

func (s *streamReader) markVerified() {
	s.verified = s.compared
	s.layout = append(s.layout, s.newLayout.Bytes()...)
	s.newLayout.Reset()
}

// compareOutput compares p, the encoder's next output, with the original compressed input. It returns
// errOutputDiffers if they differ.
func (s *streamReader) compareOutput(p []byte) (int, error) {
	// These bytes are buffered already, so peek leaves the parser's input in place.
	if s.differs || !bytes.HasPrefix(s.in.peek(s.fed)[s.compared:], p) {
		s.differs = true
		return 0, errOutputDiffers
	}
	s.compared += len(p)
	return len(p), nil
}

// nextData writes the layout for the next verified data, consumes the input that this data
// reproduces, and returns the data. The result is empty at the end, and valid until the next call.
func (s *streamReader) nextData() []byte {
	for s.err == nil && len(s.data) == 0 {
		s.err = s.handleNextParserEvent()
	}
	s.x.out.writeLayout(s.depth, s.layout)
	if s.x.survey != nil && s.depth == 0 {
		s.x.survey.addContent(s.in.peek(s.verified))
	}
	s.in.discard(s.verified)
	s.verified, s.compared, s.parsed, s.fed = 0, s.compared-s.verified, s.parsed-s.verified, s.fed-s.verified
	data := s.data
	s.layout, s.data = s.layout[:0], s.data[:0]
	s.x.inflated += int64(len(data))
	return data
}

// Read returns the verified data. It returns io.EOF also for an abandoned stream.
func (s *streamReader) Read(p []byte) (int, error) {
	if len(s.unread) == 0 {
		s.unread = s.nextData()
		if len(s.unread) == 0 {
			return 0, io.EOF
		}
	}
	n := copy(p, s.unread)
	s.unread = s.unread[n:]
	return n, nil
}

// writerFunc adapts a function to io.Writer.
type writerFunc func([]byte) (int, error)

func (f writerFunc) Write(p []byte) (int, error) { return f(p) }
