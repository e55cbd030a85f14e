// Package repair finds and repairs damage in the metadata of a node, before Raft starts.
//
//	examine.go     reads the state, the snapshots and the log, and changes nothing
//	unreadable.go  tells a failed read from damage
//	decide.go      chooses the action, from facts alone
//	rebuild.go     carries it out
//	remains.go     keeps what a sole voter can still read, before it asks the other members
//	loss.go        records that the mesh may have lost changes
//	aside.go       keeps the damaged files, with a report
//
// No repair records its progress. After a crash at any step, the next examination finds stores for which the
// decision is safe again. Package metadata fetches what cannot be rebuilt here, and withholds the node's vote meanwhile.
//
// A voter that has lost entries waits until a quorum of the other voters confirms a leader, and votes again only when
// it has caught up. This follows Protocol-Aware Recovery (FAST 2018). No node votes in the term in which it started, so
// a forgotten vote cannot be cast twice.
//
// The file raft/raft.mark records the end of the log, so that a hole is not mistaken for the end. A sole voter knows
// its role from sole-voter.json. Its snapshots share no files with its database, so they take more space.
package repair
