// Package deltas sends and receives layers as differences from other layers. It builds on packages peers, link and cores,
// and reaches the blobs of other nodes through a [Transport].
//
// A node has one [Service]. As a sender, it answers a [Request] with [Service.ServePeer] or [Service.ServeClient]. A
// [Download] that wants a delta finds bases with [Service.FindBasesInZone], offers them with [Receiver.NewRequest], and
// reads the blob from [Receiver.Rebuild]. Package mesh decides whether a download wants one.
//
//	service.go         Service, its configuration and dependencies
//	headers.go         HTTP headers and results of a delta transfer
//	format.go          negotiates the format of a delta, and names its bases
//	encoding.go        the compressions and the codec that each format uses
//	wire.go            the record format of a delta's body
//	resume.go          how two nodes agree on the byte at which a delta resumes
//	file.go            encodes and rebuilds deltas for bundles
//	estimate.go        tells with the same code what a blob will take on a link
//	status.go          tells what each delta waits for
//	stats.go           counts the outcomes
//
//	bases.go           the search for bases, in a zone or in an inventory
//	empty_base.go      the built-in base from which a delta only compresses its blob
//	futile.go          fewer attempts for the small layers of new repositories, while none pays
//	recent.go          the layers that a zone fetched lately, as bases of last resort
//	search.go          chooses among the offered bases, by content
//	select.go          the limits of that search, and its form for uploads
//	changes.go         which entries of archives a delta opens
//	join.go            decompresses and verifies the parts of layers that form a base
//
//	serve.go           answers the requests of members, and of other meshes on the public port
//	arrival.go         waits for a blob that the sender is still fetching
//	send.go            starts a delta and sends it
//	produce.go         the order in which a sender tries the sources of a delta
//	forward.go         copies a delta from the node that computes those of its blob
//	feed.go            that node's side
//	reuse.go           takes an equal delta that is running or stored
//	encode.go          computes a delta
//	room.go            refuses one for which the disk is too small
//	gate.go            keeps a delta from costing more than its blob
//	checkpoint.go      limits the cost of a delta for a receiver that has the start of the blob
//	cache.go           deltas that are being encoded or were encoded recently
//	entry.go           one of them
//	stored.go          deltas and surveys of layers on disk
//	spool.go           temporary files for a delta that is still growing
//	wait.go            keep-alives that report the sender's progress; deferred deltas
//
//	receiver.go        what a download keeps from one delta to the next
//	rebuild.go         rebuilds the blob from a delta that arrives over a link
//	rebuild_body.go    the bytes that one response yields
//	suspend.go         keeps a rebuild through a break of the link
//	journal.go         the received part of a delta, on disk
//	inbox.go           moves a delta from the link to the journal, and on to the decoder
//	decode.go          turns the records of a delta into verified pieces of its blob
//	decode_pipeline.go spreads that work over idle cores
//	budget.go          abandons a rebuild that is slower than the link
//	rebuild_pool.go    reuses the memory of rebuilds, and tracks their speed
//	lost.go            gives up on a delta whose sender keeps crashing
//
// # A transfer
//
// A new version of a layer crosses a slow link as a delta between the uncompressed layers. Only the
// download that crosses the link is involved. It offers layers that its zone holds as bases,
// and the sender responds with a delta from the parts that resemble the blob, or with the blob. The
// receiver rebuilds the blob's exact bytes, which the store writes, verifies and lets other nodes
// follow like any other body.
//
//	sender     blob = tar + layout;  tar - base = delta     (recode.Split, delta.NewWriter)
//	receiver   base + delta = tar;   tar + layout = blob    (delta.Reader, recode.NewWriter)
//
// For a gzip layer from an unknown encoder, its DEFLATE tokens take the place of the tar (recode.TokenStream).
// The receiver also asks for that after a recipe has failed to reproduce the blob.
//
// A delta has two names. Its request (deltaKey) has the whole offer of bases, and its content (cachedDelta.selection)
// only the parts that were chosen. A zone computes each content once; [producer.writeRecords] shows how.
//
// Each piece of the blob has a checksum, and no reader gets a piece that was rebuilt wrongly. After
// any other failure, the rest of the blob crosses the link unchanged. The checksums come from the sender,
// so they do not protect against a dishonest one; the blob's digest does, as always.
//
// The receiver saves a delta in the download's journal. After an interruption it sends the length and
// hash of what it has. Encoding is deterministic, so any sender can make the delta again, compare the
// hash, and send only the rest. After a short break, the suspended rebuild goes on. Otherwise the receiver
// rebuilds the blob from its start, and skips the bytes that the store has.
//
// Both sides read the base from a durable copy in their own zone, and give up if that stalls. So
// reading a base never makes one download wait for another. A sender that lacks the blob fetches it before it starts the
// delta, and defers the request meanwhile; see arrival.go.
//
// # Long steps
//
// Each long step of a delta runs in a cores.Turn from the scheduler.
package deltas
