// Package datadir owns a node's data directory: its lock, the node's identity, and what the node must
// remember of its mesh outside the metadata.
//
//	datadir.go     lock, node ID, private key and mesh ID
//	copies.go      second copies of the files that cannot be derived again
//	mount.go       detects an empty directory whose disk is not mounted
//	fence.go       keeps a node from starting after a recovery without it
//	last_run.go    where the node last ran, so that a copy finds its original
//	prepare.go     the steps before a start: planned recoveries and new identities
//	rejoin.go      whether and how a node gives up its epoch for another
//	waiting.go     lets a running node that waits with newer changes give them up
//	recovery.go    starts a new epoch, and records where the log ended
//	origin.go      the recovery with which the epoch began
//	comparison.go  what a fenced node and the recovered mesh lack of each other
//	lost.go        the list and the backup beside metadata that is set aside with changes
package datadir
