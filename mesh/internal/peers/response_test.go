package peers

import (
	"strings"
	"testing"
)

func FuzzParseRange(f *testing.F) {
	for _, s := range []string{"", "bytes=0-", "bytes=17-", "bytes=-1", "bytes=1-2", "bytes=2-1", "bytes=3-9223372036854775807", "bytes=99999999999999999999-", "x"} {
		f.Add(s)
	}
	f.Fuzz(func(t *testing.T, s string) {
		off, end, err := ParseRange(s)
		if err == nil && (off < 0 || end < 0 || (end > 0 && end <= off) || (off > 0 && !strings.HasPrefix(s, "bytes="))) {
			t.Fatalf("%q is from %d to %d", s, off, end)
		}
	})
}
