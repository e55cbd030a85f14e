package textfile_test

import (
	"testing"

	"github.com/flotilla-registry/flotilla/internal/textfile"
)

func TestDecode(t *testing.T) {
	const want = "ann: ü\n\n# 😀\nbob"
	for name, file := range map[string]string{
		"as it is":                 want,
		"byte-order mark":          "\uFEFF" + want,
		"marks of a joined file":   "\uFEFFann: ü\n\n\uFEFF# 😀\n\uFEFFbob",
		"Windows":                  "\uFEFFann: ü\r\n\r\n# 😀\r\nbob",
		"old Mac":                  "ann: ü\r\r# 😀\rbob",
		"UTF-16, little-endian":    "\xff\xfea\x00n\x00n\x00:\x00 \x00\xfc\x00\r\x00\n\x00\n\x00#\x00 \x00\x3d\xd8\x00\xde\n\x00b\x00o\x00b\x00",
		"UTF-16, big-endian":       "\xfe\xff\x00a\x00n\x00n\x00:\x00 \x00\xfc\x00\n\x00\n\x00#\x00 \xd8\x3d\xde\x00\x00\n\x00b\x00o\x00b",
		"little-endian, no mark":   "a\x00n\x00n\x00:\x00 \x00\xfc\x00\n\x00\n\x00#\x00 \x00\x3d\xd8\x00\xde\n\x00b\x00o\x00b\x00",
		"big-endian, without mark": "\x00a\x00n\x00n\x00:\x00 \x00\xfc\x00\n\x00\n\x00#\x00 \xd8\x3d\xde\x00\x00\n\x00b\x00o\x00b",
	} {
		if got := string(textfile.Decode([]byte(file))); got != want {
			t.Errorf("%s: %q, want %q", name, got, want)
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
		if got := string(textfile.Decode([]byte(file))); got != want {
			t.Errorf("%q: %q, want %q", file, got, want)
		}
	}
}
