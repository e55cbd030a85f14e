// Package archive is the client's side of backups. It checks archives, keeps incremental backups
// in a directory on a disk or in a bucket, and restores some repositories from either. Package
// node/internal/backup describes the format of an archive.
//
//	archive.go           reads and checks an archive
//	images.go            names the images that a backup cannot restore
//	file.go              random access to an archive in a file
//	store.go             Store, the interface to the files of a backup directory
//	store_disk.go        the Store on a file system
//	store_archived.go    which objects are in an archive storage class
//	terms.go             the words in which messages differ for backups, saves and nodes
//	transfers.go         how many transfers a store runs at once, and their memory
//	steady.go            keeps a request to a node alive while its source pauses
//	bucket.go            the Store in an S3 bucket: listing, reading and deleting
//	bucket_retry.go      which requests to a bucket are repeated, and for how long
//	bucket_errors.go     a bucket's errors, and their remedies
//	bucket_config.go     a bucket's URL and server
//	bucket_keys.go       its credentials, and the services that issue a role's key
//	bucket_check.go      mistakes in its variables, for config validate
//	bucket_encryption.go asks its server to encrypt objects
//	bucket_warnings.go   warns of lifecycle rules, versioning and ignored encryption
//	bucket_lifecycle.go  finds the lifecycle rules that cover its blobs
//	bucket_rules.go      judges one such rule, in Amazon's or Google's form
//	bucket_upload.go     writing to a bucket, in parts
//	bucket_lease.go      a bucket's lock
//	bucket_reader.go     the client with which a node reads its mesh's bucket
//	layout.go            the names in a backup directory, and listing them
//	directory.go         locks a backup directory for one mesh
//	directory_add.go     adds a snapshot to it
//	directory_prune.go   deleting old snapshots and unused blobs; finding damage
//	save.go              a save into the directory that is a mesh's bucket
//	save_verify.go       reads its objects back
//	save_prune.go        prunes it, also when it is full
//	save_lifecycle.go    reports its lifecycle rules, and rewrites objects that keep a removed rule's expiry
//	takeover.go          gives such a directory to a new mesh
//	snapshot.go          reads a snapshot of a directory, and turns it into an archive
//	repository.go        plans the restore of repositories
//	repository_select.go which repositories and tags that takes, and which snapshot has them
//	repository_apply.go  carries out that plan
package archive
