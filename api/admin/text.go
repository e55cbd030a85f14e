package admin

import "strings"

// Truncate shortens text to n bytes without splitting a character, and marks the cut with an ellipsis.
// It bounds the texts in a response that come from an image or from another server.
func Truncate(text string, n int) string {
	if len(text) <= n {
		return text
	}
	return strings.ToValidUTF8(text[:n], "") + "…"
}
