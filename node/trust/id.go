package trust

import "uuid"

// NewID returns a random UUID (RFC 9562, version 4), for use as a node or mesh ID.
func NewID() string { return uuid.NewV4().String() }

// ValidID reports whether s is a lower-case UUID, as NewID returns.
func ValidID(s string) bool {
	// Parse also takes other spellings, such as upper case and braces.
	id, err := uuid.Parse(s)
	return err == nil && id.String() == s
}
