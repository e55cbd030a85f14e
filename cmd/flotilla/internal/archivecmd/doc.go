// Package archivecmd has the commands that write and read archives: backup, restore, bucket and bundle.
//
//	temporary_file.go      a copy of a pipe, for archives that are read in any order
//	store.go               opens a directory of incremental backups, on a disk or in a bucket
//	backup.go              backup: to a file, standard output or a directory
//	restore.go             restore of a whole backup
//	restore_repository.go  restore --repo
//	restore_takeover.go    restore --take-over
//	bucket.go              bucket, with its subcommand status
//	bucket_save.go         bucket save
//	bucket_watch.go        bucket save --watch
//	backup_output.go       what a backup holds and lacks, for both commands
//	backup_progress.go     their progress bar
//	bundle.go              bundle, with its subcommands key, trust and inventory
//	bundle_export.go       bundle export
//	bundle_import.go       bundle import of a signed bundle
//	bundle_report.go    records an inventory as a site's report
//	bundle_unsigned.go     bundle import --unsigned
//	bundle_inspect.go      bundle inspect
//	bundle_archive.go      opens the folder, file or pipe that they read; their progress bar
package archivecmd
