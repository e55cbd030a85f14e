// Package line schedules the download of a blob that many nodes of a zone need at
// once. The nodes form a chain: each streams the blob from its parent while the parent
// is still downloading, and serves one child. Every link then carries the blob once,
// however many nodes there are, and each further node adds only the latency of one hop.
//
// Clients' pulls of blobs that the zone holds follow the plans of mesh/internal/plan instead. This package serves blobs that
// are entering the zone, background work, and downloads whose plan has failed.
//
//	ledger.go       Ledger: the zone head's state of each chain
//	parent.go       chooses and changes a node's parent
//	inflow.go       judges a node by all its downloads together
//	pace.go         how often the nodes of a chain report
//	referral.go     suggests a source to a node of another zone
//
// The package does no I/O and reads no clock. Package mesh/internal/download keeps a Ledger on the zone
// head of each blob. The other nodes send it a Step, with their offset, their parent
// and any parent that failed. The head replies at once with a Turn, which holds a
// position in the chain and a parent.
//
// # Choosing a parent
//
// A node with a plan starts at its planned source, without asking. Any other new node
// gets a parent that is strictly ahead of it, preferably one that is not slow and has no
// child. Each owner of the blob starts a branch; chain.chooseParent has the full order. If no node in the zone
// is ahead, the node fetches from outside the zone. Only one node does so at a time, so
// the blob enters the zone once: normally through the head or, if the head died,
// through the node with the most bytes. A fetcher without progress yields to the next
// node after a while, unless its source is alive and has no data yet; then all wait.
//
// A later report may be answered with a new parent (parent.go):
//   - A node that fetches from outside gets a parent in the zone.
//   - A node that shares its parent gets one without children.
//   - A node behind a slow parent gets its grandparent, and the slow node moves to the
//     end of the chain.
//   - A node that lacks much of a large blob and has a slow link gets an idle parent.
//
// A node that downloads several blobs counts as slow only by their sum (inflow.go).
//
// Nodes of other zones are served, but join no chain and are never assigned as parents.
// If such a node's source also feeds the chain, the node is referred to the end of the
// chain, whose link is idle (referral.go).
//
// The ledger is bounded, its entries expire, and it exists only in memory. If the head
// fails, the reports rebuild it on the next node in rank. The ledger may be wrong:
// freedom from deadlock does not depend on it, as the package comment of download proves.
package line
