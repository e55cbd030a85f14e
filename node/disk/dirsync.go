package disk

import "sync"

// dirSyncer implements group commit for directory syncs. A sync covers every rename that finished
// before it started, so all callers that arrive during one sync share the next.
type dirSyncer struct {
	syncDir func(path string) error
	stats   *counters

	mu     sync.Mutex
	byPath map[string]*dirSyncState // grows to one entry per shard
}

type dirSyncState struct {
	syncMu  sync.Mutex // held while a sync runs
	err     error      // error of the last sync, which is never retried; guarded by syncMu
	pending *syncBatch // the batch that has not started yet; guarded by dirSyncer.mu
	synced  bool       // a sync has succeeded since Open; guarded by dirSyncer.mu
}

// syncBatch is one directory sync, shared by all callers that wait for it.
type syncBatch struct {
	done chan struct{}
	err  error // valid after done is closed
}

// sync waits for a sync of the directory that starts after this call.
func (g *dirSyncer) sync(path string) error {
	dir, batch, first := g.joinBatch(path)
	if !first {
		g.stats.update(func(s *Stats) { s.FolderSyncsShared++ })
		<-batch.done
		return batch.err
	}
	dir.syncMu.Lock()
	defer dir.syncMu.Unlock()
	g.mu.Lock()
	dir.pending = nil // later callers need a new batch: they may rename after the sync below starts
	g.mu.Unlock()
	if dir.err == nil {
		g.stats.update(func(s *Stats) { s.FolderSyncs++ })
		dir.err = g.syncDir(path)
	}
	batch.err = dir.err
	g.mu.Lock()
	dir.synced = batch.err == nil
	g.mu.Unlock()
	close(batch.done)
	return batch.err
}

// syncOnce syncs the directory unless it has been synced since Open. That is enough to make the
// entries of an earlier process durable.
func (g *dirSyncer) syncOnce(path string) error {
	g.mu.Lock()
	dir := g.byPath[path]
	synced := dir != nil && dir.synced
	g.mu.Unlock()
	if synced {
		return nil
	}
	return g.sync(path)
}

// joinBatch returns the directory's pending batch, creating it if needed. The caller that creates it
// gets first == true and must run the sync.
func (g *dirSyncer) joinBatch(path string) (dir *dirSyncState, batch *syncBatch, first bool) {
	g.mu.Lock()
	defer g.mu.Unlock()
	dir = g.byPath[path]
	if dir == nil {
		if g.byPath == nil {
			g.byPath = map[string]*dirSyncState{}
		}
		dir = new(dirSyncState)
		g.byPath[path] = dir
	}
	if dir.pending != nil {
		return dir, dir.pending, false
	}
	dir.pending = &syncBatch{done: make(chan struct{})}
	return dir, dir.pending, true
}
