// Package bucket is a node's side of the mesh's bucket, which has the layout of an incremental backup. The command
// "bucket save" writes it, and nodes only read it. docs/design/bucket.md has the rules.
//
// A mark in the metadata says that a blob is saved. Three rules keep a wrong mark from losing the blob:
//
//   - A disk gives up a copy only after reading the object's last byte, and the marker that names this mesh.
//   - A push does not rely on a mark either.
//   - Only proof removes a mark: a missing object beside a readable marker, a wrong size, or wrong bytes twice. Any other
//     failure makes the blob unavailable, and never lost. The metadata records it until a read or a save succeeds.
//
// The files:
//
//	service.go   the Service, its dependencies, and the marks
//	section.go   the section of the configuration document
//	leave.go     whether the disks can do without the bucket
//	move.go      takes the marks to a copy of the bucket
//	last_copies.go  the saved layers of mirrored images whose upstream is gone
//	site_blobs.go  the blobs that keep their homes for the sites
//	objects.go   reads and probes of objects
//	marker.go    whether this node can read the bucket, and whose it is
//	suspects.go  the objects that have failed at this node
//	examine.go   reads them again, and records their faults or removes their marks
//	findings.go  the faults and lifecycle rules that the metadata records
//	fitness.go   a node that cannot reach the bucket
//	members.go   requests between members
//	saves.go     the steps of a save
//	disk.go      the room on this node's disk
//	room.go      when a save is due, and writes that wait for it
//	takeover.go  a restore that adopts a bucket
//	status.go    what the bucket holds, and its problems
//	summary.go   the part of the mesh's status, and what every account may know
//	metrics.go   what a scrape gets without waiting
//
// # The steps of a save
//
//  1. The mesh records the name of the new snapshot. From then on, it accepts marks only from this save.
//  2. The saver compares the marks with a listing of the bucket. A node examines the objects that seem to be missing,
//     and removes their marks.
//  3. The saver writes the new blobs, the replacements of faulty objects, and the snapshot. It refuses metadata that no
//     leader confirms.
//  4. It reports any lifecycle rule. It reads back each object that has no mark, because a server can confirm a damaged
//     write, and then has the blob marked. An unreadable or damaged object is written once more if a disk has the blob,
//     and then fails the save. It is never deleted: a proxy may be at fault.
//  5. Once a day, it prunes: it deletes the snapshots older than --keep-for, and the objects that no other snapshot
//     needs.
//
// A blob must stay while any link or manifest references it, as on the disks. That includes a mirrored manifest, whose
// upstream may go offline at any time. The mark ends in the same transaction as the last reference. So every later
// snapshot has all marked blobs, and pruning cannot delete one.
//
// # Faults of objects
//
// A node that fails to read an object reads it again from that place, and resumes for as long as bytes arrive. If that
// fails too while the marker is readable, it records a fault in the metadata. --verify reads without the lock, and
// reports its findings at once.
//
//   - a read fails twice: The object confirms no eviction and no push. It keeps its mark, so a throttled server makes
//     nothing lost. That ends when a save has replaced it, or a node has read all of it.
//   - an object is lost: Status fails, and the saver saves early, with a back-off. That ends when a later save has
//     listed all objects.
//   - a lifecycle rule: No object confirms anything, and all blobs have their homes again. That ends when the saver and
//     the nodes no longer find it; with SeaweedFS, when a save has rewritten all objects.
//
// # A full bucket
//
// A server above its quota refuses every write, even that of the lock. The saver then has the mesh refuse other saves
// for a minute at a time, and deletes the old snapshots and the objects that current metadata does not reference. The
// newest complete snapshot stays. Before its blobs go, it is changed to count them as lost.
//
// # A move
//
// Marks move to any place that has this mesh's marker and every marked object. The node ends the running save first,
// and no save begins until the new section is committed.
//
// # Full disks
//
// With --watch, the saver polls the mesh. It saves early when a disk runs short of room. A push that finds the disk
// full waits for the evictions, but only while a saver polls and the bucket answers. Otherwise its 507 names the cause.
//
// # Rejected designs
//
//   - Nodes upload and delete objects themselves: Every node would have a key that deletes, beside a second garbage
//     collector. Without the metadata, the bucket could restore no image.
//   - Pushes wait for the bucket: Its outage would stop them.
//   - A node's data directory is in S3: A node needs sparse writes and renames, and each layer would be stored three
//     times.
//   - Nodes read the ordinary backup: Operators delete backups, and let them expire.
//   - Nodes read distribution's layout: That is a second format for a single move, which a migration already makes.
//
// # Reading objects
//
// Before an eviction or a drain relies on the bucket, the node also needs current metadata. It reads the last byte
// because a HEAD would also succeed for an archived object. An object with an announced expiry does not count, unless
// the saver has read that the rule expires only noncurrent versions. The last copy of a mirrored layer has no homes, so
// it keeps its mark, and a fault records its loss.
//
// A node reads an object as one stream, and shares it with the other nodes of its zone. A range gets a request of its
// own. A member that passes an object on for another asks no third. Any member may have to repair a copy from the
// bucket, so all need a route to it.
package bucket
