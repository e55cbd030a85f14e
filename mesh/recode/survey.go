package recode

import (
	"hash/crc32"
	"io"
	"slices"
)

// maxSurveyedStreams limits the result of Survey to 20 MiB. The last Stream then covers all further ones.
const maxSurveyedStreams = 1 << 19

// Span is the bytes of a layer's uncompressed stream from Start up to, but not including, End.
type Span struct{ Start, End int64 }

// Stream is an embedded DEFLATE stream that no other encloses.
type Stream struct {
	Span             // from its header to its last byte
	LastHeader int64 // Start, unless it stands for several streams
	SurveyEnd  int64 // the bytes that Survey had written at its end
	// Content is a checksum of its compressed bytes. A collision only makes a delta larger.
	Content uint32
	Name    uint32 // a checksum of its name in a zip archive, or 0
}

// Survey copies the uncompressed stream of a layer to w with all embedded streams inflated, and lists these. It runs no
// encoder, so it is about ten times as fast as an expansion, and its output serves only to compare layers. size is the number
// of bytes that it has consumed. After an error, both results describe the part before it.
func Survey(w io.Writer, uncompressed io.Reader) (streams []Stream, size int64, err error) {
	var s survey
	err = expand(w, uncompressed, expansionScope{expansion: ExpandAll, survey: &s})
	return s.streams, s.size, err
}

// survey collects the results of Survey.
type survey struct {
	streams []Stream
	size    int64
	content uint32 // checksum of the open stream so far
}

// surveyRecipe is the index of the recipe that a survey assumes. It needs no layout of blocks.
var surveyRecipe = slices.IndexFunc(embeddedRecipes[:], func(r Recipe) bool { return r.Family == Go126 })

func (s *survey) addContent(compressed []byte) {
	s.content = crc32.Update(s.content, crc32.IEEETable, compressed)
}

// addStream lists the stream whose bytes addContent has just got.
func (s *survey) addStream(span Span, name uint32, surveyEnd int64) {
	stream := Stream{Span: span, LastHeader: span.Start, SurveyEnd: surveyEnd, Content: s.content, Name: name}
	s.content = 0
	if len(s.streams) < maxSurveyedStreams {
		s.streams = append(s.streams, stream)
		return
	}
	last := &s.streams[len(s.streams)-1]
	stream.Start = last.Start
	stream.Content += last.Content
	*last = stream
}

// ExpandSpans copies the uncompressed stream of a layer to w as ExpandAll does, but opens only the embedded streams whose
// headers begin within spans. These are ascending, and do not overlap. w may be a StreamObserver.
func ExpandSpans(w io.Writer, uncompressed io.Reader, spans []Span) error {
	return expand(w, uncompressed, expansionScope{expansion: ExpandAll, hasSpans: true, spans: spans})
}

// SplitSpans is Split for a recipe with ExpandAll, which opens only what ExpandSpans would. NewWriter needs no spans.
func (r Recipe) SplitSpans(blob io.Reader, data, layout io.Writer, spans []Span) error {
	return r.splitAndExpand(blob, data, layout, expansionScope{expansion: r.Expand, hasSpans: true, spans: spans})
}
