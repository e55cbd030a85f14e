// Package backup writes a mesh to an archive, and restores an archive into a new mesh.
//
// A backup is a tar archive (POSIX.1-2001). The blobs come first, if the backup includes them, each
// under its algorithm and hash as in an OCI image layout. The metadata comes last. So a restore can
// store the blobs before it names them, and a truncated archive is recognized by its missing metadata.
//
//	backup.go   the Archiver, and writing an archive
//	restore.go  reading an archive
//	last.go     the time of the last backup, for the metrics
package backup
