package textfile

import (
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"io"

	"golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"
)

// ErrNotText means that the input has a NUL, as binary files do, and UTF-16 without a byte-order mark.
var ErrNotText = errors.New("has a NUL character, so it is not text: save it as UTF-8")

// byteOrderMark is U+FEFF in UTF-8.
var byteOrderMark = []byte("\uFEFF")

// Decode converts UTF-8, or UTF-16 with a byte-order mark, to UTF-8 without marks and with LF line endings. It adds no
// line ending to the last line. Its only error is ErrNotText, which is worded to follow the file's name.
//
// Invalid UTF-16 becomes U+FFFD, and bytes of other encodings are left unchanged. The caller can then report the bad line
// and still use the others.
func Decode(b []byte) ([]byte, error) {
	text := Normalize(b)
	if bytes.IndexByte(text, 0) >= 0 {
		return nil, ErrNotText
	}
	return text, nil
}

// Normalize is Decode for a parser that refuses a NUL by itself, such as that of JSON or PEM.
func Normalize(b []byte) []byte {
	b, _, _ = transform.Bytes(newDecoder(), b) // the decoder replaces what is invalid
	return normalizeLines(b)
}

func newDecoder() transform.Transformer { return unicode.BOMOverride(transform.Nop) }

func normalizeLines(b []byte) []byte {
	b = bytes.ReplaceAll(b, []byte("\r\n"), []byte("\n"))
	b = bytes.ReplaceAll(b, []byte("\r"), []byte("\n"))

	// Concatenated files have a byte-order mark at the start of each part.
	b = bytes.TrimPrefix(b, byteOrderMark)
	return bytes.ReplaceAll(b, append([]byte("\n"), byteOrderMark...), []byte("\n"))
}

// FirstLine returns the first line of r, decoded and without its line ending. It does not wait for the end of r, which
// may be a terminal.
func FirstLine(r io.Reader) (string, error) {
	b, err := bufio.NewReader(transform.NewReader(r, newDecoder())).ReadBytes('\n')
	if err != nil && !errors.Is(err, io.EOF) {
		return "", err
	}

	line, _, _ := bytes.Cut(normalizeLines(b), []byte("\n"))
	if bytes.IndexByte(line, 0) >= 0 {
		return "", fmt.Errorf("the line %w", ErrNotText)
	}
	return string(line), nil
}
