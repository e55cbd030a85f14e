//go:build !unix

package cli

// isTypedAtPrompt returns false, because this system cannot tell a typed command from that of a script.
func isTypedAtPrompt() bool { return false }
