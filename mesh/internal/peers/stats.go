package peers

import "sync"

// Stats counts what a node has done with blobs since it started.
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

// Counters guards the current Stats.
type Counters struct {
	mu      sync.Mutex
	current Stats
}

// Update calls f on the counters under the lock, so f must not block.
func (c *Counters) Update(f func(*Stats)) {
	c.mu.Lock()
	defer c.mu.Unlock()
	f(&c.current)
}

// Snapshot returns the current values.
func (c *Counters) Snapshot() Stats {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.current
}
