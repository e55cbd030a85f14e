package mesh

import "sync"

// Stats counts what a Blobs has done since it was created.
type Stats struct {
	FetchServed int64 // blob requests that a peer began to serve
	FetchDenied int64 // blob requests for which a peer lacked the blob
	FetchFailed int64 // blob requests that failed or timed out

	MissUnknown     int64 // proven misses: every member denied having the blob
	MissUnavailable int64 // misses that could not be proven
	PassedThrough   int64 // blobs served without a local copy because the disk was full

	GatewayServed int64 // blob requests that this zone's gateway served
	GatewayFills  int64 // downloads that this node started as the gateway for another node

	BytesFromPeers int64
	BytesToPeers   int64

	CopiesPlaced int64 // copies that a peer stored or already had
	CopiesHeld   int64 // offers of a copy that the peer already had
	CopiesFailed int64 // failed attempts to send a copy
	PlaceShort   int64 // pushes refused because too few copies could be made

	UploadsForwarded int64 // upload requests forwarded to the upload's home
	UploadsAdopted   int64 // uploads that moved to this node because it got their first bytes
	BytesStaged      int64 // bytes of this node's copies that arrived while the client was still uploading

	Passes       int64 // reconcile passes started
	Dropped      int64 // copies deleted as garbage
	DroppedBytes int64
	Evicted      int64 // copies deleted to free cache space
	EvictedBytes int64
	Repaired     int64 // blobs whose missing copies were made
	RepairFailed int64 // blobs whose missing copies could not be made in a pass
}

// statsCounters guards the current Stats.
type statsCounters struct {
	mu      sync.Mutex
	current Stats
}

// update calls f on the counters under the lock, so f must not block.
func (c *statsCounters) update(f func(*Stats)) {
	c.mu.Lock()
	defer c.mu.Unlock()
	f(&c.current)
}

func (c *statsCounters) snapshot() Stats {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.current
}

// Stats returns a snapshot of the counters.
func (b *Blobs) Stats() Stats { return b.stats.snapshot() }
