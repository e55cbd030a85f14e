//go:build linux && amd64

package promises

import (
	"cmp"
	"maps"
	"net/http"
	"net/http/httptest"
	"regexp"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/deploy/test/fakes3"
)

const (
	bucketURL  = "s3://bucket"
	blobPrefix = "blobs/sha256/"
)

// fault is how the bucket answers for one object or for all. "" is none.
type fault string

const (
	faultRefusing  fault = "refusing"
	faultForbidden fault = "forbidden"
	faultSilent    fault = "silent"
	faultArchived  fault = "archived"
	faultExpiring  fault = "expiring"
	faultBreaking  fault = "breaking" // the next download ends halfway, and those of the following breakPeriod are refused
)

// breakPeriod exceeds the time after which a download gives up on a blob that no node holds.
const breakPeriod = 10 * time.Second

// bucketServer is the centre's S3 server, with its faults.
type bucketServer struct {
	*httptest.Server
	store *fakes3.Server
	trap  atomic.Pointer[trap]

	downloads atomic.Int64 // of whole objects, by nodes
	pruned    atomic.Int64 // sound objects of blobs that were deleted

	mu       sync.Mutex
	faults   map[string]fault // by key; "" stands for all
	brokenAt time.Time        // when faultBreaking has ended a download
}

// trap withholds the answer to a saver's first request that matches, after that has taken effect.
type trap struct {
	request  *regexp.Regexp
	caught   chan struct{}
	released chan struct{}
}

func startBucket() *bucketServer {
	b := &bucketServer{store: fakes3.New(), faults: map[string]fault{}}
	b.Server = httptest.NewServer(b)
	return b
}

func objectKey(d digest.Digest) string { return blobPrefix + d.Encoded() }

func (b *bucketServer) setFault(key string, f fault) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.faults[key] = f
	b.brokenAt = time.Time{}
}

func (b *bucketServer) endFaults() {
	b.mu.Lock()
	defer b.mu.Unlock()
	clear(b.faults)
}

func (b *bucketServer) findFault(key string) fault {
	b.mu.Lock()
	defer b.mu.Unlock()
	f := cmp.Or(b.faults[""], b.faults[key])
	switch {
	case f != faultBreaking || b.brokenAt.IsZero():
		return f
	case time.Since(b.brokenAt) < breakPeriod:
		return faultRefusing
	}
	return ""
}

func (b *bucketServer) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	key := strings.TrimPrefix(r.URL.Path, "/bucket/")
	switch f := b.findFault(key); {
	case f == faultSilent:
		for b.findFault(key) == faultSilent && r.Context().Err() == nil {
			time.Sleep(100 * time.Millisecond)
		}
		panic(http.ErrAbortHandler)
	case f == faultRefusing:
		fakes3.Refuse(w, http.StatusServiceUnavailable, "SlowDown")
	case f == faultForbidden:
		fakes3.Refuse(w, http.StatusForbidden, "AccessDenied")
	case f == faultArchived && r.Method == http.MethodGet:
		fakes3.Refuse(w, http.StatusForbidden, "InvalidObjectState")
	default:
		b.serveFromStore(w, r, key, f)
	}
}

func (b *bucketServer) serveFromStore(w http.ResponseWriter, r *http.Request, key string, f fault) {
	if hash, isBlob := strings.CutPrefix(key, blobPrefix); isBlob && r.Method == http.MethodDelete && b.isSound(digest.Digest("sha256:"+hash)) {
		b.pruned.Add(1)
	}
	answer := httptest.NewRecorder()
	b.store.ServeHTTP(answer, r)
	isSaver := r.Header.Get("Authorization") != ""
	request := r.Method + " " + cmp.Or(key, "?"+r.URL.RawQuery)
	if t := b.trap.Load(); t != nil && isSaver && t.request.MatchString(request) && b.trap.CompareAndSwap(t, nil) {
		close(t.caught)
		<-t.released
	}
	isDownload := !isSaver && strings.HasPrefix(key, blobPrefix) && strings.HasPrefix(answer.Header().Get("Content-Range"), "bytes 0-")
	if isDownload {
		b.downloads.Add(1)
	}
	if isDownload && f == faultBreaking {
		b.mu.Lock()
		b.brokenAt = time.Now()
		b.mu.Unlock()
		answer.Body.Truncate(answer.Body.Len() / 2)
	}
	if f == faultExpiring {
		w.Header().Set("X-Amz-Expiration", `expiry-date="Fri, 01 Jan 2100 00:00:00 GMT", rule-id="all"`)
	}
	maps.Copy(w.Header(), answer.Header())
	w.WriteHeader(answer.Code)
	_, _ = answer.Body.WriteTo(w) // the client may have been killed
}

// readObject returns nil if the bucket lacks d.
func (b *bucketServer) readObject(d digest.Digest) []byte {
	b.store.Lock()
	defer b.store.Unlock()
	return b.store.Objects[objectKey(d)].Body
}

// replaceObject deletes the object of d if body is nil.
func (b *bucketServer) replaceObject(d digest.Digest, body []byte) {
	b.store.Lock()
	defer b.store.Unlock()
	delete(b.store.Objects, objectKey(d))
	if body != nil {
		b.store.Objects[objectKey(d)] = fakes3.Object{Body: body, Modified: time.Now()}
	}
}

func (b *bucketServer) isSound(d digest.Digest) bool { return digest.FromBytes(b.readObject(d)) == d }

// hidesDamage reports whether only a read of all its bytes shows that the object of layer is damaged.
func (b *bucketServer) hidesDamage(layer blob) bool {
	return len(b.readObject(layer.Digest)) == len(layer.body) && !b.isSound(layer.Digest)
}

func (b *bucketServer) advanceClock(by time.Duration) {
	b.store.Lock()
	defer b.store.Unlock()
	b.store.Skew += by
}
