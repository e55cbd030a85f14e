package mesh

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"net/http"
	"net/http/httptest"
	"net/http/httptrace"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/iotest"
	"testing/synctest"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/peer"
	"github.com/flotilla-registry/flotilla/internal/progress"
	"github.com/flotilla-registry/flotilla/mesh/internal/peers"
	"github.com/flotilla-registry/flotilla/mesh/internal/peerstest"
	"github.com/flotilla-registry/flotilla/mesh/ring"
)

// recordingDisk is a Local that records the operations on uploads. Each fails with err, or reports 17 bytes.
type recordingDisk struct {
	uploadDisk
	err   error
	calls []string
}

func (s *recordingDisk) record(format string, args ...any) (int64, error) {
	s.calls = append(s.calls, fmt.Sprintf(format, args...))
	if s.err != nil {
		return 0, s.err
	}
	return 17, nil
}

func (s *recordingDisk) Start(ctx context.Context, repo string, alg digest.Algorithm) (string, error) {
	_, err := s.record("start %s %s length=%d", repo, alg, oci.ChunkLength(ctx))
	return "2", err
}

func (s *recordingDisk) Size(_ context.Context, u oci.Upload) (int64, error) {
	return s.record("size %s/%s", u.Repo, u.ID)
}

func (s *recordingDisk) Append(ctx context.Context, u oci.Upload, off int64, r io.Reader) (int64, error) {
	chunk, _ := io.ReadAll(r) // a short chunk shows in the record
	return s.record("append %s/%s off=%d length=%d %s", u.Repo, u.ID, off, oci.ChunkLength(ctx), chunk)
}

func (s *recordingDisk) Finish(ctx context.Context, u oci.Upload, off int64, r io.Reader, d digest.Digest) (int64, error) {
	chunk, _ := io.ReadAll(r) // a short chunk shows in the record
	return s.record("finish %s/%s off=%d length=%d %s %s", u.Repo, u.ID, off, oci.ChunkLength(ctx), chunk, d)
}

func (s *recordingDisk) Cancel(_ context.Context, u oci.Upload) error {
	_, err := s.record("cancel %s/%s", u.Repo, u.ID)
	return err
}

// newUploadHome returns the peer API of the member a1, which needs no other node for its copies.
func newUploadHome(t *testing.T, disk Local) peerstest.Handler {
	handler := newLoneBlobs(t, newRing("a1"), disk, nil, func(cfg *BlobsConfig) { cfg.ID = "a1" }).PeerHandler()
	return func(w http.ResponseWriter, r *http.Request) error {
		handler.ServeHTTP(w, r)
		return nil
	}
}

// uploadRequest is a client's request for the upload u at the node b.
type uploadRequest func(ctx context.Context, b *Blobs, u oci.Upload) (size int64, err error)

func requestSize(ctx context.Context, b *Blobs, u oci.Upload) (int64, error) {
	return b.Size(ctx, u)
}

func requestCancel(ctx context.Context, b *Blobs, u oci.Upload) (int64, error) {
	return 0, b.Cancel(ctx, u)
}

// newAppendRequest returns a request that sends "abc" at off, and announces length.
func newAppendRequest(off, length int64) uploadRequest {
	return func(ctx context.Context, b *Blobs, u oci.Upload) (int64, error) {
		return b.Append(oci.WithChunkLength(ctx, length), u, off, strings.NewReader("abc"))
	}
}

func requestFinish(ctx context.Context, b *Blobs, u oci.Upload) (int64, error) {
	return b.Finish(oci.WithChunkLength(ctx, 3), u, 14, strings.NewReader("abc"), testDigest)
}

func requestFinishWithoutBody(ctx context.Context, b *Blobs, u oci.Upload) (int64, error) {
	return b.Finish(ctx, u, 17, nil, testDigest)
}

func TestUploadRequestsReachOnlyTheDiskOfTheirHome(t *testing.T) {
	for _, row := range []struct {
		request  uploadRequest
		wantCall string
		wantSize int64
	}{
		{requestSize, "size app/1", 17},
		{requestCancel, "cancel app/1", 0},
		{requestFinish, "finish app/1 off=14 length=3 abc " + testDigest.String(), 17},
		{newAppendRequest(14, 1), "append app/1 off=14 length=1 abc", 17},
		{newAppendRequest(-1, -1), "append app/1 off=-1 length=-1 abc", 17},
		{newAppendRequest(math.MaxInt64, math.MaxInt64), "append app/1 off=9223372036854775807 length=9223372036854775807 abc", 17},
	} {
		for _, to := range []struct {
			id, nodes, wantDisk string
			wantErr             error // also the error of the disks
			wantForwarded       int64
		}{
			{id: "1.a0", nodes: "a0", wantDisk: "a0"},
			{id: "1.a0", nodes: "a0", wantDisk: "a0", wantErr: oci.ErrUploadOutOfOrder},
			{id: "1.a1", nodes: "a0 a1", wantDisk: "a1", wantForwarded: 1},
			{id: "1.a1", nodes: "a0 a1", wantDisk: "a1", wantForwarded: 1, wantErr: oci.ErrUploadOutOfOrder},
			{id: "1.a1", nodes: "a0 a1:down", wantErr: oci.ErrUploadUnknown},
			{id: "1.a1", nodes: "a0 a11", wantErr: oci.ErrUploadUnknown},
			{id: "1.a%", nodes: "a0 a%", wantForwarded: 1, wantErr: oci.ErrUploadUnknown}, // no valid host
		} {
			synctest.Test(t, func(t *testing.T) {
				disks := map[string]*recordingDisk{"a0": {err: to.wantErr}, "a1": {err: to.wantErr}}
				b := newLoneBlobs(t, newRing(to.nodes), disks["a0"], newUploadHome(t, disks["a1"]))
				name := fmt.Sprintf("%q for the upload %s in the ring %q", row.wantCall, to.id, to.nodes)
				wantSize := row.wantSize
				if to.wantErr != nil {
					wantSize = 0
				}

				size, err := row.request(t.Context(), b, oci.Upload{Repo: "app", ID: to.id})

				if size != wantSize || !errors.Is(err, to.wantErr) {
					t.Errorf("%s: got size %d and %v, want %d and %v", name, size, err, wantSize, to.wantErr)
				}
				if got := b.Stats().UploadsForwarded; int64(got) != to.wantForwarded {
					t.Errorf("%s: got %d forwarded requests, want %d", name, got, to.wantForwarded)
				}
				for node, disk := range disks {
					var want []string
					if node == to.wantDisk {
						want = []string{row.wantCall}
					}
					if !slices.Equal(disk.calls, want) {
						t.Errorf("%s: the disk of %s got %q, want %q", name, node, disk.calls, want)
					}
				}
			})
		}
	}
}

func TestInvalidForwardedUploadRequestDoesNotReachTheDisk(t *testing.T) {
	for _, row := range []struct {
		method, query string
		want          error
	}{
		{http.MethodPatch, "", oci.ErrUploadInvalid},
		{http.MethodPatch, "off=1a", oci.ErrUploadInvalid},
		{http.MethodPut, "digest=" + testDigest.String(), oci.ErrUploadInvalid},
		{http.MethodPut, "off=0&digest=sha256:abc", oci.ErrDigestInvalid},
	} {
		synctest.Test(t, func(t *testing.T) {
			disk := &recordingDisk{}
			w := httptest.NewRecorder()
			r := httptest.NewRequestWithContext(t.Context(), row.method, "/uploads/1?repo=app&"+row.query, strings.NewReader("abc"))

			newLoneBlobs(t, newRing("a0"), disk, nil).PeerHandler().ServeHTTP(w, r)

			if _, err := readUploadSize(w.Result()); !errors.Is(err, row.want) || len(disk.calls) > 0 {
				t.Errorf("%s with %q: got %v and the operations %q, want %v and none", row.method, row.query, err, disk.calls, row.want)
			}
		})
	}
}

func TestUploadStartsElsewhereOnlyWhileThisNodeDrains(t *testing.T) {
	for _, row := range []struct {
		name, nodes, want string
	}{
		{name: "this node stays", nodes: "a0 a1", want: "a0"},
		{name: "this node drains", nodes: "a0:drains a1", want: "a1"},
		{name: "the other drains too", nodes: "a0:drains a1:drains", want: "a0"},
		{name: "the other is down", nodes: "a0:drains a1:down", want: "a0"},
		{name: "the other is in another zone", nodes: "a0:drains b0", want: "a0"},
		{name: "one of many fits", nodes: "a0:drains a1 a2:down a3:down a4:drains b0 b1 b2", want: "a1"},
	} {
		synctest.Test(t, func(t *testing.T) {
			disks := map[string]*recordingDisk{"a0": {}, "a1": {}}
			b := newLoneBlobs(t, newRing(row.nodes), disks["a0"], newUploadHome(t, disks["a1"]))

			id, err := b.Start(oci.WithChunkLength(t.Context(), 25), "app", digest.SHA512)

			calls := slices.Concat(disks["a0"].calls, disks["a1"].calls)
			wantCalls := []string{"start app sha512 length=25"}
			if id != "2."+row.want || err != nil || !slices.Equal(calls, wantCalls) {
				t.Errorf("starting an upload when %s: got %q, %v and the operations %q; want 2.%s and %q", row.name, id, err, calls, row.want, wantCalls)
			}
		})
	}
}

func TestDrainingNodeOffersAnUploadOnlyToTheFirstNodeForItsRepository(t *testing.T) {
	r := newRing("a0:drains a1 a2 a3 a4")
	for _, repo := range []string{"app", "db", "web", "proxy"} {
		synctest.Test(t, func(t *testing.T) {
			var asked []string
			home := newUploadHome(t, &recordingDisk{err: oci.ErrDiskFull})
			b := newLoneBlobs(t, r, &recordingDisk{}, func(w http.ResponseWriter, r *http.Request) error {
				asked = append(asked, r.Host)
				return home(w, r)
			})
			ranked := slices.DeleteFunc(slices.Clone(r.Rank(digest.FromString(repo))), func(n ring.Node) bool { return n.Leaves })

			id, err := b.Start(t.Context(), repo, digest.SHA256)

			if id != "2.a0" || err != nil || !slices.Equal(asked, []string{ranked[0].ID}) {
				t.Errorf("starting an upload to %s among full nodes: got %q and %v after asking %q, want 2.a0 after asking %s", repo, id, err, asked, ranked[0].ID)
			}
		})
	}
}

func TestUploadStartFailsWithTheDiskOfItsHome(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		disk := &recordingDisk{err: oci.ErrDiskFull}
		b := newLoneBlobs(t, newRing("a0 a1"), disk, newUploadHome(t, disk))

		if id, err := b.Start(t.Context(), "app", digest.SHA256); id != "" || !errors.Is(err, oci.ErrDiskFull) {
			t.Errorf("starting an upload on this full disk: got %q and %v, want only ErrDiskFull", id, err)
		}
		if id, err := b.startRemoteUpload(t.Context(), "a1", "app", digest.SHA256); id != "" || !errors.Is(err, oci.ErrDiskFull) {
			t.Errorf("starting an upload on the full disk of a1: got %q and %v, want only ErrDiskFull", id, err)
		}
	})
}

// failingMembers is a membership in which node is down from the time downAt.
type failingMembers struct {
	Membership
	node   string
	downAt time.Time
}

func (m failingMembers) Down(id string) bool { return id == m.node && !time.Now().Before(m.downAt) }

// advanceFlag is a progress.Observer that notes whether the request has advanced.
type advanceFlag struct{ atomic.Bool }

func (f *advanceFlag) Advance() { f.Store(true) }

func TestHowLongAForwardedUploadRequestWaits(t *testing.T) {
	const responseDelay = time.Hour
	timeouts := peers.WithDefaults(Patience{})
	requestAppend := newAppendRequest(14, 3)

	// Only zone a has a bucket.
	for _, row := range []struct {
		name, home   string
		request      uploadRequest
		isUnread     bool // the home accepts no byte of the request
		goesDown     bool
		wantWait     time.Duration // the request fails unless this is responseDelay
		wantAdvanced bool
	}{
		{name: "a size", home: "b0", request: requestSize, wantWait: timeouts.Answer},
		{name: "an unread size", home: "a1", request: requestSize, isUnread: true, wantWait: timeouts.Answer},
		{name: "a cancellation", home: "a1", request: requestCancel, wantWait: timeouts.Answer},
		{name: "a chunk", home: "b0", request: requestAppend, wantWait: responseDelay},
		{name: "a chunk for a failing node", home: "a1", request: requestAppend, goesDown: true, wantWait: timeouts.Stall},
		{name: "an unread chunk", home: "b0", request: requestAppend, isUnread: true, wantWait: timeouts.Stall},
		{name: "an unread chunk that may wait for a save", home: "a1", request: requestAppend, isUnread: true, wantWait: timeouts.Stall + oci.RoomTimeout},
		{name: "a commit in one zone", home: "a1", request: requestFinishWithoutBody, wantWait: responseDelay},
		{name: "a commit in two zones", home: "b0", request: requestFinishWithoutBody, wantWait: responseDelay, wantAdvanced: true},
		{name: "a commit for a failing node", home: "a1", request: requestFinishWithoutBody, goesDown: true, wantWait: timeouts.Answer},
	} {
		synctest.Test(t, func(t *testing.T) {
			start := time.Now()
			serve := func(w http.ResponseWriter, r *http.Request) error {
				if !row.isUnread {
					httptrace.ContextClientTrace(r.Context()).WroteRequest(httptrace.WroteRequestInfo{})
				}
				select {
				case <-time.After(responseDelay):
				case <-r.Context().Done():
				}
				return peers.WriteJSON(w, uploadSizeResponse{})
			}
			b := newLoneBlobs(t, newRing("a0 "+row.home), &uploadDisk{}, serve, func(cfg *BlobsConfig) {
				if row.goesDown {
					cfg.Members = failingMembers{cfg.Members, row.home, start.Add(time.Second)}
				}
			})
			var hasAdvanced advanceFlag
			var wantErr error
			if row.wantWait != responseDelay {
				wantErr = oci.ErrUnavailable
			}

			_, err := row.request(progress.WithObserver(t.Context(), &hasAdvanced), b, oci.Upload{Repo: "app", ID: "1." + row.home})

			if wait := time.Since(start); wait != row.wantWait || !errors.Is(err, wantErr) || hasAdvanced.Load() != row.wantAdvanced {
				t.Errorf("forwarding %s: got %v after %v, with progress: %t; want %v after %v, and %t",
					row.name, err, wait, hasAdvanced.Load(), wantErr, row.wantWait, row.wantAdvanced)
			}
		})
	}
}

func TestWhoIsBlamedForABrokenForwardedUploadChunk(t *testing.T) {
	for _, row := range []struct {
		name            string
		body            io.Reader
		disconnects     bool
		want, wantCause error
	}{
		{name: "the home fails", body: strings.NewReader("abc"), want: oci.ErrUnavailable, wantCause: peerstest.ErrRefused},
		{name: "the body breaks", body: iotest.ErrReader(io.ErrUnexpectedEOF), want: oci.ErrUploadInvalid, wantCause: io.ErrUnexpectedEOF},
		{name: "the client disconnects", body: strings.NewReader("abc"), disconnects: true, want: oci.ErrUploadInvalid, wantCause: context.Canceled},
	} {
		synctest.Test(t, func(t *testing.T) {
			ctx, disconnect := context.WithCancel(t.Context())
			defer disconnect()
			b := newLoneBlobs(t, newRing("a0 a1"), &uploadDisk{}, func(_ http.ResponseWriter, r *http.Request) error {
				_, _ = io.Copy(io.Discard, r.Body) // the request fails either way
				if row.disconnects {
					disconnect()
				}
				return peerstest.ErrRefused
			})

			size, err := b.Append(ctx, oci.Upload{Repo: "app", ID: "1.a1"}, 0, row.body)

			if size != 0 || !errors.Is(err, row.want) || !errors.Is(err, row.wantCause) {
				t.Errorf("forwarding a chunk while %s: got size %d and %v, want 0 and %v, caused by %v", row.name, size, err, row.want, row.wantCause)
			}
		})
	}
}

// A home that refuses a chunk from its header must leave it unread, so that it can still go to another node.
func TestForwardedUploadChunkWaitsUntilItsHomeAsksForIt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var sent *http.Request
		b := newLoneBlobs(t, newRing("a0 a1"), &uploadDisk{}, func(_ http.ResponseWriter, r *http.Request) error {
			sent = r
			return oci.ErrDiskFull
		})

		_, err := b.Append(t.Context(), oci.Upload{Repo: "app", ID: "1.a1"}, 0, strings.NewReader("abc"))

		if expect := sent.Header.Get("Expect"); !errors.Is(err, oci.ErrDiskFull) || expect != "100-continue" || sent.ContentLength != -1 {
			t.Errorf("forwarding a chunk to a full node: got %v, Expect %q and the length %d; want ErrDiskFull, 100-continue and -1", err, expect, sent.ContentLength)
		}
		if sent.Context().Err() == nil {
			t.Error("after a refusal, the context of the forwarded request is still live, want it cancelled")
		}
	})
}

func TestUploadChunkBetweenZonesCountsAsAPush(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRing("a0 b0:weightless")
		home := newLoneBlobs(t, r, &recordingDisk{}, nil)
		handler := home.PeerHandler()
		sender := newLoneBlobs(t, r, &uploadDisk{}, nil, func(cfg *BlobsConfig) {
			cfg.ID = "b0"
			cfg.Zone = "b"
			cfg.Client = peerstest.NewClient("b0", func(w http.ResponseWriter, r *http.Request) error {
				handler.ServeHTTP(w, r)
				return nil
			})
		})

		_, err := sender.Append(t.Context(), clientUpload, 0, strings.NewReader("abc"))

		_, sent := sender.Traffic()
		received, _ := home.Traffic()
		want := []Traffic{{From: "b", To: "a", Cause: CausePush, Bytes: 3}}
		if err != nil || !slices.Equal(sent, want) || !slices.Equal(received, want) {
			t.Errorf("forwarding a chunk to another zone: got %v, with %v sent and %v received; want %v for both", err, sent, received, want)
		}
	})
}

func TestForwardedUploadBodyEndsWithItsHandler(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newLoneBlobs(t, newRing("a0 b0"), &uploadDisk{}, nil, func(cfg *BlobsConfig) { cfg.ZoneRate = 1024 })
		body := strings.NewReader(strings.Repeat("a", 1<<20))
		r := httptest.NewRequestWithContext(peer.WithCaller(t.Context(), "b0"), http.MethodPatch, "/uploads/1", body)
		b.links.SetCauseHeader(r.Header, "b0", CausePush)
		w := httptest.NewRecorder()
		refuse := func(*http.Request, oci.Upload) (int64, error) { return 0, oci.ErrDiskFull }

		if err := b.uploadHandler(refuse)(w, r); !errors.Is(err, oci.ErrDiskFull) {
			t.Fatalf("refusing a chunk: got %v, want ErrDiskFull", err)
		}
		_, err := io.Copy(io.Discard, r.Body)

		if isKeptAlive := w.Code == http.StatusProcessing; !errors.Is(err, context.Canceled) || isKeptAlive {
			t.Errorf("reading a throttled body after its handler: got %v and a keep-alive: %t, want context.Canceled and none", err, isKeptAlive)
		}
	})
}

func TestUploadSizeComesOnlyFromAWholeResponse(t *testing.T) {
	const whole = `{"size":17}`
	for _, row := range []struct {
		name, body string
		status     int
		want       int64 // 0 stands for ErrUnavailable
	}{
		{name: "a whole response", status: http.StatusOK, body: whole, want: 17},
		{name: "another status", status: http.StatusAccepted, body: whole},
		{name: "a truncated response", status: http.StatusOK, body: `{"size":1`},
		{name: "the longest response", status: http.StatusOK, body: fmt.Sprintf("%*s", peers.MaxMessageSize, whole), want: 17},
		{name: "an overlong response", status: http.StatusOK, body: fmt.Sprintf("%*s", peers.MaxMessageSize+1, whole)},
	} {
		disk := &uploadDisk{openFiles: 1}

		size, err := readUploadSize(&http.Response{StatusCode: row.status, Body: spilledFile{strings.NewReader(row.body), disk}})

		if isOpen := disk.openFiles > 0; size != row.want || errors.Is(err, oci.ErrUnavailable) != (row.want == 0) || isOpen {
			t.Errorf("reading %s: got size %d, %v and an open body: %t; want %d, or ErrUnavailable without a size, and a closed body",
				row.name, size, err, isOpen, row.want)
		}
	}
}
