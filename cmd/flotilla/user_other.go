//go:build !unix

package main

// switchToDirOwner does nothing on systems without Unix user IDs.
func switchToDirOwner(string) error { return nil }

// switchToUser does nothing on systems without Unix user IDs.
func switchToUser(string, []string) (bool, error) { return false, nil }
