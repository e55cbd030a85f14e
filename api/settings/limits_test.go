package settings

import (
	"bytes"
	"errors"
	"strings"
	"testing"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

func TestSourceSizeIsLimited(t *testing.T) {
	text := bytes.Repeat([]byte("x"), MaxSourceSize+1)
	commas := bytes.Repeat([]byte(","), maxSeparators+1)
	for _, tc := range []struct {
		name string
		text []byte
		want string
	}{
		{"most bytes", text[1:], ""},
		{"too many bytes", text, "larger than 16 MiB; leave out"},
		{"most values", commas[1:], ""},
		{"too many values", commas, "more than 1000000 lines and values; leave out"},
		{"too many values in a section", append([]byte("pins: "), commas...), "values, and its largest section is pins; leave out"},
	} {
		if tc.want == "" {
			if err := checkSourceSize(tc.text); err != nil {
				t.Errorf("%s: the check returns %v, want no error", tc.name, err)
			}
			continue
		}
		if _, err := Parse(tc.text); !errors.Is(err, oci.ErrUnsupported) || !strings.Contains(err.Error(), tc.want) {
			t.Errorf("%s: Parse returns %v, want a refusal with %q", tc.name, err, tc.want)
		}
	}
}

func TestEachStartOfAValueIsCounted(t *testing.T) {
	for text, want := range map[string]int{"a-b?c": 0, "a\nb\n": 2, "[[a,b]]": 3, "{a: {}}": 2, "- - a": 2, "? ? a": 2} {
		if got := countSeparators([]byte(text)); got != want {
			t.Errorf("%q has %d separators, want %d", text, got, want)
		}
	}
}
