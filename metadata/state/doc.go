// Package state is the replicated state machine of the metadata: the database of
// which every node has a replica, and the rules by which Raft log entries change it.
//
//	state.go                State: opening, applied position, waiters
//	apply.go                applies batches of entries and deduplicates retries
//	notify_blobs.go         reports the blobs and links that a batch has changed
//	rules.go                rules for blob links and members
//	rules_link_kind.go      provisional and permanent links
//	rules_manifest.go       rules for manifests, their references and tags
//	rules_promote.go        copies an image to another repository
//	rules_tags.go           sets several tags at once
//	rules_tag_stack.go      the earlier images of each tag
//	rules_tag_pages.go      the pages that hold the older of them
//	rules_tag_forgotten.go  what remains of a deleted tag that can no longer be put back
//	rules_deletion.go       deletes many tags and manifests at once
//	rules_undelete.go       keeps deleted manifests, tags and blobs, brings them back, and forgets them
//	rules_pulls.go          the last pull of each manifest
//	rules_members.go        rules for blob ownership, voting and recovery
//	rules_policy.go         the number of copies, the survival goal, the main zone and the retention
//	survive_default.go      the setting that marks the survival goal as not stated
//	rules_expire.go         expiry of links, retention of untagged manifests
//	rules_deadline.go       rejects commands that arrive too long after their upload
//	rules_index.go          indexes added by feature level 2
//	rules_history.go        writes the history and tag stamps
//	rules_audit.go          appends to the audit trail, and chooses the entries that make room
//	rules_cursor.go         cursors of the readers of the history
//	rules_lost.go           marks blobs that no member holds
//	rules_bucket.go         blobs that are saved in the bucket
//	rules_settings.go       settings, with limits and revisions
//	rules_sites.go          records about the sites that follow this mesh
//	rules_amend.go          adds references to manifests stored below level 5
//	verdict.go              result codes of commands, and their errors
//	levels.go               feature levels, and the level that each command needs
//
//	types.go                exported data types
//	epoch.go                Epoch, which changes with each disaster recovery
//	query.go                lookups by tag and digest, and paginated lists
//	query_repositories.go   lists the repositories, or those that patterns may match
//	query_history.go        history, tag details and repository summaries
//	query_tag_stack.go      the moves of tags
//	query_audit.go          the entries and the size of the audit trail
//	query_cursor.go         the history oldest first, and the cursors of its readers
//	query_newest_tags.go    tags sorted by the time they were set
//	query_parents.go        manifests that reference a digest
//	query_outline.go        a manifest with its tags, parents and children; digest prefixes
//	query_removed.go        members that were removed
//	query_link_kind.go      the kinds of links
//	query_wanted.go         blobs that some member must hold
//	query_bucket.go         which are saved in the bucket
//	query_images.go         images that contain a blob, and blobs of an image
//	query_space.go          bytes and untagged images of a repository
//	query_delta_bases.go    layers that are probably earlier versions of another
//	query_delta_bases_other.go  other layers that may resemble it
//	query_delta_bases_referrers.go  the same for the layers of SBOMs and other referrers
//	query_expiry.go         candidates for expiry
//	query_deletion.go       what a deletion needs to know: relations, sizes and untagged manifests
//	query_deleted.go        deleted manifests, tags and blobs
//	query_use.go            last pulls, and the manifests that only their use can keep
//	query_sites.go          site records, and a consistent view of tags for site lists
//	query_amend.go          manifests that rules_amend.go must update
//	tag_versions.go         guesses the tags of earlier versions
//	read_cache.go           in-memory cache of manifests by tag, and of links
//	tag_rankings.go         in-memory index of the newest tags of large repositories
//	space_tracker.go        keeps cached spaces, meters and rankings equal to the database
//	space_meter.go          running sums of the bytes of repositories, for quotas
//	space_meter_file.go     carries these sums across a restart
//
//	keys.go                 key layout, and how a backup restore treats each kind of key
//	record.go               encoding of values
//	db_read.go              point reads and prefix scans
//	db_digests.go           scans the index by digest
//	db_walk.go              scans across all repositories
//	db_overlay.go           opens a database on a disk that takes no writes
//	db_wal.go               keeps the disk errors of the WAL from aborting the process
//	db_tables.go            reports an unreadable table as damage
//	db_chain.go             proves that the WAL continues the tables without a gap
//	db_examine.go           verifies a closed database or a snapshot
//	db_files.go             database directories, and pebble's logging
//
//	snapshot_stream.go      stream format of snapshots and backups
//	snapshot_restore.go     replaces the state with a stream
//	snapshot_checkpoint.go  point-in-time copies that are read while the node runs
//	snapshot_seed.go        a stream of the mesh and its settings, without repositories
//	backup_rewrite.go       converts a backup into a snapshot for the target mesh
//	backup_bucket.go        what that does with the bucket
//	backup_read.go          reads the blobs, repositories or cluster record of a backup
//	backup_omit.go          leaves a setting out of a backup, and finds one in it
//	backup_unlinked.go      the blobs of a backup that manifests reference without a link
//	hash.go                 the checksum of the state after a chosen command
//	dryrun.go               previews the effect of further entries
//	resync_errors.go        errors that require fetching the metadata from the leader
//
// Only this package knows pebble, the layout of keys and records, and the effect of
// an entry. It uses no network, clock or Raft library: the result of an entry depends
// only on the log, so all replicas hold the same bytes.
//
// # Adding an operation
//
// The documentation of package metadata has the full list. In this package:
//
//  1. levels.go: add a constant for the new level, raise FeatureLevel to it, and add
//     a case to Needs.
//  2. keys.go and record.go, if the operation stores something new: extend the layout
//     table, the constants and keyKinds.
//  3. rules_*.go: add a rule that validates, reads, decides, and writes last. Until
//     tx.level reaches the new level, it must write only records that earlier levels
//     know.
//  4. apply.go: add a case to dispatch.
//  5. verdict.go: append any new reason for rejection at the end, because receipts
//     store the numbers.
//  6. query.go: add the reads.
//  7. Tests: add a row to the table of rules, the operation to model_test.go, and for
//     a new kind of key a record to backup_rewrite_test.go.
//  8. levels_stories_test.go: use each new field and rule in a story, and run
//     testdata/levels/record.sh, which records what the released builds make of it.
//
// # Durability
//
// The Raft log is synced before an entry is acknowledged, but the state is not. Each
// write also records the applied position, and after a crash the log supplies the
// missing entries. The state is synced before Raft drops old entries.
//
// Restore builds a new database beside the old one and switches by replacing one
// small file, so a crash leaves one of the two intact.
//
// # Log time
//
// Ages are measured in log time: the latest timestamp that a leader has put into a
// command. It never goes back, and is the same on all replicas.
//
// # References and blobs
//
// A tag stays until it is deleted. A manifest may expire once no tag or index
// references it, and a blob link once no manifest of its repository references it. A
// manifest retains everything that it references, including non-distributable layers
// if they were pushed. Members below level 5 did not record these optional blobs; the
// leader adds them after the upgrade (rules_amend.go).
//
// Some member must hold a blob while a repository links it, or while it is the body
// of a manifest too large for a log entry, or while a deletion that needs it can be
// undone. A blob may be deleted only when no link or manifest in any repository
// references it. A blob that no member holds is marked as
// lost (rules_lost.go): clients are told that it is unknown, and the next push
// restores it.
//
// A blob is stored before it is linked, and until then only its age protects it from
// garbage collection. So the command that links it has a deadline in log time (the
// field NamedBy): half of that age after the upload began. A late command is
// rejected, and the node that handles the push stores the blob again. A mount needs
// no deadline, because its blob is already linked.
//
// # Feature levels
//
// Each member announces the feature level that it supports. An operation is proposed
// only when all members have its level. The records that a level adds are written
// starting with the entry that upgrades the last member (rules_index.go). The level
// of a mesh never falls, because a node below it cannot join.
//
//	2  healing and expiry, with their indexes
//	3  settings and immutable tags
//	4  deadlines
//	5  optional blobs, and members that never vote
//	6  the history, and changes to the number of copies
//	7  the survival goal, zones and failure domains; the kinds of links; site records; cursors
//	8  last pulls; deletions that can be undone; tags that keep their age; the audit trail
//	9  the earlier images of a tag
//	10 signers that are identities
//	11 the marks of blobs that are saved in a bucket
//	12 the faults of saved objects; marks for blobs that only a manifest references
package state
