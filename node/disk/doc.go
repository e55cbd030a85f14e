// Package disk is the content-addressed blob store of one node. A blob is verified
// before it gets its name, and is durable before a write is acknowledged.
//
//	store.go             Store: open, close, and whole-blob reads and writes
//	write.go             the copy loop of all writes, and disk failure
//	write_buffer.go      gathers reads into large writes
//	write_checkpoint.go  syncs a download while it runs
//	commit.go            durably renames a verified file to its digest
//	dirsync.go           group commit for directory syncs
//	shards.go            creates the shard directories in advance, and removes empty ones
//
//	space.go             free space and inodes: which writes fit
//	capacity.go          counts the bytes that Config.Capacity limits
//	give_way.go          the order in which files give way on a full disk
//	evict.go             decides when cached blobs are evicted, and how many
//	readonly.go          serves from a read-only file system
//	permission.go        finds a file system that forbids what a commit needs
//
//	upload.go            chunked upload sessions
//	upload_state.go      persistence and expiry of upload sessions
//	upload_repeat.go     accepts a chunk again whose request broke
//	upload_idle.go       idle and empty sessions give way
//	upload_move.go       hands a session over to another node
//	staged.go            blobs whose bytes arrive before their digest
//	upload_lazy.go       sessions of the previous process that are read on demand
//	fill.go              downloads from a Sender, one per blob
//	fill_reader.go       readers of a download that is still running
//	fill_resume.go       resumes interrupted downloads
//	fill_wanted.go       which of them a site's list wants, or has withdrawn
//	fill_sparse.go       writes ranges anywhere in the file of a download
//	fill_range_table.go  records which ranges a partial download has
//	fill_side_file.go    the journal of a download, an append-only file beside it
//	fill_room.go         scratch files and journals give way to downloads
//	fill_trim.go         drops the end of a partial download that a power cut has lost
//	scratch.go           unlinked temporary files
//	derived.go           cached files that can be computed again, such as deltas
//	derived_cache.go     their index and limits, and how they give way
//
//	walk.go              lists the stored blobs
//	fingerprints.go      finds blobs by their beginning
//	shard_sizes.go       the size of all blobs, cached by directory
//	blob_reader.go       reads a stored blob, and reports read errors
//	remove.go            time of last use, and removal of unused blobs
//	read_marks.go        records the time of a read in the background
//	clock.go             keeps times of use in order while the system clock is behind
//	scrub.go             verifies stored blobs to find corruption
//	scrub_reads.go       verifies blobs that are read repeatedly
//	quarantine.go        takes damaged files out of service
//	damage.go            files that cannot be opened, and when a disk counts as failing
//	relocate.go          stores a blob whose own file cannot be replaced
//
//	watchdog.go          detects a hung disk
//	size.go              size of a file system
//	stats.go             counters and gauges
//	os_unix.go, os_windows.go, os_linux.go, os_notlinux.go
//	                 system calls that differ between operating systems
//
// No other package touches the files of blobs and uploads. This package does no
// network I/O: to download a blob, the caller passes a Sender. Such a download is
// called a fill, as in a cache.
//
// All files are in one directory, on one file system:
//
//	blobs/<algorithm>/<first two hex>/<hex>  complete, verified and immutable
//	uploads/<id>                             data of an open upload
//	uploads/<id>.json                        state of an open, finished or moved upload
//	fills/part-<algorithm>-<hex>-<size>-*    resumable partial download
//	fills/part-<algorithm>-<hex>-journal     journal of a download: the received part of a delta
//	fills/derived/<key>-*                    derived file, followed by its checksum
//	fills/                                   other temporary files, removed by Open
//	quarantine/<algorithm>-<hex>             damaged files, no longer served
//	relocated/<algorithm>-<hex>              blobs whose names under blobs/ are unusable
//	scrub.cursor                             position of an interrupted Scrub
//
// A blob is written in one of four ways: in one call (Put), as a chunked upload
// (Start, Append, Finish), ahead of its digest (Stage), or as a download that readers stream
// while it grows (Fill). All hash while they write, and end in the same commit: sync the
// file, rename it, sync the directory (commit.go). So a file under blobs/ is always
// complete and verified; after a power cut it may be missing, but never wrong.
// Entries there that are not named after a digest are neither served nor modified.
//
// # Removal
//
// Remove deletes a blob that has not been used since a cutoff. Commits, Touch, Fill
// and a retried Finish update the time of last use; reads update it once an hour.
// The check and the deletion are atomic under the blob's lock, so Remove cannot
// delete a blob that was just confirmed to a caller. A power cut may bring a
// removed blob back, intact.
//
// Scrub and Check move a damaged blob to quarantine, and sync the directory so that
// it cannot come back. The blob is then absent, and Config.Bad is called so that a
// good copy is fetched. Open readers continue, because clients and peers verify
// what they receive. Unreadable files are counted separately, and stay in place
// while no other file can be read either: a failing disk should be replaced, not
// emptied. A read error in a reader triggers the same check at once.
//
// A blob counts as stored only when its name is durable. Walk, Has and Touch wait
// for a running commit, and sync each directory once for names from before Open.
// Open and CanRead, which serve pulls, wait for neither.
//
// # Disk failure
//
// A failed fsync is never retried: the kernel may have dropped the pages that it
// failed to write, so a second call would succeed without them
// (https://wiki.postgresql.org/wiki/Fsync_Errors). The Store then refuses all writes
// and calls Config.Fatal, which should end the process. The same happens if the
// blob directory disappears, or if the disk hangs: a sync or rename takes ten
// seconds, and a small probe sync takes ten more. A failed read is not fatal.
//
// # Space
//
// A full or read-only disk is not a failure. Writes are refused until there is space
// again, and everything else keeps working. A write is refused if it would reach the
// reserve of bytes or inodes, or exceed the capacity.
//
// The Store does not know which blobs are cached copies. It tells an Evictor how
// much to free: before it refuses a write, when other programs take the space, and
// to keep the floor and some headroom free.
//
// The space of derived files is reported as free, because they give way to every
// durable blob. give_way.go has the whole order.
package disk
