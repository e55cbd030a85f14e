package state

import (
	"bytes"
	"sync"

	"github.com/cockroachdb/pebble/v2"
)

const (
	tagCacheBytes    = 4 << 20 // approximate size limit of the cache
	tagCacheOverhead = 512     // estimated bytes per entry, in addition to the body
)

// tagCache caches manifests by tag, because most requests are for a few tags. It never disagrees
// with the database: entries are invalidated before a write becomes visible, and a read that
// overlapped a write is not cached.
//
// A write invalidates its whole repository. That is more than necessary, but keeps the cache
// independent of the rules that change tags and manifests.
type tagCache struct {
	mu         sync.Mutex
	repos      map[string]map[string]Manifest // by repository and tag
	size       int                            // approximate total, in bytes
	generation uint64                         // incremented before and after each write, so odd during one
}

// get returns the cached manifest of a tag. After a miss, pass generation to put.
func (h *tagCache) get(repo, tag string) (m Manifest, ok bool, generation uint64) {
	h.mu.Lock()
	defer h.mu.Unlock()
	m, ok = h.repos[repo][tag]
	return m, ok, h.generation
}

// put caches m, unless a write has overlapped the time since get returned generation. A full cache
// is emptied; popular tags return quickly.
func (h *tagCache) put(repo, tag string, m Manifest, generation uint64) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if generation != h.generation || generation%2 != 0 {
		return
	}
	if h.repos == nil || h.size > tagCacheBytes {
		h.repos, h.size = map[string]map[string]Manifest{}, 0
	}
	if h.repos[repo] == nil {
		h.repos[repo] = map[string]Manifest{}
	}
	if _, ok := h.repos[repo][tag]; !ok { // concurrent readers may put the same tag
		h.size += len(m.Body) + tagCacheOverhead
	}
	h.repos[repo][tag] = m
}

// beginWrite invalidates the repositories that b changes, or everything if b is nil because the
// database is being replaced. Call it before the write, and endWrite after it.
func (h *tagCache) beginWrite(b *pebble.Batch) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.generation++
	if b == nil {
		h.repos = nil
		return
	}
	if len(h.repos) == 0 {
		return
	}
	for writes := b.Reader(); ; {
		_, key, _, ok, err := writes.Next()
		if err != nil { // Commit will report the error
			h.repos = nil
		}
		if !ok {
			return
		}
		if len(key) > 0 && key[0] == keyRepo {
			repo, _, _ := bytes.Cut(key[1:], []byte{0})
			h.invalidateRepo(string(repo))
		}
	}
}

func (h *tagCache) invalidateRepo(repo string) {
	for _, m := range h.repos[repo] {
		h.size -= len(m.Body) + tagCacheOverhead
	}
	delete(h.repos, repo)
}

// endWrite allows caching again after beginWrite.
func (h *tagCache) endWrite() {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.generation++
}
