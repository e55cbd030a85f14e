package mesh

import (
	"context"
	"io"
	"net/http"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/mesh/internal/deltas"
)

// These methods of Blobs belong to its layers. Embedding the layers would export all their other methods too.

// OpenUncached is like Open, but leaves a copy neither on this node nor on the zone head. It is for
// readers of many blobs, such as a backup, which would otherwise evict what clients use. Members
// that gossip reports as down are not asked, because each blob would wait for their timeouts.
func (b *Blobs) OpenUncached(ctx context.Context, d digest.Digest) (io.ReadSeekCloser, int64, error) {
	return b.downloads.OpenUncached(ctx, d, oci.Read{})
}

// OpenSized calls open, which must lead to Open, for a blob that has want bytes according to the
// metadata. If the copy has another size, its digest decides, because a mirrored manifest may be
// wrong too. Damaged copies are quarantined, here and on other members, and open is called again.
func (b *Blobs) OpenSized(
	ctx context.Context, d digest.Digest, want int64, open func(context.Context, digest.Digest) (io.ReadSeekCloser, int64, error),
) (io.ReadSeekCloser, int64, error) {
	b.deltas.NotePull()
	return b.downloads.OpenSized(ctx, d, want, open)
}

// HasLiveCopy reports whether a node that is up may hold d, which must be linked. It is false only if
// all such nodes deny having d, because a node that does not answer may merely be behind a busy link.
// A pushing client should then upload the blob again.
func (b *Blobs) HasLiveCopy(ctx context.Context, d digest.Digest) bool {
	return b.downloads.HasLiveCopy(ctx, d)
}

// HasProvenCopy reports whether a node that is up says that it holds d. Unlike HasLiveCopy it trusts
// neither the link nor silence, so it may cost a request to another zone. It is for callers that are about
// to call an image complete.
func (b *Blobs) HasProvenCopy(ctx context.Context, d digest.Digest) bool {
	return b.downloads.HasProvenCopy(ctx, d)
}

// HeldBy returns those of ds that a member, which may be this node, holds durably. With an error,
// the result may be partial.
func (b *Blobs) HeldBy(ctx context.Context, node string, ds []digest.Digest) ([]digest.Digest, error) {
	return b.downloads.HeldBy(ctx, node, ds)
}

// IsReceiving reports whether the download of d makes progress: its source has sent bytes within Patience.Link,
// or shows that it computes a delta or is throttled.
func (b *Blobs) IsReceiving(d digest.Digest) bool {
	return b.downloads.IsReceiving(d)
}

// SlowHolders returns the IDs of the nodes in this zone that have lately sent blobs far more slowly than other holders.
func (b *Blobs) SlowHolders() []string {
	return b.downloads.SlowHolders()
}

// Reconcile makes one pass over all local blobs and all blobs that the metadata requires:
//
//  1. It deletes garbage while it scans.
//  2. If the cache is too large, it evicts surplus copies whose owners confirm theirs.
//  3. It makes missing copies, at the repair rate and for at most Patience.Repair. If the scan is
//     long, this begins while it runs.
//
// Unfinished work, or a membership change during the pass, makes another pass due.
func (b *Blobs) Reconcile(ctx context.Context) error { return b.reconciler.RunPass(ctx) }

// Wake signals on Due that a reconcile pass should run.
func (b *Blobs) Wake() { b.reconciler.Wake() }

// Nudge triggers a reconcile pass on a member that lacks blobs, unless that member was nudged
// recently.
func (b *Blobs) Nudge(ctx context.Context, node string) { b.reconciler.Nudge(ctx, node) }

// Fetch downloads d to this node in the background, for a prefetch that no client waits for.
// Like any copy that a pull leaves, it can be evicted.
func (b *Blobs) Fetch(ctx context.Context, repo string, d digest.Digest) error {
	return b.reconciler.Prefetch(ctx, repo, d)
}

// Keep downloads, at the repair rate, those of ds for which this node is a keeper of the zone and has
// no copy. It is meant for blobs that were just referenced. It returns the errors of failed
// downloads, which the next reconcile pass retries. It skips blobs that this node owns in the ring,
// because their push is already replicating them.
func (b *Blobs) Keep(ctx context.Context, repo string, ds []digest.Digest) error {
	return b.reconciler.KeepPinned(ctx, repo, ds)
}

// Garbage lists up to n local copies that a pass would delete now because nothing references them.
// It does not list copies that would be evicted, because their blobs remain in the mesh.
func (b *Blobs) Garbage(ctx context.Context, n int) ([]Candidate, error) {
	return b.reconciler.ListGarbage(ctx, n)
}

// Purge deletes the unreferenced local copies without waiting for the grace period, and returns the
// bytes freed. fence replaces the grace period: once it returns, each blob placed before it is
// either referenced in this replica, or must be placed again, which marks it as used.
func (b *Blobs) Purge(ctx context.Context, fence func(context.Context) error) (freed int64, err error) {
	return b.reconciler.PurgeGarbage(ctx, fence)
}

// Failures returns why this node could not download blobs that it still lacks, latest first. It
// omits a failure while a new download of the blob is making progress.
func (b *Blobs) Failures() []Failure { return b.reconciler.ListFailures() }

// RetryWithRoom triggers a pass, and clears the disk-full failures, once fits reports room for all
// blobs that did not fit. It is rate-limited, because a quota may refuse the blobs again after their
// bytes have crossed a link.
func (b *Blobs) RetryWithRoom(fits func(bytes int64) bool) { b.reconciler.RetryWithRoom(fits) }

// HasRepeatedPushes reports whether this node keeps saved blobs for some minutes, because they were pushed again.
func (b *Blobs) HasRepeatedPushes() bool { return b.reconciler.HasRepeatedPushes() }

// Due returns a channel that is ready when a reconcile pass should run soon. Several triggers are
// merged into one signal. The receiver decides how soon and how often to run passes.
func (b *Blobs) Due() <-chan struct{} {
	return b.reconciler.Due()
}

// GarbageOf returns the result of Garbage on the given member.
func (b *Blobs) GarbageOf(ctx context.Context, node string, n int) (list []Candidate, err error) {
	return b.reconciler.GarbageOf(ctx, node, n)
}

// Traffic returns the bytes that this node has received from other zones and sent to them, sorted by
// route. Each byte is received by one node and sent by one, so the sum of either list over all nodes
// is the mesh's total.
func (b *Blobs) Traffic() (received, sent []Traffic) {
	return b.links.Traffic()
}

// CheckZoneOf checks in the background whether the zone of node has vanished, and if so has this zone
// ask it last for blobs. It is for a client that already waits for node, so that the client does not
// wait for the same zone again when it pulls the layers. The check needs a third zone that answers.
func (b *Blobs) CheckZoneOf(node string) {
	b.silentZones.CheckZoneOf(node)
}

// ServeClient answers a client's GET of the blob d with a delta, if the client accepts one and one
// can be made. Otherwise it returns false, and the caller must send the blob.
//
// readable reports whether the client may read a blob. Bases that it may not read are ignored
// without a lookup: a delta reveals which parts of its base are in d, and even the reason for no
// delta can reveal that the mesh has the base.
func (b *Blobs) ServeDelta(
	w http.ResponseWriter, r *http.Request, d digest.Digest, size int64, readable func(digest.Digest) bool, open oci.BlobOpener,
) bool {
	return b.deltas.ServeClient(w, r, d, size, readable, open)
}

// EncodeDeltaInFormats returns the smallest delta for a blob of repo, from bases that the receiver has. It returns nil
// if no delta is shorter than the blob. The receiver cannot fall back to the blob, so each delta has been rebuilt once.
// formats is the receiver's result of ListDeltaFormats; without any, the delta has the format that every receiver reads.
func (b *Blobs) EncodeDeltaInFormats(
	ctx context.Context, repo string, blob oci.Descriptor, receiverHas map[digest.Digest]bool, formats []string,
) (*DeltaFile, error) {
	return b.deltas.EncodeDelta(ctx, repo, blob, receiverHas, formats)
}

// ListDeltaFormats returns the names of the formats that Blobs.OpenDelta reads.
func ListDeltaFormats() []string { return deltas.ListFileFormats() }

// OpenDelta returns the blob of the given size that a delta from EncodeDeltaInFormats yields. It first reads all of
// content, so that a reader which verifies it fails before anything is decoded. The caller must verify the
// blob's digest, and close it.
func (b *Blobs) OpenDelta(ctx context.Context, content io.Reader, size int64, bases []digest.Digest) (io.ReadCloser, error) {
	return b.deltas.OpenDelta(ctx, content, size, bases)
}

// Deltas returns the sorted outcomes for the layers that this node received from other zones, and
// the bytes that deltas saved on each route.
func (b *Blobs) Deltas() (list []DeltaResult, saved []Traffic) {
	return b.deltas.Results()
}

// ServedDeltas returns how this node has answered the requests of other meshes for deltas, by their result.
func (b *Blobs) ServedDeltas() map[string]deltas.ServedDeltas { return b.deltas.ServedResults() }

type (
	// DeltaEstimator tells what blobs will take on the link to another mesh.
	DeltaEstimator = deltas.Estimator
	// DeltaReceiver describes that mesh.
	DeltaReceiver = deltas.RemoteReceiver
)

// NewDeltaEstimator returns an estimator that encodes each delta once. It is not safe for concurrent use.
func (b *Blobs) NewDeltaEstimator() *DeltaEstimator { return b.deltas.NewEstimator() }

// Stats returns a snapshot of the counters.
func (b *Blobs) Stats() Stats { return b.self.Stats.Snapshot() }
