package mesh

import "sync"

// Stats is what a Blobs has done since it was made.
type Stats struct {
	FetchServed int64 // requests for a blob that a peer began to serve
	FetchDenied int64 // that a peer answered with not having it
	FetchFailed int64 // that no peer answered, or not in time

	MissUnknown     int64 // misses proved: every member denied having the blob
	MissUnavailable int64 // misses that could not be proved
	PassedThrough   int64 // blobs served without a local copy, the disk being full

	GatewayServed int64 // fetches that this zone's gateway served
	GatewayFills  int64 // downloads begun here because a node of the zone asked

	BytesFromPeers int64
	BytesToPeers   int64

	CopiesPlaced int64 // copies that a peer made or already had
	CopiesHeld   int64 // of these, those it already had
	CopiesFailed int64 // attempts that failed
	PlaceShort   int64 // pushes refused because too few copies could be made

	UploadsForwarded int64 // upload requests passed to the upload's home

	Passes       int64 // of Reconcile, begun
	Dropped      int64 // copies of garbage that went
	DroppedBytes int64
	Evicted      int64 // copies that went since they took too much space
	EvictedBytes int64
	Repaired     int64 // blobs of which missing copies were made
	RepairFailed int64 // blobs of which they could not be made in a pass
}

// statsCounters is the live Stats.
type statsCounters struct {
	mu      sync.Mutex
	current Stats
}

// update has f, which waits for nothing, change the figures.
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

// Stats returns the figures of now.
func (b *Blobs) Stats() Stats { return b.stats.snapshot() }
