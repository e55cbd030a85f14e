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
package bucket
