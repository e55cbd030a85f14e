// Package mesh combines the disks of all nodes into one blob store. It finds blobs, transfers them
// between nodes and zones, replicates and repairs them, and deletes copies that are not needed.
//
// Start with [Blobs.Open] for a pull, [Blobs.Put] for a push, and [Blobs.Reconcile] for
// background work.
//
// This package has the pushes and uploads. The rest is in five layers, each of which imports only
// those before it:
//
//	internal/peers      requests to members; timeouts, tasks and counters
//	internal/link       rate limits, priority, speed and silence of the links between zones
//	internal/cores      which delta runs when
//	internal/deltas     layers as differences from other layers
//	internal/reconcile  repair, eviction, garbage collection and pins
//	internal/download   who waits for a blob; its sources, chains, queues and ranges
//
// # Files
//
//	blobs.go               Blobs, its configuration; Open, Put, Renew, Adopt
//	dependencies.go        the interfaces to the disk and the pins
//	bucket.go              the object store that has the saved blobs
//	upstreams.go           the interfaces to the upstreams; Import
//	upstream_observer.go   tells an observer what each blob from an upstream takes
//	layers.go              constructs the layers, and answers their callbacks
//	forward.go             the methods of Blobs that a layer carries out
//	uploads.go             chunked uploads, forwarded to the node that holds them
//	uploads_move.go        moves an empty upload to the node that gets its bytes, or has room
//	uploads_spill.go       moves an upload to an owner before it evicts the cache
//	types.go               exported names of the layers
//
//	replicate_send.go      sends the copies of a pushed blob to its owners
//	replicate_confirm.go   waits for the copies that confirm a push, and adds any that it needs
//	replicate_spare.go     sends a job's small blob to one other zone before the rest
//	replicate_existing.go  checks the copies of blobs that a push does not upload
//	replicate_receive.go   receives such a copy, and relays it within the zone
//	replicate_stage_plan.go     chooses the nodes that get an upload while it arrives
//	replicate_stage_upload.go   the streams of one upload, and its pace
//	replicate_stage_compare.go  keeps content that another zone has out of its stream
//	replicate_stage_send.go     sends one such stream
//	replicate_stage_receive.go  keeps such a stream until the digest is known, and passes it on
//
//	peer_server.go         routes of the peer API; serves forwarded uploads
//
//	status_health.go       the findings of the last pass, for a node and for the mesh
//	status_locations.go    which nodes hold a blob
//	status_transfers.go    running transfers
//
// Only this package and its layers know how blobs move between nodes. They know nothing of files ([Local] is the
// disk), Raft ([Names] and [Pins] say which blobs are required) or certificates (the HTTP client
// that they are given authenticates the peer).
//
// # Roles of a node
//
// Every node runs the same program. Roles follow from the list of members, and move to another node
// when one fails.
//
//	role            chosen by                                   task
//	leader          election among the voters (Raft)            orders all changes of the metadata, and picks the voters
//	voter           the leader: one, three or five members,     elects the leader; a change commits once most voters have it
//	                usually in the zone with the most nodes
//	non-voter       every other member                          also has all metadata, and answers reads from it
//	owner           hash of digest and node, by weight, in two  keeps a durable copy of the blob
//	                zones if there are two (ring.Owners)
//	zone head       first live owner in the zone, else its      assigns each node's neighbour in the chain, and fetches the
//	                first live node by hash (ring.Head)         blob into the zone
//	planner         first live node of the zone, by hash        orders the nodes that pull an image, for all its layers
//	gateway         the same node as the zone head              the head's name in metrics and package ring, when asked to fetch
//	keeper          first in the order of zone heads that is    keeps a copy of a blob that its zone pins
//	                not drained or out (ring.Keepers)           (as many nodes as the pin has copies)
//	limiter         hash of the two zones, among live nodes     grants the bytes that may come from another zone
//	home            the node that got an upload's first bytes   holds the upload's bytes until it is finished
//
// # Pushes and repairs
//
// A pushed blob is written to the local disk first, and then replicated to its owners. One copy
// crosses the link to each other zone, and its receiver relays it there. Like any download, a copy
// can be followed (read by other nodes) while it grows. The push is confirmed once the durable
// copies form a ring.WriteQuorum.
//
// While a large upload arrives, its home streams the bytes to the owners in its zone, each of which
// passes them on to the next. These staged copies are invisible and count for nothing. After the upload,
// the digest follows the same chain, with any bytes that a node still lacks. A stream that breaks or is
// refused therefore only leaves more for that copy. If the owners are not known yet, or are in another
// zone that the quorum needs, the stream goes to one entry node, which confirms the push and then relays
// the blob to the owners in its zone, through one after the other.
//
// So all but small blobs leave the home once for its zone. It sends another copy only if the receiver
// fails, falls silent, or leaves most of the home's uplink unused.
package mesh
