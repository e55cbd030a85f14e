//go:build !linux

package disk

import "os"

// startWriteback does nothing: only Linux has sync_file_range.
func startWriteback(*os.File, int64, int64) {}

// adviseNoReuse and dropPageCache do nothing: fadvise is not portable beyond Linux.
func adviseNoReuse(*os.File) {}
func dropPageCache(*os.File) {}
