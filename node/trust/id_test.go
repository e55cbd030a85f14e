package trust

import (
	"strings"
	"testing"
)

func TestValidIDChecksEveryCharacter(t *testing.T) {
	const valid = "01234567-89ab-4def-8123-456789abcdef"
	for _, id := range []string{"", valid[:35], valid + "0"} {
		if ValidID(id) {
			t.Errorf("%q is valid, want its length refused", id)
		}
	}

	for i := range len(valid) {
		allowed := "0123456789abcdef"
		if valid[i] == '-' {
			allowed = "-"
		}
		for c := range rune(128) {
			id := valid[:i] + string(c) + valid[i+1:]
			if got, want := ValidID(id), strings.ContainsRune(allowed, c); got != want {
				t.Errorf("%q is valid: %t, want %t", id, got, want)
			}
		}
	}
}
