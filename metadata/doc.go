// Package metadata replicates repositories, tags, manifests, blob links, members and
// settings to all nodes with Raft.
//
//	catalog.go             Catalog, the entry point for other packages, and its configuration
//	types.go               aliases for the data types of package state
//	open.go                startup, bootstrap and shutdown
//	open_stores.go         opens the log, state and snapshots
//	open_repair.go         repairs them first, with internal/repair, and reports what was done
//	ready.go               when a starting node may serve reads
//	readonly.go            serves reads without Raft when the disk is read-only or full
//	quorum.go              names a lost quorum in errors
//	stall.go               suspends the part in Raft while the disk does not complete a write
//	tasks.go               refusal of calls after Close, and batching of calls
//
//	reads.go               reads, and the consistency that each needs
//	reads_blobs.go         whether blobs are wanted or lost; resumable walks over all images
//	loader.go              the manifests and links of a repository, for oci.Walk and oci.Check
//	reads_parents.go       manifests that reference a digest
//	reads_outline.go       a manifest with its tags, parents and children; digest prefixes
//	reads_delta_bases.go   layers that are probably earlier versions of another
//	space.go               bytes and untagged images of repositories
//	readindex.go           linearizable reads: one leader round for all waiting reads
//	readindex_stream.go    the open connections that carry these rounds
//	readindex_diverged.go  refuses a round to a member whose log has diverged
//	history.go             the history, tag details, and the account of a write
//	history_cursor.go      follows the history forwards, from a replicated cursor
//	audit.go               the audit trail: describes each change of settings to an Auditor, and reads the entries
//	writes.go              writes of manifests, tags, links and members
//	writes_tags.go         sets several tags in one transaction
//	writes_deletion.go     deletes many tags and manifests in one transaction
//	undelete.go            undoes deletions, and forgets the old ones
//	pulls.go               records when manifests were last pulled
//	writes_job.go          several changes of settings in a row, whose waits for the members overlap
//	writes_policy.go       writes of the number of copies, the survival goal and the main zone
//	writes_promote.go      copies an image to another repository in one transaction
//	writes_cluster.go      several settings of the mesh, changed in one transaction with other settings
//	writes_default_goal.go the survival goal of a mesh whose operator has stated none
//	writes_zones.go        waits until a change is stored in a second zone
//	link_kinds.go          reads and writes of provisional links
//	settings.go            reads and writes of settings
//	sites.go               reads and writes of site records, and the view for site lists
//	propose.go             sends a command to the leader, with safe retries
//	automatic.go           marks the commands that no client has asked for
//	levels.go              which commands the feature levels of the members allow
//	futures.go             waits for Raft's futures, also across a shutdown
//	peer.go                HTTP requests between nodes
//
//	expire.go              expiry of unused links and untagged manifests
//	expire_untagged.go     the retention of each repository, and the tags that go with an image
//	expire_backfill.go     adds the references that levels below 5 omitted, before expiry
//	clocks.go              log time, and checks of the leader's clock
//	clocks_range.go        the present time according to most members
//	compare.go             compares the members' states, with internal/compare
//	backup.go              backup and restore
//	bucket.go              the marks of blobs that are saved in the bucket
//	backup_local.go        backup without a leader
//	backup_stopped.go      backup of the metadata of a stopped node
//	recover.go             recovery after the permanent loss of a quorum
//	recover_preview.go     the dry run of a recovery
//	changes.go             the changes in a log that another copy of the mesh lacks
//	changes_commands.go    what each command does to images and settings
//	changes_compacted.go   the revocations that only the audit trail and the history still have
//	changes_rejected.go    leaves out the changes of images that the state contradicts
//	resync.go              replaces corrupt or diverged metadata with the leader's
//	resync_wait.go         keeps and serves the old metadata until its replacement is certain
//	resync_votes.go        limits the vote of a node that has lost entries
//	resync_sole_voter.go   the only voter resyncs from the non-voters, with internal/reclaim
//	diverged.go            judges a leader that lacks confirmed changes
//	loss.go                the record of possible losses, on all members
//	seed.go                a second copy of a lone site's identity and settings
//
//	voters.go              reconciles the Raft configuration with the members
//	voters_plan.go         chooses the voters and their zones
//	voters_reach.go        moves leadership to the voter that the most members reach, and away from a slow one
//	election_timeout.go    lengthens elections on slow disks, and says who campaigns first
//	members_ownership.go   draining, and marking members as out after a long outage
//	voters_resign.go       a stopping node offers its vote to another member
//	members_remove.go      removal of a member
//
//	raft_commit_mark.go    replays committed entries after a crash, without a leader
//	raft_upkeep.go         limits the size of the log, and syncs the state
//	raft_server.go         what Raft's transport asks of the catalog
//	raft_inbound.go        checks inbound RPCs for diverged logs
//
// Only this package knows Raft: elections, voters and linearizable reads; in internal/raftstore the
// log and snapshots; and in internal/raftnet the transport. Package state decides the effect of an
// entry, and package wire defines the commands.
//
// # Adding a Raft operation with a feature level
//
//  1. wire/command.proto: add a message and its field in Command, then run go generate.
//  2. state/levels.go: add the level, and the operation to Needs.
//  3. state/keys.go and state/record.go: add any new keys and records.
//  4. state/rules_*.go: add the rule, its case in state/apply.go, and any new reasons for
//     rejection in state/verdict.go.
//  5. state/query.go: add the reads.
//  6. writes.go and reads.go: add the methods of Catalog. Their callers may check Catalog.Level
//     until MinLevel reaches the new level.
//  7. Tests: add those that the documentation of package state lists, and a row in
//     TestMixedLevels for a mesh in which not all members support the operation.
//
// # Reads and writes
//
// The node that receives a write sends it to the leader, and responds once it has applied
// the entry itself. The content of a digest never changes, so a hit by digest is served
// immediately. Reads by tag, lists and misses first catch up with the leader.
//
// # Members
//
// Members join and leave through log entries, and the leader updates the Raft
// configuration to match. A leaving member is first demoted, then removed by an entry, and
// then removed from the configuration. Its ID is never reused; its name may be, with a new
// ID.
//
// # Disaster recovery
//
// A backup is a stream of the whole state. Restoring it replaces the repositories and
// settings of the target mesh. That mesh keeps its identity and members, and also its
// settings if the backup has none. During a restore the leader is the only voter, so no
// node without the restored data can be elected.
//
// After the permanent loss of a quorum, an operator recovers one node's metadata while all
// nodes are stopped. This starts a new epoch, and nodes of different epochs do not
// communicate:
//
//   - The recovered node presents the new epoch to its peers. Its process must arrange
//     that before reopening the metadata: Open rejects an epoch other than Config.Epoch,
//     and an interrupted recovery.
//   - A member that stays discards its metadata (SetAside), keeps its UUID, key and blobs,
//     and rejoins.
//   - Every other member is removed, and can return only as a new node.
//
// # Clocks
//
// Ages are measured in log time, which comes from the leaders' clocks. A clock that is far
// ahead of log time is used only while most voters agree with it. The leader runs expiry
// only under the same condition. A leap of more than a year is followed only after an hour.
//
// # Settings
//
// A setting is a small value under a key, which this package does not interpret. Package
// api/auth stores accounts and the access policy this way. A change lists the revisions
// that it expects, and is applied atomically. Like a deletion, it returns once every live
// member has applied it. Data derived from settings can be cached until SettingsVersion
// increases.
//
// If a rule depends on settings, the command carries the relevant facts as plain data. For
// example, the node that proposes a manifest lists its immutable tags, and the state
// checks whether one would move when it applies the entry.
package metadata

//go:generate sh -c "protoc -I wire --plugin=protoc-gen-go=$(go tool -n protoc-gen-go) --go_out=wire --go_opt=paths=source_relative command.proto"
