package disk

import "sync"

// Stats holds a Store's counters since Open, and its current gauges.
type Stats struct {
	BytesWritten int64 // bytes written to files of any kind
	BlobsStored  int64 // successful commits

	BytesScrubbed   int64 // bytes read for verification
	BlobsBad        int64 // blobs quarantined for a wrong digest
	BlobsUnreadable int64 // blobs quarantined for read errors
	Quarantined     int64 // files currently in quarantine

	FileSyncs         int64
	FolderSyncs       int64
	FolderSyncsShared int64 // commits that shared another commit's directory sync

	FillsStarted    int64
	FillsFailed     int64
	FillsActive     int64
	SourcesReplaced int64 // sources that failed or stalled during a download
	SourcesLied     int64 // downloads that did not match their digest
	Followers       int64 // open readers of running downloads

	UploadsStarted int64
	UploadsExpired int64 // includes finished sessions
	UploadsOpen    int64

	DerivedBytes int64 // disk space that the cache of derived files takes now
}

// counters guards the Stats of a running Store.
type counters struct {
	mu      sync.Mutex
	current Stats
}

// update calls f with the lock held, so f must not block.
func (c *counters) update(f func(*Stats)) {
	c.mu.Lock()
	defer c.mu.Unlock()
	f(&c.current)
}

func (c *counters) snapshot() Stats {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.current
}

// Stats returns the current statistics. Each value is exact, but they are not one atomic snapshot.
func (s *Store) Stats() Stats {
	st := s.stats.snapshot()
	s.fills.mu.Lock()
	st.FillsActive = int64(len(s.fills.byDigest))
	s.fills.mu.Unlock()
	s.uploads.mu.Lock()
	st.UploadsOpen = int64(s.uploads.openCount)
	s.uploads.mu.Unlock()
	st.DerivedBytes = s.derived.bytes.Load()
	st.BytesWritten += s.derived.bytesWritten.Load()
	return st
}
