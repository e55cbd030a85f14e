package recode

import (
	"bufio"
	"fmt"
	"io"
)

// Flags of a gzip header, RFC 1952.
const (
	flagCRC = 1 << (iota + 1)
	flagExtra
	flagName
	flagComment
)

// gzipTrailerSize is the size of the checksum and the length that end a gzip member.
const gzipTrailerSize = 8

// hasGzipMagic reports whether a gzip member starts at r's position.
func hasGzipMagic(r *bufio.Reader) bool {
	b, _ := r.Peek(3)
	return len(b) == 3 && b[0] == 0x1f && b[1] == 0x8b && b[2] == 8
}

// readGzipHeader returns the raw bytes of a gzip member's header, of at most maxSize bytes.
func readGzipHeader(r *bufio.Reader, maxSize int) ([]byte, error) {
	h := make([]byte, 10, 64)
	if _, err := io.ReadFull(r, h); err != nil {
		return nil, noEOF(err)
	}
	readMore := func(n int) error {
		at := len(h)
		h = append(h, make([]byte, n)...)
		_, err := io.ReadFull(r, h[at:])
		return noEOF(err)
	}
	flags := h[3]
	if flags&flagExtra != 0 {
		if err := readMore(2); err != nil {
			return nil, err
		}
		if err := readMore(int(h[10]) | int(h[11])<<8); err != nil {
			return nil, err
		}
	}
	for _, flag := range []byte{flagName, flagComment} {
		for end := flags&flag == 0; !end; end = h[len(h)-1] == 0 {
			if err := readMore(1); err != nil {
				return nil, err
			}
			if len(h) > maxSize {
				return nil, fmt.Errorf("gzip header above %d bytes: %w", maxSize, ErrUnknown)
			}
		}
	}
	if flags&flagCRC != 0 {
		if err := readMore(2); err != nil {
			return nil, err
		}
	}
	if len(h) > maxSize {
		return nil, fmt.Errorf("gzip header above %d bytes: %w", maxSize, ErrUnknown)
	}
	return h, nil
}
