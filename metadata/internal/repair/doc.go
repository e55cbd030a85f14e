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
package repair
