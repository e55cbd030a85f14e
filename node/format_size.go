package node

import (
	"fmt"
	"strings"
)

// FormatSize formats n bytes with a binary unit, such as "1.5 MiB". A negative n means unknown and
// gives "-".
func FormatSize(n int64) string {
	switch {
	case n < 0:
		return "-"
	case n < 1<<10:
		return fmt.Sprintf("%d B", n)
	}
	value, unit := float64(n)/(1<<10), 0
	for ; value >= 1<<10; unit++ {
		value /= 1 << 10
	}
	return fmt.Sprintf("%.1f %ciB", value, "KMGTPE"[unit])
}

// ParseSize parses a number of bytes with an optional binary unit, such as "256KiB".
func ParseSize(text string) (int64, error) {
	size, err := parseSizeOrPercent(text)
	if err != nil || strings.Contains(text, "%") {
		return 0, fmt.Errorf("%q: must be a size such as 256KiB or 2GiB", text)
	}
	return size.bytes, nil
}
