package node

import (
	"fmt"
	"strings"

	"github.com/flotilla-registry/flotilla/api/admin"
)

// FormatSize formats n bytes with a binary unit, such as "1.5 MiB". A negative n means unknown and
// gives "-".
func FormatSize(n int64) string { return admin.FormatSize(n) }

// ParseSize parses a number of bytes with an optional binary unit, such as "256KiB".
func ParseSize(text string) (int64, error) {
	size, err := parseSizeOrPercent(text)
	if err != nil || strings.Contains(text, "%") {
		return 0, fmt.Errorf("%q: must be a size such as 256KiB or 2GiB", text)
	}
	return size.bytes, nil
}
