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

// Decode returns a text file in UTF-8, without byte-order marks, with "\n" at the
// end of each line: it takes UTF-8 and UTF-16, and "\r\n" and "\r" too. The last
// line may lack its end.
//
// It never fails. What cannot be decoded becomes U+FFFD, and bytes of other
// encodings stay as they are, so that the reader of the file can name the line
// that is wrong, and take the others.
func Decode(b []byte) []byte {
	if order := utf16Order(b); order != nil {
		b = decodeUTF16(b, order)
	}
	b = bytes.ReplaceAll(b, []byte("\r\n"), []byte("\n"))
	b = bytes.ReplaceAll(b, []byte("\r"), []byte("\n"))
	// A file made of several has a mark where each of them begins.
	b = bytes.TrimPrefix(b, byteOrderMark)
	return bytes.ReplaceAll(b, append([]byte("\n"), byteOrderMark...), []byte("\n"))
}

// FirstLine returns the first line of r, decoded and without its end. It does not wait
// for the end of r unless that is UTF-16, which no terminal sends.
func FirstLine(r io.Reader) (string, error) {
	in := bufio.NewReader(r)
	b, err := in.ReadBytes('\n')
	if err == nil && IsUTF16(b) { // that byte is half a character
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

// IsUTF16 reports whether a file begins like one in UTF-16.
func IsUTF16(b []byte) bool { return utf16Order(b) != nil }

// utf16Order returns the byte order of a file in UTF-16, nil for another one. A
// file without a mark tells it too, as YAML 1.2, section 5.2, has it: its first
// character is ASCII, and no text holds a zero.
func utf16Order(b []byte) binary.ByteOrder {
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
	if len(b) > 0 { // half a unit: the file was cut off
		units = append(units, 0xFFFD)
	}
	return []byte(string(utf16.Decode(units)))
}
