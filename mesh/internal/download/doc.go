// Package download brings blobs to this node, and serves them to other members. It knows who waits for a blob, and
// decides where each byte comes from. It calls nothing in package mesh.
//
// Start with [Service.Open], which lists the steps of a read.
//
// What starts a download:
//
//	service.go          Service and its configuration
//	dependencies.go     the interfaces to the disk and the upstreams
//	purpose.go          why a download has started
//	open.go             a client's read
//	local_read.go       reads the local copy, and goes on from another node if that fails
//	proxy.go            serves a client without a local copy when the disk is full
//	uncached.go         reads a blob for a backup, without leaving a copy anywhere
//	obtain.go           a durable copy, for a repair, a prefetch or a push
//	pushed.go           a copy that another node sends or offers
//	upstream.go         an upstream as the last source; Import
//	bucket.go           the bucket as a source
//	peer_server.go      the peer routes; another member's read
//
// Who waits:
//
//	demand.go           who waits for which bytes of a blob
//	interest.go         the entries of the mirror's jobs in that table
//	priority.go         what no client waits for is background work
//	transfers.go        the streams that are arriving
//
// Pulls by many nodes, which package plan decides:
//
//	pull.go             this node's part in the queue of an image or a lone blob
//	pull_table.go       the pulls of this node, and the requests that precede one
//	pull_window.go      reads ahead; lets clients and the successor wait for a layer's turn
//	pull_source.go      reads from the planned source, and moves to another
//	pull_report.go      reports to the planner
//	pull_trial.go       measures whether this node's link has room
//	planner.go          answers such reports; finds the holders of an image
//
// Where the bytes come from:
//
//	download.go         tries one source after another; proves a miss
//	steering.go         whether the plan or the zone head changes the source
//	chain.go            reads from a neighbour; reports progress to the zone head
//	source.go           the stream from one source; when to tolerate its silence
//	failover.go         leaves a source whose zone has vanished; ends when all holders are down
//	referral.go         switches to a less busy source in another zone
//	nearest.go          prefers any holder in this zone, and then the nearest zone, also to relieve a slow holder
//	holders.go          asks the members who holds a blob
//	peer_request.go     requests a blob from a member
//	suspects.go         tries nodes last that have sent wrong bytes
//	size_check.go       verifies copies whose size differs from the metadata's
//
// In which form:
//
//	ranges.go           carries out the plans of internal/schedule
//	range_fetch.go      fetches one range into the growing copy
//	stream.go           when the stream ends or starts again; probes
//	delta_request.go    decides whether a download requests a delta
//	delta_policy.go     whether a download minimises bytes or time, and which links are slow for it
//	delta_push.go       pulls a delta, or a neighbour's copy, instead of accepting a pushed copy
//	delta_transport.go  gives package deltas the blobs of other nodes
//
// # The chain
//
// Nodes of a zone that want the same blob at the same time form a chain. Each reads the growing copy
// of one neighbour, and serves one other node.
//
// If the zone has a copy and clients pull it, a planner assigns the neighbours, see "Pulls". Otherwise, and if a plan
// fails, the zone head of the blob does, using package line. The other nodes report their progress to the head: when they
// need a source or have a planned one, then up to four times a second, and when they finish, unless the blob is small.
// If the head does not answer, a node goes to the blob's sources directly.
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
// # Pulls
//
// Chains that are planned singly overload some links, because no head sees the other layers. So the nodes that pull one
// image have one planner, and one place for all its chains. A node that pulls alone gets only a place, and asks the heads.
//
// A link that pauses never makes up for it, and delays all nodes behind it. So a node requests a few layers before its
// client does, and its predecessor keeps such a request waiting until it starts that layer itself. Once a client needs the
// layer, its node reports it as overdue, and the predecessors start it.
//
// Nodes whose clients need only the top of an image form a second queue. A node changes to the first if its client then
// requests a lower layer.
//
// download.steering says who changes a download's source, and only steeringState.handOver sets it:
//
//	from        to                   when
//	byZoneHead  byPlan               the plan binds the layer, at a search for a source or in a new revision
//	byPlan      byZoneHead           a search begins, and the plan no longer binds the layer
//	byPlan      byZoneHeadAfterPlan  a search ends without a planned source that serves the layer
//
// # Ranges
//
// The copy of a large blob is a sparse file. Each reader registers a demand for the bytes that it will read, and
// package schedule decides which of them the stream brings, and which are fetched as ranges, from which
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
// A node that has moved follows its new source by rule 1, and only polls until then. That, and each wait for a layer's
// turn, has a timeout.
//
// A fetch of a range is outside these rules. It goes to a complete copy, or to the source that the download
// found by the rules. A node refuses to wait for its own source, and every fetch has a timeout.
//
// The proof does not depend on any head's ledger, because B checks the rules itself. Two heads that
// do not know of each other, or a head that is wrong, can cause a refused request but never a cycle.
//
// # Where the code decides
//
//   - What the reader wants: describeRead in package api, which returns an oci.Read.
//   - Whether a client waits: demandTable.summarize, for readers, other nodes and the mirror's jobs.
//   - Which of the mirror's jobs this is: findSourceJob in package mirror; only Fetch goes on to the other jobs.
//   - Which image is pulled: pulls.Recent.FindPulled; the mirror asks it if several images have the blob.
//   - Whether the read joins the image's queue: joinsQueue.
//   - Whether the pull is an update, and which layer starts next: plan.Window.IsUpdate and ChooseLayers.
//   - Whom a node reads from: chooseOrigins and chooseSource in package plan.
//   - Which zone is read: openInZone and listSources.
//   - Which node fetches from an upstream: rankFetchers in package mirror.
//
// # The log of sources
//
// With --log-level debug, a node logs "a download has a source" for each stream from another node, with the sender and
// one of these reasons. Downloads from an upstream or the bucket have no such line.
//
//   - origin: the holder at which the queue starts
//   - predecessor: the nearest node before this one that has the layer or will get it
//   - latecomer: at the end of the queue, which had passed this node by
//   - failed relay: at the end of the queue, because this node has failed to serve the layer
//   - zone head: chosen by the layer's zone head, because no plan binds the layer, as while a node pulls alone
//   - search: any other node that has the layer, in this zone or another
//
// # Waiting for a blob
//
// Code that needs a blob which may be downloading calls obtain, and adds no wait of its own.
//
// # Extending it
//
// A new source of blobs needs its place in openFromMembers, and in missError, which decides whether a
// miss is proved. The upstream comes last. Package link counts the bytes.
package download
