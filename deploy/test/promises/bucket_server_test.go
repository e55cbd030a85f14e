//go:build linux && amd64

package promises

import (
	"cmp"
	"fmt"
	"maps"
	"net/http"
	"net/http/httptest"
	"path"
	"regexp"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/test/fakes3"
)

const blobPrefix = "blobs/sha256/"

// fault is how the bucket answers for one object or for all. "" is none.
type fault string

const (
	faultRefusing  fault = "refusing"
	faultForbidden fault = "forbidden"
	faultSilent    fault = "silent"
	faultArchived  fault = "archived"
	faultMissing   fault = "missing" // the object is listed, but a download gets NoSuchKey
	faultExpiring  fault = "expiring"
	faultBreaking  fault = "breaking" // the next download ends halfway, and those of the following breakPeriod are refused
)

// breakPeriod exceeds the time after which a download gives up on a blob that no node holds.
const breakPeriod = 10 * time.Second

// bucketServer is the centre's S3 server, with its faults.
type bucketServer struct {
	*httptest.Server
	name  string // of the bucket
	store *fakes3.Server
	trap  atomic.Pointer[trap]
	// isRetired refuses the nodes. A saver that has not noticed a move can still write.
	isRetired atomic.Bool

	downloads atomic.Int64 // of whole objects, by nodes
	pruned    atomic.Int64 // sound objects of blobs that were deleted

	mu       sync.Mutex
	faults   map[string]fault       // by key; "" stands for all
	isTorn   map[digest.Digest]bool // see tearObject
	brokenAt time.Time              // when faultBreaking has ended a download
}

// trap withholds the answer to a saver's first request that matches, after that has taken effect.
type trap struct {
	request  *regexp.Regexp
	caught   chan struct{}
	released chan struct{}
}

func startBucket(name string) *bucketServer {
	b := &bucketServer{name: name, store: fakes3.New(), faults: map[string]fault{}, isTorn: map[digest.Digest]bool{}}
	b.Server = httptest.NewServer(b)
	return b
}

// startCopy starts a server with all objects but the damaged ones.
func (b *bucketServer) startCopy(name string) *bucketServer {
	copied := startBucket(name)
	b.store.Lock()
	defer b.store.Unlock()
	copied.store.Lock()
	defer copied.store.Unlock()

	copied.store.Skew = b.store.Skew
	for key, object := range b.store.Objects {
		if !strings.HasPrefix(key, blobPrefix) || key == objectKey(digest.FromBytes(object.Body)) {
			copied.store.Objects[key] = object
		}
	}
	return copied
}

func (b *bucketServer) folderURL() string { return "s3://" + b.name }

func isFromSaver(r *http.Request) bool { return r.Header.Get("Authorization") != "" }

func objectKey(d digest.Digest) string { return blobPrefix + d.Encoded() }

func parseObjectKey(key string) digest.Digest {
	return digest.Digest("sha256:" + strings.TrimPrefix(key, blobPrefix))
}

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

func (b *bucketServer) hasFaults() bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return len(b.faults) > 0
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
	key, isOwn := strings.CutPrefix(r.URL.Path, "/"+b.name+"/")
	r.URL.Path = "/bucket/" + key // the only name that the store knows
	switch f := b.findFault(key); {
	case !isOwn:
		fakes3.Refuse(w, http.StatusNotFound, "NoSuchBucket")
	case b.isRetired.Load() && !isFromSaver(r):
		panic(http.ErrAbortHandler)
	case f == faultSilent:
		for b.findFault(key) == faultSilent && r.Context().Err() == nil {
			time.Sleep(100 * time.Millisecond)
		}
		panic(http.ErrAbortHandler)
	case f == faultRefusing:
		fakes3.Refuse(w, http.StatusServiceUnavailable, "SlowDown")
	case f == faultForbidden:
		fakes3.Refuse(w, http.StatusForbidden, "AccessDenied")
	case f == faultMissing && r.Method == http.MethodGet:
		fakes3.Refuse(w, http.StatusNotFound, "NoSuchKey")
	case f == faultArchived && r.Method == http.MethodGet:
		fakes3.Refuse(w, http.StatusForbidden, "InvalidObjectState")
	default:
		b.serveFromStore(w, r, key, f)
	}
}

func (b *bucketServer) serveFromStore(w http.ResponseWriter, r *http.Request, key string, f fault) {
	d := parseObjectKey(key)
	if r.Method == http.MethodDelete && b.isSound(d) {
		b.pruned.Add(1)
	}
	answer := httptest.NewRecorder()
	b.store.ServeHTTP(answer, r)
	b.cutAtTear(answer, d)
	isSaver := isFromSaver(r)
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

// tearObject says whether the server notices damage in the middle of d's object. Like MinIO, it then ends each body there
// instead of sending a wrong byte.
func (b *bucketServer) tearObject(d digest.Digest, isTorn bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.isTorn[d] = isTorn
}

// endsEarly reports whether the object of d is torn, and has been neither replaced nor deleted since.
func (b *bucketServer) endsEarly(d digest.Digest) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.isTorn[d] && b.readObject(d) != nil && !b.isSound(d)
}

func (b *bucketServer) cutAtTear(answer *httptest.ResponseRecorder, d digest.Digest) {
	if !b.endsEarly(d) {
		return
	}

	start := 0
	_, _ = fmt.Sscanf(answer.Header().Get("Content-Range"), "bytes %d-", &start) // a whole object has no such header
	if length := len(b.readObject(d))/2 - start; length >= 0 {
		answer.Body.Truncate(min(length, answer.Body.Len()))
	}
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

func (b *bucketServer) findNewestSnapshot() (name string) {
	b.store.Lock()
	defer b.store.Unlock()
	for key := range b.store.Objects {
		if folder, isInfo := strings.CutSuffix(key, "/info.json"); isInfo {
			name = max(name, path.Base(folder))
		}
	}
	return name
}

func (b *bucketServer) advanceClock(by time.Duration) {
	b.store.Lock()
	defer b.store.Unlock()
	b.store.Skew += by
}
