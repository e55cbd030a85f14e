package bucket

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/iotest"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/deploy/test/simnet"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
)

// fakeObject is an object, and the way in which its server fails.
type fakeObject struct {
	content             string
	probeErr, openErr   error
	expires, isArchived bool
	cutAt               int64 // unless 0, no response passes this offset
	maxResponse         int64 // unless 0, each response breaks after so many bytes
	declaredSize        int64 // unless 0, the size that a download declares
}

// fakeServer is the Reader of one place. It records the requests for objects.
type fakeServer struct {
	owner     string
	markerErr error
	objects   map[digest.Digest]*fakeObject
	onRequest func() // called once, in the next request for an object or a listing

	listErr    error
	snapshot   string
	snapshotAt time.Time

	mu          sync.Mutex
	requests    []string
	markerReads int
	openBodies  int
}

func (s *fakeServer) record(request string) {
	s.mu.Lock()
	s.requests = append(s.requests, request)
	onRequest := s.onRequest
	s.onRequest = nil
	s.mu.Unlock()

	if onRequest != nil {
		onRequest()
	}
}

// takeRequests returns the requests since its last call.
func (s *fakeServer) takeRequests() string {
	requests := strings.Join(s.requests, ", ")
	s.requests = nil
	return requests
}

func (s *fakeServer) ReadOwner(context.Context) (string, bool, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.markerReads++
	return s.owner, false, s.markerErr
}

func (s *fakeServer) ProbeBlob(_ context.Context, d digest.Digest, size int64) (int64, bool, error) {
	s.record(fmt.Sprint("probe ", size))
	o := s.objects[d]
	if o == nil {
		return 0, false, fs.ErrNotExist
	}
	return int64(len(o.content)), o.expires, o.probeErr
}

func (s *fakeServer) OpenBlob(_ context.Context, d digest.Digest, off int64) (io.ReadCloser, int64, error) {
	s.record(fmt.Sprint("open ", off))
	o := s.objects[d]
	if o == nil {
		return nil, 0, fs.ErrNotExist
	}
	if o.openErr != nil {
		return nil, 0, o.openErr
	}

	size := int64(len(o.content))
	end := max(off, min(cmp.Or(o.cutAt, size), off+cmp.Or(o.maxResponse, size)))
	var body io.Reader = strings.NewReader(o.content[off:end])
	if end < size {
		body = io.MultiReader(body, iotest.ErrReader(errRefused))
	}
	s.countBodies(1)
	return fakeBody{body, s}, cmp.Or(o.declaredSize, size), nil
}

func (s *fakeServer) countBodies(n int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.openBodies += n
}

type fakeBody struct {
	io.Reader
	server *fakeServer
}

func (b fakeBody) Close() error {
	b.server.countBodies(-1)
	return nil
}

func (s *fakeServer) ProbeBlobIgnoring(ctx context.Context, d digest.Digest, size int64, _ []string) (int64, bool, error) {
	return s.ProbeBlob(ctx, d, size)
}

func (s *fakeServer) ListBlobs(_ context.Context, visit func(digest.Digest, int64, bool)) error {
	defer s.record("list")
	for _, d := range slices.Sorted(maps.Keys(s.objects)) {
		visit(d, int64(len(s.objects[d].content)), s.objects[d].isArchived)
	}
	return s.listErr
}

func (s *fakeServer) FindNewestSnapshot(context.Context) (string, time.Time, error) {
	return s.snapshot, s.snapshotAt, nil
}

// serverFixture is a mesh without blobs whose bucket is s3://one. Every other place is served by other.
type serverFixture struct {
	*fixture
	server, other *fakeServer
	held          map[digest.Digest][]string
	lastCopies    map[digest.Digest]bool
	locateErr     error

	mu       sync.Mutex
	recounts [][]digest.Digest
	wakes    int
}

// runWithServers runs a subtest in a serverFixture.
func runWithServers(t *testing.T, name string, test func(*testing.T, *serverFixture)) {
	t.Run(name, func(t *testing.T) {
		t.Parallel()
		simnet.Run(t, func(t *testing.T) {
			f := newServerFixture(t)
			f.must(f.apply("{url: s3://one}"))
			f.clearEvents()
			test(t, f)
		})
	})
}

// newServerFixture returns a serverFixture that has no bucket yet.
func newServerFixture(t *testing.T) *serverFixture {
	f := &serverFixture{fixture: newFixture(t), held: map[digest.Digest][]string{}, lastCopies: map[digest.Digest]bool{}}
	f.server = &fakeServer{owner: f.owner, objects: map[digest.Digest]*fakeObject{}}
	f.other = &fakeServer{owner: f.owner, objects: map[digest.Digest]*fakeObject{}}

	f.cfg.NewReader = func(spec admin.Bucket) (Reader, error) {
		if spec.URL == "" {
			return nil, errRefused
		}
		server := f.other
		if isSameServer(spec, admin.Bucket{URL: "s3://one"}) {
			server = f.server
		}
		return server, nil
	}
	f.cfg.LocateBlobs = func(_ context.Context, ds []digest.Digest) (map[digest.Digest][]string, error) {
		holders := map[digest.Digest][]string{}
		for _, d := range ds {
			holders[d] = f.held[d]
		}
		return holders, f.locateErr
	}
	f.cfg.FindLastCopies = func(ds []digest.Digest) ([]bool, error) { return []bool{f.lastCopies[ds[0]]}, nil }
	f.cfg.RecountBlobs = func(ds []digest.Digest) {
		f.mu.Lock()
		defer f.mu.Unlock()
		f.recounts = append(f.recounts, ds)
	}
	f.cfg.WakeRepair = func() {
		f.mu.Lock()
		defer f.mu.Unlock()
		f.wakes++
	}
	return f
}

// clearEvents lets the Service catch up, and forgets what it has sent and announced.
func (f *serverFixture) clearEvents() {
	f.currentFindings(f.current())
	f.recounts = nil
	f.wakes = 0
	f.otherHeard = nil
	f.server.requests = nil
	f.server.markerReads = 0
	f.takeCheckDue()
}

func (f *serverFixture) takeCheckDue() bool {
	select {
	case <-f.checkDue:
		return true
	default:
		return false
	}
}

// addBlob links a blob, and stores its object without a mark.
func (f *serverFixture) addBlob(content string) digest.Digest {
	d := digest.FromString(content)
	f.must(f.catalog.LinkBlob(f.t.Context(), "app", d, int64(len(content)), time.Now()))
	f.server.objects[d] = &fakeObject{content: content}
	return d
}

// addUnlinked is addBlob for a blob that only a manifest references, which claims the given size.
func (f *serverFixture) addUnlinked(content string, claimedSize int) digest.Digest {
	d := f.addBlob(content)
	body := fmt.Appendf(nil, `{"schemaVersion":2,"config":{"mediaType":"a/b","digest":%q,"size":%d},"layers":[]}`, d, claimedSize)
	manifest, err := oci.ParseManifest(oci.TypeImage, digest.FromBytes(body), body)
	f.must(err)
	manifest.Blobs[0].Size = int64(len(content))
	f.must(f.catalog.PutManifest(f.t.Context(), metadata.Put{Repo: "app", Manifest: manifest, Body: body}))
	_, err = f.catalog.UnlinkBlob(f.t.Context(), "app", d)
	f.must(err)
	return d
}

func (f *serverFixture) addLastCopy(content string) digest.Digest {
	d := f.addUnlinked(content, len(content))
	f.lastCopies[d] = true
	return d
}

// mark saves d with the snapshot s1, and returns it.
func (f *serverFixture) mark(d digest.Digest) digest.Digest {
	f.sendStep(admin.BucketSaveStep{ID: f.begin("s1").ID, Verified: []digest.Digest{d}})
	return d
}

func (f *serverFixture) addSaved(content string) digest.Digest { return f.mark(f.addBlob(content)) }

func (f *serverFixture) recordFault(d digest.Digest, found fault) {
	f.must(f.recordFaults(f.t.Context(), map[digest.Digest]fault{d: found}, f.catalog.Applied()))
	f.currentFindings(f.current())
}

func (f *serverFixture) recordedFault(d digest.Digest) fault {
	return f.currentFindings(f.current()).faults[d]
}

func (f *serverFixture) editRecord(change func(*saveRecord)) {
	f.must(f.interruptSave(f.t.Context(), f.current(), change))
	f.currentFindings(f.current())
}

func (f *serverFixture) readRecord() saveRecord {
	_, record, err := f.readSaves()
	f.must(err)
	return record
}

// noticeMarker makes the marker fail with err, and lets the Service read it.
func (f *serverFixture) noticeMarker(err error) {
	f.server.markerErr = err
	f.checkMarker(f.t.Context(), f.current(), 0)
}

func (f *serverFixture) hasOtherHeardNews() bool {
	return slices.ContainsFunc(f.otherHeard, func(req memberRequest) bool { return req.HasNews })
}

func completeMarks(r *saveRecord) { r.HasMarkedUnlinked = true }

// anyCause replaces the text of a fault's cause in comparisons.
const anyCause = "any cause"

func withAnyCause(f fault) fault {
	if f.Cause != "" {
		f.Cause = anyCause
	}
	return f
}
