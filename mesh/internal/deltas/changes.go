package deltas

import (
	"encoding/binary"
	"fmt"
	"slices"
	"sort"

	"github.com/flotilla-registry/flotilla/mesh/delta"
	"github.com/flotilla-registry/flotilla/mesh/internal/cores"
	"github.com/flotilla-registry/flotilla/mesh/recode"
)

// Opening an entry of an archive means compressing it, at both ends. In deltaFormat3, an entry with the same compressed bytes in
// base and target stays closed in both, and is copied like other data. The sender names the spans of the base to open, so the
// rules in this file are not a part of the format.

const (
	// maxOpenedSpans lets the spans fit in one record.
	maxOpenedSpans = 4096
	// maxSpanOffset limits the distance between spans, and their length, to six bytes in that record.
	maxSpanOffset = 1<<42 - 1
	// minClosedBytes is the least size of the unchanged entries between two spans. Fewer are opened too: they save a span,
	// and often resemble their changed neighbours.
	minClosedBytes = 8 << 10
	// A base leaves 1/layoutShareDivisor of its limit for the control records that a survey does not count.
	layoutShareDivisor = 10
)

// openedSpans says which embedded streams a delta opens, and how it codes its frames.
type openedSpans struct {
	codec  delta.Codec   // Patches or QuickPatches
	base   []recode.Span // in the joined base
	target []recode.Span // in the blob's uncompressed stream; known only to the sender
}

// marshal returns the payload of a recOpened record. All numbers are uvarints: the codec, the number of spans in the base, and for each
// the distance from the previous one and the length.
func (o *openedSpans) marshal() []byte {
	b := binary.AppendUvarint(nil, uint64(o.codec))
	b = binary.AppendUvarint(b, uint64(len(o.base)))
	var end int64
	for _, span := range o.base {
		b = binary.AppendUvarint(b, uint64(span.Start-end))
		b = binary.AppendUvarint(b, uint64(span.End-span.Start))
		end = span.End
	}
	return b
}

// parseOpenedSpans parses the payload of a recOpened record.
func parseOpenedSpans(b []byte) (*openedSpans, error) {
	in := uvarintReader{rest: b}
	opened := &openedSpans{codec: delta.Codec(in.next(uint64(delta.Patches), uint64(delta.QuickPatches)))}
	var end int64
	for range in.next(0, maxOpenedSpans) {
		start := end + in.next(0, maxSpanOffset)
		end = start + in.next(1, maxSpanOffset)
		opened.base = append(opened.base, recode.Span{Start: start, End: end})
	}
	if in.isInvalid || len(in.rest) > 0 {
		return nil, fmt.Errorf("%w: its list of opened archives is invalid", errMalformedDelta)
	}
	return opened, nil
}

// openOnlyChanges turns a base whose ranges refer to the surveys of its parts into one of deltaFormat3. size is that of the
// target's blob. The result does not fit if whole streams make the base too large, as for one file of a huge tar.gz.
func openOnlyChanges(base joinedBase, surveys []layerSurvey, target layerSurvey, size int64) (narrowed joinedBase, fits bool) {
	narrowed.zeros = base.zeros
	var streams []recode.Stream // of the joined base
	var repeated []recode.Stream
	offset := base.zeros
	inflated := base.zeros
	for i, part := range base.parts {
		survey := surveys[i]
		part.ranges = survey.toTarRanges(part.ranges)
		if len(part.ranges) == 0 {
			return joinedBase{}, false
		}
		for _, r := range part.ranges {
			streams = survey.appendStreams(streams, r, offset)
			offset += r.End - r.Start
			inflated += survey.toSurveyOffset(r.End) - survey.toSurveyOffset(r.Start)
		}
		for _, r := range survey.toTarRanges(survey.repeated) {
			repeated = survey.appendStreams(repeated, r, 0)
		}
		narrowed.parts = append(narrowed.parts, part)
	}
	if len(streams) > 0 {
		inflated += inflated / layoutShareDivisor
	}
	narrowed.opened = chooseSpans(streams, target.Streams, newContentSet(repeated))
	if cores.Classify(size) == cores.Large {
		narrowed.opened.codec = delta.QuickPatches
	}
	return narrowed, inflated <= maxExpansionRatio*size
}

// toTarRanges converts ranges of the survey's output to ranges of its input that cut no stream.
func (s layerSurvey) toTarRanges(ranges []delta.Range) (converted []delta.Range) {
	for _, r := range ranges {
		r = delta.Range{Start: s.findSource(r.Start).Start, End: min(s.findSource(r.End-1).End, s.TarSize)}
		last := len(converted) - 1
		switch {
		case last >= 0 && r.Start <= converted[last].End:
			converted[last].End = r.End
		case r.Start < r.End:
			converted = append(converted, r)
		}
	}
	return converted
}

// findSource returns the byte or the stream of the survey's input that has yielded its output at offset.
func (s layerSurvey) findSource(offset int64) recode.Span {
	i := sort.Search(len(s.Streams), func(i int) bool { return s.Streams[i].SurveyEnd > offset })
	offset -= s.sumGrowth(i)
	if i < len(s.Streams) && offset >= s.Streams[i].Start {
		return s.Streams[i].Span
	}
	return recode.Span{Start: offset, End: offset + 1}
}

// toSurveyOffset converts an offset in the survey's input that lies within no stream.
func (s layerSurvey) toSurveyOffset(offset int64) int64 {
	return offset + s.sumGrowth(s.countStreamsBefore(offset))
}

// sumGrowth returns the bytes that inflating the first n streams has added.
func (s layerSurvey) sumGrowth(n int) int64 {
	if n == 0 {
		return 0
	}
	return s.Streams[n-1].SurveyEnd - s.Streams[n-1].End
}

func (s layerSurvey) countStreamsBefore(offset int64) int {
	return sort.Search(len(s.Streams), func(i int) bool { return s.Streams[i].Start >= offset })
}

// appendStreams appends the streams within r to list, moved so that r begins at offset.
func (s layerSurvey) appendStreams(list []recode.Stream, r delta.Range, offset int64) []recode.Stream {
	for _, stream := range s.Streams[s.countStreamsBefore(r.Start):s.countStreamsBefore(r.End)] {
		stream.Start += offset - r.Start
		stream.LastHeader += offset - r.Start
		stream.End += offset - r.Start
		list = append(list, stream)
	}
	return list
}

// contentSet holds the sorted checksums of streams.
type contentSet []uint32

func newContentSet(streams []recode.Stream) contentSet {
	set := make(contentSet, len(streams))
	for i, stream := range streams {
		set[i] = stream.Content
	}
	slices.Sort(set)
	return set
}

func (set contentSet) lacks(stream recode.Stream) bool {
	_, isFound := slices.BinarySearch(set, stream.Content)
	return !isFound
}

// chooseSpans decides which streams of the base and of the target are opened. repeated has those of the base whose content
// the target has once more, as when an archive is unpacked beside itself.
func chooseSpans(base, target []recode.Stream, repeated contentSet) *openedSpans {
	inBase := newContentSet(base)
	inTarget := newContentSet(target)
	// If a layer gains a new version of a library and keeps the old one, the unchanged entries are the bases of the new ones.
	// Even for one small entry, that shows as a name whose new entries are over twice as large as those that have gone.
	surplus := map[uint32]int64{}
	for _, stream := range target {
		if inBase.lacks(stream) {
			surplus[stream.Name] += stream.End - stream.Start
		}
	}
	for _, stream := range base {
		if inTarget.lacks(stream) {
			surplus[stream.Name] -= 2 * (stream.End - stream.Start)
		}
	}
	isNeeded := func(stream recode.Stream) bool {
		return inTarget.lacks(stream) || surplus[stream.Name] > 0 || !repeated.lacks(stream)
	}

	opened := openedSpans{codec: delta.Patches}
	var closed []recode.Stream
	for minGap := int64(minClosedBytes); ; minGap *= 2 {
		opened.base, closed = coverStreams(base, isNeeded, minGap)
		if len(opened.base) <= maxOpenedSpans {
			break
		}
	}
	opened.target, _ = coverStreams(target, newContentSet(closed).lacks, 1)
	return &opened
}

// coverStreams returns spans with the headers of the needed streams, and the streams outside them. Two spans are at least
// minGap bytes of streams apart.
func coverStreams(streams []recode.Stream, isNeeded func(recode.Stream) bool, minGap int64) (spans []recode.Span, closed []recode.Stream) {
	gap := minGap
	gapStart := 0 // in closed
	for _, stream := range streams {
		if !isNeeded(stream) {
			closed = append(closed, stream)
			gap += stream.End - stream.Start
			continue
		}
		if gap < minGap {
			closed = closed[:gapStart]
		} else {
			spans = append(spans, recode.Span{Start: stream.Start})
		}
		spans[len(spans)-1].End = stream.LastHeader + 1
		gap = 0
		gapStart = len(closed)
	}
	return spans, closed
}
