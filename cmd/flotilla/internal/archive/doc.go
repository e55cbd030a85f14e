// Package archive is the client's side of backups. It checks archives, keeps incremental backups
// in a directory, and restores some repositories from either. Package node/internal/backup describes
// the format of an archive.
//
//	archive.go           reads and checks an archive
//	images.go            names the images that a backup cannot restore
//	file.go              random access to an archive in a file
//	directory.go         the layout of a backup directory, and adding a snapshot to it
//	directory_prune.go   deleting old snapshots and unused blobs; finding damage
//	snapshot.go          reads a snapshot of a directory, and turns it into an archive
//	repository.go        plans the restore of repositories
//	repository_select.go which repositories and tags that takes, and which snapshot has them
//	repository_apply.go  carries out that plan
package archive
