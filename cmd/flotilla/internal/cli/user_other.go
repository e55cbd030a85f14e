//go:build !unix

package cli

import "os"

// SwitchToDirOwner does nothing on systems without Unix user IDs.
func SwitchToDirOwner(string) error { return nil }

// SwitchToUser does nothing on systems without Unix user IDs.
func SwitchToUser(string, []string) (bool, error) { return false, nil }

// IsOwnedByOther is false on systems without Unix user IDs.
func IsOwnedByOther(os.FileInfo) bool { return false }
