package transfer

// chunkSize is the unit, in bytes, in which a Window grows and forgets.
const chunkSize = 64 << 10

// Window holds the last bytes of a stream. The zero value is empty. It is not safe for concurrent use.
type Window struct {
	chunks     [][]byte // all but the last are full
	start, end int64    // offsets in the stream
}

// Append adds p. It may forget all but the last keep bytes before it.
func (w *Window) Append(p []byte, keep int64) {
	keepFrom := w.end - keep
	for len(p) > 0 {
		if w.end%chunkSize == 0 {
			w.addChunk(keepFrom)
		}
		last := &w.chunks[len(w.chunks)-1]
		n := min(len(p), chunkSize-len(*last))
		*last = append(*last, p[:n]...)
		w.end += int64(n)
		p = p[n:]
	}
}

// addChunk drops the chunks that end before keepFrom, and reuses one of them.
func (w *Window) addChunk(keepFrom int64) {
	var spare []byte
	for w.start+chunkSize <= keepFrom {
		spare = w.chunks[0]
		w.chunks[0] = nil
		w.chunks = w.chunks[1:]
		w.start += chunkSize
	}
	if spare == nil && w.end > 0 { // the first chunk grows, because many streams are short
		spare = make([]byte, chunkSize)
	}
	w.chunks = append(w.chunks, spare[:0])
}

// Reaches reports whether the stream can be repeated from offset on.
func (w *Window) Reaches(offset int64) bool { return w.start <= offset && offset <= w.end }

// BytesAt returns some bytes from an offset that the Window reaches, and none at its end. They are valid until Append.
func (w *Window) BytesAt(offset int64) []byte {
	if offset == w.end {
		return nil
	}
	return w.chunks[(offset-w.start)/chunkSize][offset%chunkSize:]
}
