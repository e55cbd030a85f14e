package recode

import (
	"bufio"
	"bytes"
)

// An expanded stream is its input with each embedded DEFLATE stream replaced by the inflated data.
// Control records are set between the data, and start with escapeMarker. Nothing else is framed, so
// data that has only moved still matches its base without interruption.
//
// Sender and receiver each expand the base, and must get the same bytes. So every constant and rule
// in the expand_ files is part of the delta format.
const (
	// escapeMarker has four different bytes, so two occurrences cannot overlap.
	escapeMarker = "\xf9\xc1\x9b\xe7"

	ctlEscaped = 0 // the marker is data
	ctlOpen    = 1 // a stream starts; followed by an index into embeddedRecipes
	ctlLayout  = 2 // followed by the depth of an open stream, a 2-byte length, and part of its layout
	ctlClose   = 3 // the innermost stream is complete
	// ctlAbandon ends the innermost stream without flushing its encoder. The compressed bytes that the
	// encoder has not written follow as data.
	ctlAbandon = 4

	// maxDepth limits how many DEFLATE streams may enclose each other, as in a jar in a war in a
	// gzip file. Deeper streams stay compressed. Stored zip entries do not count.
	maxDepth = 3
)

// embeddedRecipes lists the encoders of embedded streams, in the order in which they are tried for a
// zip entry. Level 9 of Klauspost is left out, because its tokens depend on the library's version.
var embeddedRecipes = [...]Recipe{
	{Family: Zlib, Level: 6}, {Family: Zlib, Level: 9}, {Family: GNUGzip, Level: 6}, {Family: GNUGzip, Level: 9},
	{Family: Go126, Level: 5}, {Family: Go126, Level: 6}, {Family: Go126, Level: 9}, {Family: Go126, Level: 1},
	{Family: Zlib, Level: 1}, {Family: Klauspost, Level: 5}, {Family: Klauspost, Level: 6}, {Family: Klauspost, Level: 1},
	{Family: Zlib, Level: 5}, {Family: Zlib, Level: 4}, {Family: Zlib, Level: 3}, {Family: Zlib, Level: 2},
	{Family: Zlib, Level: 7}, {Family: Zlib, Level: 8},
}

// expandedWriter writes the data and the control records of an expanded stream. After an error it
// writes nothing more.
type expandedWriter struct {
	w       *bufio.Writer
	matched int // length of the prefix of escapeMarker with which the data so far ends
	written int64
	record  []byte
	err     error
}

func (e *expandedWriter) write(p []byte) {
	e.written += int64(len(p))
	if e.err == nil {
		_, e.err = e.w.Write(p)
	}
}

// writeData writes p, and escapes each occurrence of escapeMarker, including one that spans two calls.
func (e *expandedWriter) writeData(p []byte) {
	written := 0
	for i := 0; i < len(p); i++ {
		if e.matched == 0 {
			skip := bytes.IndexByte(p[i:], escapeMarker[0])
			if skip < 0 {
				break
			}
			i += skip
		}
		switch p[i] {
		case escapeMarker[e.matched]:
			e.matched++
		case escapeMarker[0]:
			e.matched = 1
		default:
			e.matched = 0
		}
		if e.matched == len(escapeMarker) {
			e.write(p[written : i+1])
			e.write([]byte{ctlEscaped})
			written = i + 1
			e.matched = 0
		}
	}
	e.write(p[written:])
}

func (e *expandedWriter) writeControl(record ...byte) {
	e.matched = 0
	e.record = append(append(e.record[:0], escapeMarker...), record...)
	e.write(e.record)
}

// writeLayout writes layout records for the open stream at the given depth.
func (e *expandedWriter) writeLayout(depth int, layout []byte) {
	for len(layout) > 0 {
		n := min(len(layout), 1<<16-1)
		e.writeControl(ctlLayout, byte(depth), byte(n>>8), byte(n))
		e.write(layout[:n])
		layout = layout[n:]
	}
}
