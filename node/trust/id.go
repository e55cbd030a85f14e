package trust

import (
	"crypto/rand"
	"fmt"
)

// NewID returns a random UUID (RFC 9562, version 4), for use as a node or mesh ID.
func NewID() string {
	var b [16]byte
	rand.Read(b[:])
	b[6], b[8] = b[6]&0x0f|0x40, b[8]&0x3f|0x80
	return fmt.Sprintf("%x-%x-%x-%x-%x", b[:4], b[4:6], b[6:8], b[8:10], b[10:])
}

// ValidID reports whether s is a lower-case UUID, as NewID returns.
func ValidID(s string) bool {
	if len(s) != 36 {
		return false
	}
	for i, c := range []byte(s) {
		switch {
		case i == 8 || i == 13 || i == 18 || i == 23:
			if c != '-' {
				return false
			}
		case !(('0' <= c && c <= '9') || ('a' <= c && c <= 'f')):
			return false
		}
	}
	return true
}
