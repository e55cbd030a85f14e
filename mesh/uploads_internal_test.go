package mesh

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"path"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/mesh/internal/peers"
	"github.com/flotilla-registry/flotilla/mesh/internal/peerstest"
)

// FuzzUploadID: what a client writes as an id never becomes a host or a path
// but those of a member's uploads.
func FuzzUploadID(f *testing.F) {
	const member = "6fa459ea-ee8a-4ca4-894e-db77e160355e"
	for _, s := range []string{"", ".", "..", "a." + member, "../../x." + member, "a.b." + member, member, "a." + member + "/", "%2e." + member, "a.localhost"} {
		f.Add(s)
	}
	b := &Blobs{self: &peers.Self{ID: "here", Members: peerstest.Members{{ID: member}}}}
	f.Fuzz(func(t *testing.T, id string) {
		h, err := b.findUploadHome(oci.Upload{ID: id})
		if err != nil {
			return
		}
		u, err := url.Parse("https://" + h.node + "/uploads/" + url.PathEscape(h.ID))
		if err != nil || (!h.isLocal && u.Host != member) || path.Dir(path.Clean(u.Path)) != "/uploads" {
			t.Fatalf("%q leads to %v, %v", id, u, err)
		}
	})
}

// The one upload of an uploadDisk, under the ID that the disk knows and under the ID that the client knows.
var (
	diskUpload   = oci.Upload{Repo: "app", ID: "1"}
	clientUpload = oci.Upload{Repo: "app", ID: "1.a0"}
)

// uploadDisk is a Local that keeps diskUpload in memory. Its operations fail with the errors that are set.
type uploadDisk struct {
	oneBlobDisk
	content      string
	spare, total int64
	onFinish     func()

	startErr, appendErr, sizeErr, cancelErr, moveErr, roomErr error

	movedTo      string
	cancelled    []oci.Upload
	measurements int // calls of SpareRoom
	openFiles    int
}

func (s *uploadDisk) Start(context.Context, string, digest.Algorithm) (string, error) {
	return "2", s.startErr
}

func (s *uploadDisk) Size(_ context.Context, u oci.Upload) (int64, error) {
	if u != diskUpload {
		return 0, oci.ErrUploadUnknown
	}
	return int64(len(s.content)), s.sizeErr
}

func (s *uploadDisk) Append(_ context.Context, u oci.Upload, off int64, r io.Reader) (int64, error) {
	switch {
	case u != diskUpload:
		return 0, oci.ErrUploadUnknown
	case s.appendErr != nil:
		return 0, s.appendErr
	case off >= 0 && off != int64(len(s.content)):
		return 0, oci.ErrUploadOutOfOrder
	case r == nil:
		return int64(len(s.content)), nil
	}
	chunk, err := io.ReadAll(r)
	s.content += string(chunk)
	return int64(len(s.content)), err
}

func (s *uploadDisk) Finish(ctx context.Context, u oci.Upload, off int64, r io.Reader, d digest.Digest) (int64, error) {
	if s.onFinish != nil {
		s.onFinish()
	}
	size, err := s.Append(ctx, u, off, r)
	if err == nil && d != digest.FromString(s.content) {
		return 0, oci.ErrDigestInvalid
	}
	return size, err
}

func (s *uploadDisk) Cancel(_ context.Context, u oci.Upload) error {
	s.cancelled = append(s.cancelled, u)
	return s.cancelErr
}

func (s *uploadDisk) MoveUpload(u oci.Upload, to string) (string, error) {
	if u != diskUpload {
		return "", oci.ErrUploadUnknown
	}
	if s.moveErr != nil {
		return "", s.moveErr
	}
	s.movedTo = cmp.Or(s.movedTo, to)
	return s.movedTo, nil
}

func (s *uploadDisk) SpareRoom() (spare, total int64, err error) {
	s.measurements++
	return s.spare, s.total, s.roomErr
}

func (s *uploadDisk) SpillUpload(_ context.Context, u oci.Upload, keep int64, send func(io.Reader) (string, error)) (io.ReadCloser, string, error) {
	if u != diskUpload {
		return nil, "", oci.ErrUploadUnknown
	}
	to, err := send(strings.NewReader(s.content[:keep]))
	if err != nil {
		return nil, "", err
	}
	s.movedTo = to
	s.openFiles++
	return spilledFile{strings.NewReader(s.content[keep:]), s}, to, nil
}

// spilledFile is the unacknowledged bytes of an upload that has left disk.
type spilledFile struct {
	io.Reader
	disk *uploadDisk
}

func (f spilledFile) Close() error {
	f.disk.openFiles--
	return nil
}

// uploadOwners stands for all members but a0. Each gives a new upload the local ID 2.
type uploadOwners struct {
	fullNodes  string // these refuse to start an upload
	failsWrite bool

	mu       sync.Mutex
	requests []string
}

func (o *uploadOwners) serve(w http.ResponseWriter, r *http.Request) error {
	query := r.URL.Query()
	isStart := r.URL.Path == "/uploads/"
	if query.Get("repo") != "app" || (isStart && query.Get("algorithm") != "sha256") {
		return oci.ErrUploadInvalid
	}

	request := r.Method + " " + r.Host + strings.TrimPrefix(r.URL.Path, "/uploads")
	for _, key := range []string{"off", "length", "digest"} {
		if query.Has(key) {
			request += " " + key + "=" + query.Get(key)
		}
	}
	var body []byte
	if r.Body != nil {
		body, _ = io.ReadAll(r.Body) // a short body shows in the request
	}
	if len(body) > 0 {
		request += fmt.Sprintf(" %q", body)
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	o.requests = append(o.requests, request)

	switch {
	case isStart && slices.Contains(strings.Fields(o.fullNodes), r.Host):
		return oci.ErrDiskFull
	case isStart:
		return peers.WriteJSON(w, uploadStartResponse{ID: "2." + r.Host})
	case o.failsWrite && r.Method == http.MethodPatch:
		return oci.ErrDiskFull
	}
	return peers.WriteJSON(w, uploadSizeResponse{Size: int64(len(body))})
}

// listRequests returns the requests so far, in their order.
func (o *uploadOwners) listRequests() string {
	o.mu.Lock()
	defer o.mu.Unlock()
	return strings.Join(o.requests, ", ")
}

// stageDiskUpload gives diskUpload a stream to another node, and returns a flag that its abort sets.
func stageDiskUpload(b *Blobs) (isAborted *bool) {
	isAborted = new(bool)
	stream := &stageStream{abort: func() { *isAborted = true }}
	b.stagedUploads.byKey = map[string]stagedUpload{diskUpload.ID: {streams: []*stageStream{stream}}}
	return isAborted
}

func TestRemoteUploadNeedsAnIDOfItsNode(t *testing.T) {
	for _, row := range []struct {
		name, response, want string
	}{
		{name: "its own ID", response: `{"id":"2.a1"}`, want: "2.a1"},
		{name: "another node's ID", response: `{"id":"2.a2"}`},
		{name: "a longer node name", response: `{"id":"2.aa1"}`},
		{name: "no ID", response: `{}`},
		{name: "its own ID in an invalid response", response: `{"id":"2.a1","id":2}`},
	} {
		synctest.Test(t, func(t *testing.T) {
			b := newLoneBlobs(t, newRing("a0 a1 a2"), &uploadDisk{}, func(w http.ResponseWriter, _ *http.Request) error {
				_, err := io.WriteString(w, row.response)
				return err
			})

			id, err := b.startRemoteUpload(t.Context(), "a1", "app", digest.SHA256)
			if id != row.want || errors.Is(err, oci.ErrUnavailable) != (row.want == "") {
				t.Errorf("a1 starts an upload with %s: got %q and %v, want %q, or ErrUnavailable without an ID", row.name, id, err, row.want)
			}
		})
	}
}

func TestLocalUploadWorksWhateverTheRingSaysOfThisNode(t *testing.T) {
	for _, nodes := range []string{"a1", "a0:down a1"} {
		synctest.Test(t, func(t *testing.T) {
			b := newLoneBlobs(t, newRing(nodes), &uploadDisk{content: "abc"}, nil)

			if size, err := b.Size(t.Context(), clientUpload); size != 3 || err != nil {
				t.Errorf("the size of an upload at a0, in the ring %q: got %d and %v, want 3", nodes, size, err)
			}
		})
	}
}

func TestStagedCopiesEndOnlyWithTheirUpload(t *testing.T) {
	appendChunk := func(b *Blobs) (int64, error) {
		return b.Append(context.Background(), clientUpload, 0, strings.NewReader(testBlob))
	}
	finish := func(b *Blobs) (int64, error) {
		return b.Finish(context.Background(), clientUpload, 0, strings.NewReader(testBlob), testDigest)
	}
	cancel := func(b *Blobs) (int64, error) { return 0, b.Cancel(context.Background(), clientUpload) }

	for _, row := range []struct {
		name        string
		request     func(*Blobs) (int64, error)
		diskErr     error
		wantAborted bool
	}{
		{name: "a chunk that fills the disk", request: appendChunk, diskErr: oci.ErrDiskFull, wantAborted: true},
		{name: "a broken chunk", request: appendChunk, diskErr: oci.ErrUploadInvalid},
		{name: "a wrong digest", request: finish, diskErr: oci.ErrDigestInvalid, wantAborted: true},
		{name: "a broken last chunk", request: finish, diskErr: oci.ErrUploadInvalid},
		{name: "a cancellation", request: cancel, wantAborted: true},
		{name: "a refused cancellation", request: cancel, diskErr: oci.ErrUploadInvalid},
	} {
		synctest.Test(t, func(t *testing.T) {
			b := newLoneBlobs(t, newRing("a0 a1"), &uploadDisk{appendErr: row.diskErr, cancelErr: row.diskErr}, nil)
			isAborted := stageDiskUpload(b)

			if size, err := row.request(b); size != 0 || !errors.Is(err, row.diskErr) || *isAborted != row.wantAborted {
				t.Errorf("%s: got size %d, %v and an aborted stream: %t; want 0, %v and %t", row.name, size, err, *isAborted, row.diskErr, row.wantAborted)
			}
		})
	}
}

func TestUploadIsProtectedBeforeItIsCommitted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		disk := &uploadDisk{}
		b := newLoneBlobs(t, newRing("a0"), disk, nil)
		isProtected := false
		disk.onFinish = func() { isProtected = b.reconciler.HasRepeatedPushes() }

		if _, err := b.Finish(t.Context(), clientUpload, 0, strings.NewReader(testBlob), testDigest); err != nil || !isProtected {
			t.Errorf("finishing an upload: got %v, and the push was noted before the commit: %t; want nil and true", err, isProtected)
		}
	})
}

// fillingDisk is full once a Put has written enough bytes to be streamed to other nodes.
type fillingDisk struct {
	oneBlobDisk
	onFull func()
}

type zeroFile struct{}

func (zeroFile) ReadAt(p []byte, _ int64) (int, error) {
	clear(p)
	return len(p), nil
}

func (zeroFile) Close() error { return nil }

func (s *fillingDisk) Put(_ context.Context, _ digest.Digest, _ int64, r io.Reader) error {
	r.(observedBody).ObserveWrite(0, minStagedSize, func() (growingFile, error) { return zeroFile{}, nil })
	s.onFull()
	return oci.ErrDiskFull
}

func TestStagedCopiesEndWithAFailedPut(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		disk := &fillingDisk{oneBlobDisk: oneBlobDisk{isEmpty: true}}
		b := newLoneBlobs(t, newRing("a0 a1"), disk, func(_ http.ResponseWriter, r *http.Request) error {
			_, err := io.Copy(io.Discard, r.Body)
			return err
		})
		countStaged := func() int {
			b.stagedUploads.mu.Lock()
			defer b.stagedUploads.mu.Unlock()
			return len(b.stagedUploads.byKey)
		}
		var stagedBefore int
		disk.onFull = func() { stagedBefore = countStaged() }

		err := b.Put(t.Context(), testDigest, 2*minStagedSize, strings.NewReader(""))
		if stagedAfter := countStaged(); !errors.Is(err, oci.ErrDiskFull) || stagedBefore != 1 || stagedAfter != 0 {
			t.Errorf("a Put fails with %v, and leaves %d of %d staged uploads; want ErrDiskFull, and 0 of 1", err, stagedAfter, stagedBefore)
		}
	})
}
