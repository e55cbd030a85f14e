// Package mesh combines the disks of all nodes into one blob store. It finds blobs, transfers them
// between nodes and zones, replicates and repairs them, and deletes copies that are not needed.
//
// Start with [Blobs.Open] for a pull, [Blobs.Put] for a push, and [Blobs.Reconcile] for
// background work.
//
// This package has the downloads, pushes and uploads. The rest is in four layers, each of which imports only
// those before it:
//
//	internal/peers      requests to members; timeouts, tasks and counters
//	internal/link       rate limits, priority, speed and silence of the links between zones
//	internal/deltas     layers as differences from other layers
//	internal/reconcile  repair, eviction, garbage collection and pins
//
// # Files
//
//	blobs.go               Blobs, its configuration; Open, Put, Renew
//	dependencies.go        the interfaces to the disk, the pins and the upstreams
//	layers.go              constructs the layers, and answers their callbacks
//	forward.go             the methods of Blobs that a layer carries out
//	gossip_aliases.go      aliases for the names of package gossip
//	local_read.go          reads the local copy, and goes on from another node if that fails
//	size_check.go          verifies copies whose size differs from the metadata's
//	uploads.go             chunked uploads, forwarded to the node that holds them
//	uploads_move.go        moves an empty upload to the node that gets its bytes, or has room
//	uploads_spill.go       moves an upload to an owner before it evicts the cache
//	compat.go              exported names of the layers, and deprecated ones
//	compat_adapters.go     completes dependencies that have only the methods of an exported interface
//
//	download.go            tries one source after another; proves a miss
//	download_chain.go      reads from a neighbour; reports progress to the zone head
//	download_image.go      the images that clients are pulling; starts their later layers in a crowd
//	download_queue.go      one neighbour for all layers of an image; closes its queue to a ring
//	download_source.go     the stream from one source; when to tolerate its silence
//	download_failover.go   leaves a source whose zone has vanished; ends when all holders are down
//	download_referral.go   switches to a less busy source in another zone
//	download_demand.go     who waits for which bytes of a blob
//	download_priority.go   what no client waits for is background work
//	download_ranges.go     carries out the plans of internal/schedule
//	download_range_fetch.go  fetches one range into the growing copy
//	download_stream.go     when the stream ends or starts again; probes
//	download_proxy.go      serves a client without a local copy when the disk is full
//	download_uncached.go   reads a blob for a backup, without leaving a copy anywhere
//	download_suspects.go   tries nodes last that have sent wrong bytes
//	download_upstream.go   an upstream as the last source; Import
//	download_observer.go   tells an observer what each blob from an upstream takes
//
//	delta_request.go       decides whether a download requests a delta
//	delta_policy.go        whether a download minimises bytes or time, and which links are slow for it
//	delta_push.go          pulls a delta instead of accepting a pushed copy
//
//	replicate_send.go      sends the copies of a pushed blob to its owners
//	replicate_confirm.go   waits for the copies that confirm a push, and adds any that it needs
//	replicate_existing.go  checks the copies of blobs that a push does not upload
//	replicate_receive.go   receives such a copy, and relays it within the zone
//	replicate_body.go      the request body of a copy: its timeout, and stopping it early
//	replicate_stage_plan.go     chooses the nodes that get an upload while it arrives
//	replicate_stage_upload.go   the streams of one upload, and its pace
//	replicate_stage_compare.go  keeps content that another zone has out of its stream
//	replicate_stage_send.go     sends one such stream
//	replicate_stage_receive.go  keeps such a stream until the digest is known, and passes it on
//
//	peer_server.go         routes of the peer API; serves blobs and forwarded uploads
//	peer_request.go        requests a blob from a member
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
// each owner stops its stream, and the ordinary copy carries the digest and the bytes that it still
// lacks. A stream that is slow, breaks or is refused therefore only leaves more for that copy. If the
// owners are not known yet, or are in another zone that the quorum needs, the stream goes to one entry
// node, which confirms the push and then relays the blob to the owners in its zone, through one after the other.
//
// # The chain
//
// Nodes of a zone that want the same blob at the same time form a chain. Each reads the growing copy
// of one neighbour, and serves one other node. The zone head for the blob assigns the neighbours,
// using package line. The other nodes report their progress to the head: when they need a source,
// then up to four times a second, and when they finish, unless the blob is small. If the head runs an
// older version without chains, a node goes to the blob's sources directly.
//
// If a neighbour dies, denies having the blob or stalls, the download continues at the same offset
// from that neighbour's own source. A neighbour that cannot answer yet sends keep-alives. While the
// node that fetches the blob into the zone waits for a live source, such as one that is encoding a
// delta, the head tells the other nodes to keep waiting too. A download from another zone
// periodically asks that zone's head for a better source.
//
// Repairs join the same chain, so a blob that several owners in a zone lack crosses the link only
// once. A repair is throttled to the repair rate until a client waits for the blob, on that node or
// further down the chain. It then asks its own source, which may be another repair, for full speed.
//
// # Images
//
// Chains that are planned singly overload some links: a client requests a few layers at a time and gets those that
// its node owns at once, so an owner sends an early layer beside all that it relays. And TCP shares a link unevenly
// among streams with different ends. So the nodes that pull one image join a queue at the zone head of its manifest.
// Each takes every layer from its predecessor, with one place for all chains, and starts all layers at once. A link
// then has one receiver, and is busy while its sender has any byte that the receiver lacks.
//
// An owner in the queue sends the layer from its disk. The first node gets each layer from that layer's head. If all
// nodes have arrived within a second, it switches to the last node, so that no head feeds two: the queue is a ring.
// Only a layer that no node of the ring holds keeps coming from its head.
// A neighbour that refuses, fails or is slow is replaced by the layer's head, as in any chain.
//
// # Ranges
//
// The copy of a large blob is a sparse file. Each reader registers a demand for the bytes that it will read, and
// package internal/schedule decides which of them the stream brings, and which are fetched as ranges, from which
// holders. A download for a reader of ranges finds its source like any other, but with a request for one byte. It
// sends its ranges to that source, which may pass them on, so they too cross a link once.
//
// A range has no digest of its own: clients verify what they put together, or use the digests in a layer's table of
// contents. The store withholds the byte that arrives last until the blob is verified.
//
// # Why downloads cannot deadlock
//
// Only five kinds of node may start a download of a blob: a node whose client pulls it, the head
// of that node's zone, a node that repairs its own copy, a node that is being sent a copy, and the
// mirror's fetcher, whose upstream waits for no node of this mesh. All other nodes serve only what
// they have. A copy is sent by a node that holds it durably, and so waits for no other node.
//
// Let A wait for bytes of B's growing copy. B allows this only if, at the moment of A's request,
//
//  1. B has strictly more bytes than A; or
//  2. A has no bytes, and B's place in the chain is before A's.
//
// A download keeps one place from its first step to its end, even if the head changes. Places are
// numbers, so all nodes agree on their order. A download may have no place, as when it receives a
// sent copy and the sender is still serving. Such a download waits, and is waited for, by rule 1
// only.
//
// B never falls behind A afterwards, because A gets its bytes through B. Now suppose that some nodes
// wait in a cycle. Going around the cycle, no node has fewer bytes than the one before it, so all
// have the same number. Consider the wait that began last. Had it begun by rule 1, its B would have
// had more bytes than its A, which contradicts the equality. So it began by rule 2: its A has no
// bytes, and therefore no node in the cycle has any. Then none of the waits began by rule 1, and
// around the cycle each place comes before the previous one, which is impossible in a total order.
//
// The first node of a ring follows the last by rule 1, and only polls until then, for a limited time.
//
// A fetch of a range is outside these rules. It goes to a complete copy, or to the source that the download
// found by the rules. A node refuses to wait for its own source, and every fetch has a timeout.
//
// The proof does not depend on any head's ledger, because B checks the rules itself. Two heads that
// do not know of each other, or a head that is wrong, can cause a refused request but never a cycle.
//
// # Extending it
//
// A new source of blobs needs its place in openFromMembers, and in missError, which decides whether a
// miss is proved. The upstream comes last. Package link counts the bytes.
package mesh
