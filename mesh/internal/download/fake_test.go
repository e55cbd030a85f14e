package download

import (
	"bytes"
	"cmp"
	"context"
	"io"
	"maps"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/peer"
	"github.com/flotilla-registry/flotilla/mesh/internal/peers"
	"github.com/flotilla-registry/flotilla/mesh/internal/peerstest"
	"github.com/flotilla-registry/flotilla/mesh/internal/reconcile"
	"github.com/flotilla-registry/flotilla/mesh/ring"
)

// The fakes know one blob. Each of them may have a good copy of it, a damaged one, or none.
const (
	goodCopy    = "the bytes of a layer"
	flippedCopy = "the bytes of a laYer"
	shortCopy   = "the bytes of"
	blobSize    = int64(len(goodCopy))
)

var blobDigest = digest.FromString(goodCopy)

// fakeMember is another member of the mesh.
type fakeMember struct {
	ring.Node               // the default zone is a
	blob      string        // its copy, or "" for none
	err       error         // its answer to every request
	delay     time.Duration // before each answer
	breaksAt  int           // if positive, each body ends after so many bytes
}

// fakeMesh is the Service of the member "here" in zone a, with everything around it.
type fakeMesh struct {
	*Service
	disk   *fakeDisk
	object *fakeBucket

	mu       sync.Mutex
	members  map[string]*fakeMember
	requests map[memberRequest][]*http.Request
}

// memberRequest is a kind of request to a member. route is the last element of its path, or "blob" for the blob's own.
type memberRequest struct{ node, route string }

// newFakeMesh returns a mesh of "here", which owns no blobs, and others.
func newFakeMesh(t *testing.T, others ...fakeMember) *fakeMesh {
	m := &fakeMesh{disk: &fakeDisk{}, object: &fakeBucket{}, members: map[string]*fakeMember{}, requests: map[memberRequest][]*http.Request{}}
	nodes := peerstest.Members{{ID: "here", Zone: "a"}}
	for _, member := range others {
		member.Zone = cmp.Or(member.Zone, "a")
		nodes = append(nodes, member.Node)
		m.members[member.ID] = &member
	}

	m.Service = newTestService(t, nodes, m.serve)
	m.local = m.disk
	m.bucket = m.object
	m.reconciler = reconcile.New(reconcile.Config{Self: m.self})
	return m
}

// runSimulated runs a subtest in simulated time.
func runSimulated(t *testing.T, name string, test func(*testing.T)) {
	t.Helper()
	t.Run(name, func(t *testing.T) { synctest.Test(t, test) })
}

func named(id string) ring.Node { return ring.Node{ID: id} }

// serve answers a request as the member r.Host.
func (m *fakeMesh) serve(w http.ResponseWriter, r *http.Request) error {
	if err := r.Context().Err(); err != nil {
		return err
	}
	route := strings.TrimPrefix(r.URL.Path, "/blobs/")
	route = strings.TrimPrefix(route, blobDigest.String()+"/")
	if route == blobDigest.String() {
		route = "blob"
	}

	m.mu.Lock()
	kind := memberRequest{r.Host, route}
	m.requests[kind] = append(m.requests[kind], r)
	if member := m.members[r.Host]; route == "check" && member.blob != goodCopy {
		member.blob = ""
	}
	member := *m.members[r.Host]
	m.mu.Unlock()

	select {
	case <-time.After(member.delay):
	case <-r.Context().Done():
	}

	switch {
	case member.err != nil:
		return member.err
	case route == "holdings":
		holds := func(d digest.Digest) bool { return d == blobDigest && member.blob != "" }
		return peers.ServeHoldings(w, r, func(string, []digest.Digest) (func(digest.Digest) bool, error) { return holds, nil }, nil)
	case route != "blob":
		return oci.ErrUnsupported
	case member.blob == "":
		return oci.ErrBlobUnknown
	case member.breaksAt > 0:
		w = &breakingResponse{ResponseWriter: w, left: member.breaksAt}
	}
	http.ServeContent(w, r, "", time.Time{}, bytes.NewReader([]byte(member.blob)))
	return nil
}

// update changes a member while requests may be running.
func (m *fakeMesh) update(id string, change func(*fakeMember)) {
	m.mu.Lock()
	defer m.mu.Unlock()
	change(m.members[id])
}

// listAsked returns the sorted IDs of the members that have got a request for route.
func (m *fakeMesh) listAsked(route string) (ids []string) {
	synctest.Wait()
	m.mu.Lock()
	defer m.mu.Unlock()
	for request := range m.requests {
		if request.route == route {
			ids = append(ids, request.node)
		}
	}
	slices.Sort(ids)
	return ids
}

// listRequests returns the requests that a member has got for route.
func (m *fakeMesh) listRequests(node, route string) []*http.Request {
	synctest.Wait()
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.requests[memberRequest{node, route}]
}

func (m *fakeMesh) listSuspects() []string {
	return slices.Sorted(maps.Keys(m.suspects.forBlob(blobDigest)))
}

// readBlob opens the blob for a client, and reads all of it.
func (m *fakeMesh) readBlob(ctx context.Context, read oci.Read) (string, error) {
	f, _, err := m.Open(ctx, blobDigest, read)
	if err != nil {
		return "", err
	}
	defer f.Close()
	content, err := io.ReadAll(f)
	return string(content), err
}

// callRoute sends a request of the member "other" to one of this node's routes.
func (m *fakeMesh) callRoute(pattern string, d digest.Digest, query string, header http.Header) (*httptest.ResponseRecorder, error) {
	method, _, _ := strings.Cut(pattern, " ")
	r := httptest.NewRequestWithContext(peer.WithCaller(context.Background(), "other"), method, "/"+query, nil)
	r.SetPathValue("digest", d.String())
	maps.Copy(r.Header, header)
	w := httptest.NewRecorder()
	return w, m.Routes()[pattern](w, r)
}

// breakingResponse drops all but the first bytes of a body.
type breakingResponse struct {
	http.ResponseWriter
	left int
}

func (w *breakingResponse) Write(p []byte) (int, error) {
	n, err := w.ResponseWriter.Write(p[:min(len(p), w.left)])
	w.left -= n
	return n, err
}

// fakeFile is an open copy.
type fakeFile struct {
	*bytes.Reader
	isClosed bool
}

func newFakeFile(content string) *fakeFile {
	return &fakeFile{Reader: bytes.NewReader([]byte(content))}
}

func (f *fakeFile) Close() error {
	f.isClosed = true
	return nil
}

// fakeDisk is a Store whose downloads complete within the call that starts them.
type fakeDisk struct {
	Store
	blob         string // the stored copy, or "" for none
	hasEmptyFile bool   // an empty blob is a copy too
	lostBytes    int    // at the end of the copy, which Open does not notice

	readErr    error                 // of Open
	writeErr   error                 // of Full and of every download
	obtainErrs []error               // of the next calls of ObtainFrom, as when they join a download that fails
	onCheck    func(*fakeDisk) error // replaces the work of Check; may be nil

	checks  int    // calls of Check
	wasUsed bool   // Open was called, and not only Peek
	sender  Sender // of the last call of ObtainFrom
}

// storedCopyMu orders the changes of a fakeDisk's copy and the calls of Has, which progress reports make in the
// background. It is no field, because tables copy disks.
var storedCopyMu sync.Mutex

func (s *fakeDisk) Has(d digest.Digest) bool {
	storedCopyMu.Lock()
	defer storedCopyMu.Unlock()
	return d == blobDigest && (s.blob != "" || s.hasEmptyFile)
}

func (s *fakeDisk) replaceCopy(blob string) {
	storedCopyMu.Lock()
	defer storedCopyMu.Unlock()
	s.blob = blob
	s.hasEmptyFile = false
}

func (s *fakeDisk) CanRead(d digest.Digest) bool { return s.Has(d) }
func (s *fakeDisk) Full() error                  { return s.writeErr }

func (s *fakeDisk) Touch(d digest.Digest) (int64, bool) { return int64(len(s.blob)), s.Has(d) }

func (s *fakeDisk) Open(_ context.Context, d digest.Digest) (io.ReadSeekCloser, int64, error) {
	s.wasUsed = true
	return s.Peek(d)
}

func (s *fakeDisk) Peek(d digest.Digest) (io.ReadSeekCloser, int64, error) {
	if s.readErr != nil || !s.Has(d) {
		return nil, 0, cmp.Or[error](s.readErr, oci.ErrBlobUnknown)
	}
	return newFakeFile(s.blob[:len(s.blob)-s.lostBytes]), int64(len(s.blob)), nil
}

func (s *fakeDisk) Check(_ context.Context, d digest.Digest) error {
	s.checks++
	switch {
	case s.onCheck != nil:
		return s.onCheck(s)
	case !s.Has(d):
		return oci.ErrBlobUnknown
	case s.blob == goodCopy:
		return nil
	}
	s.replaceCopy("")
	return oci.ErrDigestInvalid
}

func (s *fakeDisk) FillFrom(ctx context.Context, d digest.Digest, from Sender) (io.ReadSeekCloser, int64, error) {
	if err := s.ObtainFrom(ctx, d, from); err != nil {
		return nil, 0, err
	}
	return s.Open(ctx, d)
}

func (s *fakeDisk) ObtainFrom(ctx context.Context, d digest.Digest, from Sender) error {
	s.sender = from
	if len(s.obtainErrs) > 0 {
		err := s.obtainErrs[0]
		s.obtainErrs = s.obtainErrs[1:]
		return err
	}
	if s.Has(d) {
		return nil
	}
	if s.writeErr != nil {
		return s.writeErr
	}

	var content bytes.Buffer
	for isComplete := false; !isComplete; {
		body, size, err := from.Next(ctx, int64(content.Len()))
		if err != nil {
			return err
		}
		_, _ = content.ReadFrom(body)
		_ = body.Close()
		isComplete = int64(content.Len()) == size
	}

	if digest.FromBytes(content.Bytes()) != d {
		from.Lied()
		return errSourceMismatch
	}
	s.replaceCopy(goodCopy)
	return nil
}

// fakeBucket serves no zone. Its zero value has no blobs.
type fakeBucket struct {
	isSaved      bool   // the metadata says that the bucket has the blob
	blob         string // the object, or "" for none
	err          error  // of OpenObject
	isUnreadable bool   // this node knows that it cannot read the bucket

	isSuspected bool
	body        *fakeFile // the last result of OpenObject
}

func (b *fakeBucket) Has(d digest.Digest) bool                        { return d == blobDigest && b.isSaved }
func (b *fakeBucket) MayHave(_ context.Context, d digest.Digest) bool { return b.Has(d) }
func (b *fakeBucket) ServesZone(string) bool                          { return false }
func (b *fakeBucket) SuspectObject(d digest.Digest)                   { b.isSuspected = d == blobDigest }

func (b *fakeBucket) IsReadable(_ context.Context, d digest.Digest) bool {
	return d == blobDigest && !b.isUnreadable
}

func (b *fakeBucket) ProbeObject(_ context.Context, d digest.Digest) bool {
	return d == blobDigest && b.blob != ""
}

func (b *fakeBucket) OpenObject(ctx context.Context, d digest.Digest, off int64) (io.ReadCloser, int64, error) {
	if b.err != nil || !b.ProbeObject(ctx, d) {
		return nil, 0, cmp.Or[error](b.err, oci.ErrBlobUnknown)
	}
	b.body = newFakeFile(b.blob[min(int(off), len(b.blob)):])
	return b.body, int64(len(b.blob)), nil
}

func (*fakeDisk) IsGrowing(io.Reader) bool { return false }
func (*fakeDisk) AllowRanges(io.Reader)    {}

func (*fakeDisk) SparseCopy(digest.Digest) (SparseCopy, error) { return nil, oci.ErrUnsupported }
