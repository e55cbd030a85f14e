package node

import (
	"fmt"
	"strings"
)

// ParseSize parses a number of bytes with an optional binary unit, such as "256KiB".
func ParseSize(text string) (int64, error) {
	size, err := parseSizeOrPercent(text)
	if err != nil || strings.Contains(text, "%") {
		return 0, fmt.Errorf("%q: must be a size such as 256KiB or 2GiB", text)
	}
	return size.bytes, nil
}
