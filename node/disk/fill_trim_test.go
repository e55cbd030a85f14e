package disk

import (
	"os"
	"path/filepath"
	"testing"
)

func TestTrimTrailingZeros(t *testing.T) {
	for name, row := range map[string]struct {
		data       string
		size, want int64 // of the file, which has zeros after the data
	}{
		"empty":                     {"", 0, 0},
		"zeros before the end":      {"a\x00\x00\x00\x00b", 6, 6},
		"too few zeros":             {"a", minLostTail, minLostTail},
		"enough zeros":              {"a", 1 + minLostTail, 1},
		"one buffer of zeros":       {"a", 1 + smallBufferSize, 1},
		"only zeros":                {"", 3 * smallBufferSize / 2, 0},
		"more zeros than the limit": {"a", 10 + maxLostTail, 10},
	} {
		path := filepath.Join(t.TempDir(), "part")
		must(t, os.WriteFile(path, []byte(row.data), 0o600))
		must(t, os.Truncate(path, row.size))
		must(t, trimTrailingZeros(path, row.size))
		info, err := os.Stat(path)
		must(t, err)
		if info.Size() != row.want {
			t.Errorf("%s: %d bytes are left, want %d", name, info.Size(), row.want)
		}
	}
}
