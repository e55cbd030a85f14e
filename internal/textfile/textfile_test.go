package textfile_test

import (
	"errors"
	"io"
	"strings"
	"testing"
	"testing/iotest"

	"github.com/flotilla-registry/flotilla/internal/textfile"
)

func TestDecode(t *testing.T) {
	const want = "ann: ü\n\n# 😀\nbob"
	for name, file := range map[string]string{
		"as it is":               want,
		"byte-order mark":        "\uFEFF" + want,
		"marks of a joined file": "\uFEFFann: ü\n\n\uFEFF# 😀\n\uFEFFbob",
		"Windows":                "\uFEFFann: ü\r\n\r\n# 😀\r\nbob",
		"old Mac":                "ann: ü\r\r# 😀\rbob",
		"UTF-16, little-endian":  "\xff\xfea\x00n\x00n\x00:\x00 \x00\xfc\x00\r\x00\n\x00\n\x00#\x00 \x00\x3d\xd8\x00\xde\n\x00b\x00o\x00b\x00",
		"UTF-16, big-endian":     "\xfe\xff\x00a\x00n\x00n\x00:\x00 \x00\xfc\x00\n\x00\n\x00#\x00 \xd8\x3d\xde\x00\x00\n\x00b\x00o\x00b",
	} {
		if got, err := textfile.Decode([]byte(file)); string(got) != want || err != nil {
			t.Errorf("%s: %q, %v; want %q", name, got, err, want)
		}
	}
}

// What is not understood stays in its line.
func TestDecodeWhatIsBroken(t *testing.T) {
	for file, want := range map[string]string{
		"":                                 "",
		"\n":                               "\n",
		"x":                                "x",
		"M\xfcller\nann":                   "M\xfcller\nann", // Latin-1
		"\xff\xfea\x00\x00\xd8\n\x00b\x00": "a\uFFFD\nb",     // half of a surrogate pair
		"\xff\xfea\x00\n\x00b":             "a\n\uFFFD",      // cut off
	} {
		if got, err := textfile.Decode([]byte(file)); string(got) != want || err != nil {
			t.Errorf("%q: %q, %v; want %q", file, got, err, want)
		}
	}
}

func TestTextWithNULIsRefused(t *testing.T) {
	for name, file := range map[string]string{
		"little-endian without a mark": "a\x00n\x00n\x00\n\x00",
		"big-endian without a mark":    "\x00a\x00n\x00n\x00\n",
		"UTF-32":                       "\xff\xfe\x00\x00a\x00\x00\x00",
		"a NUL at the end":             "ann\x00",
	} {
		if got, err := textfile.Decode([]byte(file)); !errors.Is(err, textfile.ErrNotText) {
			t.Errorf("Decode of %s gives %q, %v; want ErrNotText", name, got, err)
		}
		if got, err := textfile.FirstLine(strings.NewReader(file)); !errors.Is(err, textfile.ErrNotText) {
			t.Errorf("FirstLine of %s gives %q, %v; want ErrNotText", name, got, err)
		}
	}
}

func TestFirstLineDoesNotWaitForMore(t *testing.T) {
	for typed, want := range map[string]string{
		"secret\n":                     "secret",
		"\uFEFFsecret\r\n":             "secret",
		"\xff\xfe\x0a\x4e\r\x00\n\x00": "上", // its first byte is that of a line ending
	} {
		terminal := io.MultiReader(strings.NewReader(typed), iotest.ErrReader(errors.New("read past the line")))
		if got, err := textfile.FirstLine(terminal); got != want || err != nil {
			t.Errorf("the first line of %q is %q, %v; want %q", typed, got, err, want)
		}
	}
}
