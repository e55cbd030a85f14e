package textfile_test

import (
	"errors"
	"strings"
	"testing"

	"github.com/flotilla-registry/flotilla/internal/textfile"
)

func TestMisalignedLineIsNamed(t *testing.T) {
	parserError := errors.New("yaml: line 1: did not find expected '-' indicator")
	for text, want := range map[string]string{
		"upstreams:\n  - host: docker.io\n   username: x\n":            "line 3: the indentation",
		"a:\n  - b: 1\n    c: 2\n\n # note\n  - - d\n    - e\n f: 3\n": "line 8: the indentation",
		"a:\n  - b\n  c: 1\n": "line 1: did not find",
	} {
		if got := textfile.ExplainYAML(text, parserError).Error(); !strings.HasPrefix(got, want) {
			t.Errorf("%q: %s, want %s", text, got, want)
		}
	}
}
