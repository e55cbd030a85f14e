package recode

import "io"

// writeAlignment is the size of a tar block, and exceeds the lookahead of a DEFLATE encoder.
const writeAlignment = 512

// alignedEncoder makes the output of Go's encoder independent of the sizes of writes. If a write ends in
// the last 262 bytes of its window, that encoder may shift the window one position early, and miss a
// distant match. Writes that end at multiples of writeAlignment give the same output as a single one.
type alignedEncoder struct {
	encoder deflateEncoder
	pending []byte // the start of a block of writeAlignment bytes
}

func (a *alignedEncoder) Write(p []byte) (int, error) {
	n := min(len(p), writeAlignment-len(a.pending))
	a.pending = append(a.pending, p[:n]...)
	if len(a.pending) < writeAlignment {
		return len(p), nil
	}
	if _, err := a.encoder.Write(a.pending); err != nil {
		return 0, err
	}
	end := len(p) - (len(p)-n)%writeAlignment
	if _, err := a.encoder.Write(p[n:end]); err != nil {
		return 0, err
	}
	a.pending = append(a.pending[:0], p[end:]...)
	return len(p), nil
}

func (a *alignedEncoder) Close() error {
	if _, err := a.encoder.Write(a.pending); err != nil {
		return err
	}
	return a.encoder.Close()
}

func (a *alignedEncoder) Reset(w io.Writer) {
	a.pending = a.pending[:0]
	a.encoder.Reset(w)
}
