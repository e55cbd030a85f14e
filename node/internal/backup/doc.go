// Package backup writes a mesh to an archive, and restores an archive into a new mesh.
//
// A backup is a tar archive (POSIX.1-2001). The blobs come first, if the backup includes them, each
// under its algorithm and hash as in an OCI image layout. The metadata comes last. So a restore can
// store the blobs before it names them, and a truncated archive is recognized by its missing metadata.
// Package admin names the entries.
//
// The metadata lacks the keys of tokens. They would open the running mesh, and a restore has no use for them,
// because a token is valid only in the mesh that issued it.
//
// A best-effort backup needs no leader, and continues after a blob that cannot be read. It has a
// report of both before the metadata. If blobs are missing, the metadata has another name, which
// only a best-effort restore accepts.
//
//	backup.go            the Archiver, and writing an archive
//	backup_blobs.go      which blobs an archive gets, and those that cannot be read
//	backup_mirrored.go   the last copies of mirrored images, which no repository links
//	restore.go           reading an archive
//	restore_blobs.go     refuses an archive without blobs if the mesh lacks them too
//	restore_settings.go  the settings that a restored mesh adopts, and those in which it differs
//	last.go              the time of the last backup, for the metrics
//
// # Speed and memory
//
// A node stores up to 256 blobs of a restore at once, in 32 MiB of memory. For a backup it reads up to 128 ahead, in 16
// MiB. Blobs over 2 MiB are streamed. On a slow link fewer are under way: about as many as it carries in five seconds.
//
// make backup-s3 BACKUP_CASES=speed measures the speed, and BACKUP_CASES=memory the memory.
package backup
