// Package metadata keeps what all nodes agree on: repositories, tags, manifests, links
// to blobs, the members of the mesh, and settings. They agree by Raft.
//
//	catalog.go      Catalog, which the rest of the program uses, and its configuration
//	names.go        the types of package state, under the names that others use
//	open.go         start and stop; openstores.go makes the parts of a data folder fit
//	reads.go        every read, and when it needs a proof that it is current
//	readindex.go    that proof: one round to the leader for all reads that wait
//	ready.go        when a node may serve after its start
//	writes.go       every write; settings.go those of settings
//	history.go      the history, and who is named there
//	named.go        the manifests that name a digest
//	outline.go      a manifest with its tags, indexes and children; short digests
//	propose.go      how a command gets to the leader and into the log, once
//	peer.go         requests between nodes
//
//	expire.go       names that have expired are dropped; amend.go comes before the first time
//	clocks.go       log time, and whether the voters' clocks agree
//	backup.go       backups, made and restored
//	recover.go      recovery after the permanent loss of a quorum; recover_look.go its dry run
//	relatives.go    which layers are earlier versions of another
//	renewal.go      a node with damaged or diverged metadata fetches it anew
//
//	voters.go       the leader has Raft's configuration follow the members
//	electorate.go   which members should vote; elections.go which of them should lead
//	standing.go     members that are gone for long own no blobs
//	leave.go        how a member is removed
//
//	fsm.go          the state as Raft drives it
//	logstore.go     Raft's log on disk, and the end of the process if that disk hangs
//	checksums.go    finding and repairing damage in that log
//	snapstore.go    snapshots on disk; snapsink.go writes them
//	transport.go    Raft's calls; heartbeats.go sends fewer of them over links
//	inbox.go        Raft's calls from others, and entries of another history among them
//	raftconns.go    the connections under both
//	hclog.go        Raft's log messages
//	tasks.go        goroutines and their end
//
// Only this package knows Raft: elections, voters, the log, snapshots, and how a read
// at any node is proved current. What an entry does is decided in package state, which
// knows nothing of these; package wire has the commands.
//
// # To add a Raft operation with a feature level
//
//  1. wire/command.proto: a message and its field in Command; then go generate.
//  2. state/levels.go: the new level, and the operation in Needs.
//  3. state/keys.go and state/record.go, where there is something new to store.
//  4. A rule in a file state/rules_*.go, its case in state/apply.go, and new reasons to
//     refuse in state/verdict.go.
//  5. state/query.go: how it is read.
//  6. writes.go and reads.go: the methods of Catalog.
//  7. Tests: those that the page of package state lists, and a row in TestMixedLevels
//     for the time before all members know the operation.
//
// # Reads and writes
//
// A write is proposed by the node that has the request, wherever the leader is, and is
// answered when this node has applied it. What a digest names never changes, so a read
// by digest that finds something is answered at once. A read by tag, a list and a miss
// wait for a proof that this replica is current.
//
// # Members
//
// A member joins and leaves by an entry in the log, and the leader has Raft's
// configuration follow. A member that leaves first gives up its vote, then is removed
// by an entry, and then from Raft's configuration. Its id never returns; its name may,
// with another id.
//
// # Disaster
//
// A backup is the stream of the whole state. Restored into another mesh, its names and
// settings replace those of that mesh, which keeps its identity and members, and its
// own settings where the backup has none. Meanwhile the leader is the only voter, so
// that no node without the restored names can be elected.
//
// After the permanent loss of a quorum, an operator recovers what one node holds, while
// no other node of the mesh runs. That begins a new epoch, and nodes of two epochs do
// not talk to each other:
//
//   - the recovered node names the new epoch when it greets others. Its process sees to
//     that before it opens the metadata again: Open refuses metadata of another epoch
//     than Config.Epoch, and a recovery that was interrupted;
//   - a member that stays gives up its metadata (SetAside), keeps its UUID, its key and
//     its blobs, and joins as a member without metadata;
//   - any other member is removed, and can only come back as a new node.
//
// # Clocks
//
// Ages are counted in log time, which is made of what leaders' clocks said. So a clock
// that is far ahead of it counts only while most voters' clocks agree, and the leader
// drops expired names on the same condition.
//
// # Settings
//
// A setting is a small value under a key, which this package does not interpret: package
// api/auth keeps accounts and the access policy so. A change names the revisions that it
// was made from, and is applied as a whole or not at all. It is answered when every
// member that seems alive has applied it, as deletes are. Code that derives something
// from settings keeps it until SettingsVersion rises.
//
// Where a rule depends on settings, the command carries what it needs as plain data: the
// node that proposes a manifest says which of its tags may not move, and whether one
// would move is decided when the entry is applied.
package metadata

//go:generate sh -c "protoc -I wire --plugin=protoc-gen-go=$(go tool -n protoc-gen-go) --go_out=wire --go_opt=paths=source_relative command.proto"
