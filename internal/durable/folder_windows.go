package durable

// SyncFolder does nothing: Windows cannot sync a directory, and NTFS journals directory entries
// itself.
func SyncFolder(string) error { return nil }
