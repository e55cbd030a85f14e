package textfile_test

import (
	"testing"
	"unicode"

	"github.com/flotilla-registry/flotilla/internal/textfile"
)

// TestPrintableIsTheSameInEveryGo: the counts change if a version of Unicode adds a character that would be refused.
func TestPrintableIsTheSameInEveryGo(t *testing.T) {
	var printable, graphic int
	for r := range unicode.MaxRune + 1 {
		if (unicode.IsPrint(r) && !textfile.IsPrint(r)) || (unicode.IsGraphic(r) && !textfile.IsGraphic(r)) {
			t.Fatalf("%U is refused, although an earlier version may have stored it", r)
		}
		if textfile.IsPrint(r) {
			printable++
		}
		if textfile.IsGraphic(r) {
			graphic++
		}
	}
	if printable != 974277 || graphic != 974293 {
		t.Errorf("%d characters are printable, and %d graphic", printable, graphic)
	}
	for r, want := range map[rune]bool{'\U0001FAE9': true, '\x1b': false, '\u009b': false, '\u202e': false, '\u2028': false, '\u00a0': false} {
		if got := textfile.IsPrint(r); got != want { // the first is of Unicode 16, which Go 1.26 does not know
			t.Errorf("IsPrint(%U) = %v", r, got)
		}
	}
}
