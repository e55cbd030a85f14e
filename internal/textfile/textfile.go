package textfile

import (
	"bufio"
	"bytes"
	"encoding/binary"
	"errors"
	"io"
	"unicode/utf16"
)

// byteOrderMark is U+FEFF in UTF-8.
var byteOrderMark = []byte("\uFEFF")

// Decode converts UTF-8 or UTF-16 text to UTF-8 without byte-order marks, and converts CRLF and CR
// line endings to LF. It adds no line ending to the last line.
//
// Decode never fails. Invalid UTF-16 becomes U+FFFD, and bytes of other encodings are left
// unchanged. The caller can then report the bad line and still use the others.
func Decode(b []byte) []byte {
	if order := detectUTF16ByteOrder(b); order != nil {
		b = decodeUTF16(b, order)
	}
	b = bytes.ReplaceAll(b, []byte("\r\n"), []byte("\n"))
	b = bytes.ReplaceAll(b, []byte("\r"), []byte("\n"))
	// Concatenated files have a byte-order mark at the start of each part.
	b = bytes.TrimPrefix(b, byteOrderMark)
	return bytes.ReplaceAll(b, append([]byte("\n"), byteOrderMark...), []byte("\n"))
}

// FirstLine returns the first line of r, decoded and without its line ending. It reads to the end of
// r only for UTF-16 input, which a terminal never sends.
func FirstLine(r io.Reader) (string, error) {
	in := bufio.NewReader(r)
	b, err := in.ReadBytes('\n')
	if err == nil && IsUTF16(b) { // in UTF-16, the newline byte is only half of a character
		var rest []byte
		rest, err = io.ReadAll(in)
		b = append(b, rest...)
	}
	if err != nil && !errors.Is(err, io.EOF) {
		return "", err
	}
	line, _, _ := bytes.Cut(Decode(b), []byte("\n"))
	return string(line), nil
}

// IsUTF16 reports whether b starts like UTF-16 text.
func IsUTF16(b []byte) bool { return detectUTF16ByteOrder(b) != nil }

// detectUTF16ByteOrder returns the byte order of UTF-16 text, or nil for other text. Without a
// byte-order mark it follows YAML 1.2, section 5.2: the first character is ASCII and text has no
// NUL, so the position of a zero byte gives the order.
func detectUTF16ByteOrder(b []byte) binary.ByteOrder {
	switch {
	case len(b) < 2:
		return nil
	case b[0] == 0xFF && b[1] == 0xFE, b[0] != 0 && b[1] == 0:
		return binary.LittleEndian
	case b[0] == 0xFE && b[1] == 0xFF, b[0] == 0 && b[1] != 0:
		return binary.BigEndian
	}
	return nil
}

func decodeUTF16(b []byte, order binary.ByteOrder) []byte {
	units := make([]uint16, 0, len(b)/2+1)
	for ; len(b) >= 2; b = b[2:] {
		units = append(units, order.Uint16(b))
	}
	if len(b) > 0 { // an odd byte remains, so the file was truncated
		units = append(units, 0xFFFD)
	}
	return []byte(string(utf16.Decode(units)))
}
