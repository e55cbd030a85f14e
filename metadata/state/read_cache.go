package state

import (
	"bytes"
	"strings"
	"sync"

	"github.com/cockroachdb/pebble/v2"
)

const (
	readCacheBytes    = 4 << 20 // approximate size limit of the cache
	readCacheOverhead = 512     // estimated bytes per entry, in addition to the body
)

// readCache caches manifests, and links to blobs that are not lost, because most requests are
// for a few images. It never disagrees with the database: entries are invalidated before a write
// becomes visible, and a read that overlapped a write is not cached.
//
// A write invalidates its whole repository. That is more than necessary, but keeps the cache
// independent of the rules that change tags, manifests and links.
type readCache struct {
	mu         sync.Mutex
	repos      map[string]map[string]cachedRead // by repository, and by tag, digest or prefixed digest; a tag has no colon
	size       int                              // approximate total, in bytes
	generation uint64                           // incremented before and after each write, so odd during one

	parsed parsedManifests // by digest, so that no write invalidates them
}

// repoExistsEntry takes the place of a tag or digest in the empty entry which says that a repository exists.
const repoExistsEntry = ""

// manifestEntryPrefix precedes the digest of a manifest, because a repository may also link a blob with that digest.
const manifestEntryPrefix = "@"

// cachedRead holds a manifest, or the link to a blob.
type cachedRead struct {
	manifest *Manifest // nil for a link
	link     linkRecord
}

func (r cachedRead) estimateSize() int {
	if r.manifest == nil {
		return readCacheOverhead
	}
	return len(r.manifest.Body) + readCacheOverhead
}

// get returns the entry of a tag or digest. After a miss, pass generation to put.
func (h *readCache) get(repo, reference string) (r cachedRead, ok bool, generation uint64) {
	h.mu.Lock()
	defer h.mu.Unlock()
	r, ok = h.repos[repo][reference]
	return r, ok, h.generation
}

// put caches r, unless a write was in progress at any time since get returned generation. A full cache is
// emptied first, which is cheap because popular images are soon cached again.
func (h *readCache) put(repo, reference string, r cachedRead, generation uint64) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if generation != h.generation || generation%2 != 0 {
		return
	}
	if h.repos == nil || h.size > readCacheBytes {
		h.repos = map[string]map[string]cachedRead{}
		h.size = 0
	}
	if h.repos[repo] == nil {
		h.repos[strings.Clone(repo)] = map[string]cachedRead{} // a copy does not keep the request's URL alive
	}
	if _, ok := h.repos[repo][reference]; !ok { // concurrent readers may put the same entry
		h.size += r.estimateSize()
		h.repos[repo][strings.Clone(reference)] = r
	}
}

// beginWrite invalidates the repositories that b changes. It invalidates everything if b marks a blob as
// lost, or is nil because the database is being replaced. Call it before the write, and endWrite after it.
func (h *readCache) beginWrite(b *pebble.Batch) {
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
		if err != nil || isLostKey(key) { // Commit will report the error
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

func (h *readCache) invalidateRepo(repo string) {
	for _, r := range h.repos[repo] {
		h.size -= r.estimateSize()
	}
	delete(h.repos, repo)
}

// endWrite allows caching again after beginWrite.
func (h *readCache) endWrite() {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.generation++
}
