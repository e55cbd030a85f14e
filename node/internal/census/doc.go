// Package census counts the blobs that are at risk: short of copies, stored in one zone, failure domain or
// node only, without a live copy, or lost. It moves and deletes nothing.
//
//	census.go   Census, its dependencies, and the events that it receives
//	worker.go   decides which blobs to check, and when
//	locate.go   asks the members which blobs they hold
//	ledger.go   the blobs at risk that this node counts, in bounded memory
//	losses.go   tells the node of blobs that have lost their last live copy
//	report.go   one node's counts, and the peer route that serves them
//	summary.go  the sum over all nodes
//	status.go   writes the sum into the status
//
// Each blob is counted by its reporter: its first live owner or, if all owners are down, the next
// live node by rank. A reporter learns of a push from the Raft log, not from the node that took the
// push, so the count survives the loss of that node, and a push waits for nothing. It scans all
// blobs when it starts, and when the owners change or one of them goes down or returns.
//
// A sum is complete only if every live owner has applied the log up to the time of the request, and
// has scanned under the same view of the members. Otherwise it says why it is unknown.
//
// A blob that moves to a new home is not short while its copies are as many, and as widely spread, as they will be.
//
// A count may be too high, because a copy on a node that does not own the blob can be overlooked. A
// blob counts as having no live copy only after every live member has denied holding it.
package census
