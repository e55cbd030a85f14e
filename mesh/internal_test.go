package mesh

import (
	"context"
	"io"
	"log/slog"
	"net/http"
	"net/url"
	"path"
	"testing"
	"testing/synctest"
	"time"

	"github.com/flotilla-registry/flotilla/api/oci"
	"github.com/flotilla-registry/flotilla/mesh/internal/peers"
	"github.com/flotilla-registry/flotilla/mesh/internal/peerstest"
)

func FuzzBlobSize(f *testing.F) {
	f.Add(206, "bytes 5-9/10", int64(5), int64(5), int64(0))
	f.Add(206, "bytes 5-9/10", int64(5), int64(5), int64(100))
	f.Add(206, "bytes 5-7/10", int64(3), int64(5), int64(8))
	f.Add(206, "bytes 5-9/*", int64(-1), int64(5), int64(0))
	f.Add(200, "", int64(10), int64(0), int64(0))
	f.Fuzz(func(t *testing.T, status int, contentRange string, length, off, end int64) {
		if off < 0 || end < 0 || (end > 0 && end <= off) {
			return
		}
		resp := &http.Response{StatusCode: status, ContentLength: length, Header: http.Header{"Content-Range": {contentRange}}}
		size, err := parseBlobSize(resp, blobRequest{off: off, end: end})
		if err == nil && (size < 0 || (off > 0 && size <= off)) {
			t.Fatalf("%q from %d on is of a blob of %d bytes", contentRange, off, size)
		}
	})
}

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

// newLoneBlobs returns the member "here" of zone a, which can reach neither a disk nor another node.
func newLoneBlobs(t *testing.T, members peerstest.Members) *Blobs {
	b := NewBlobs(BlobsConfig{
		ID: "here", Zone: "a", Members: members, Log: slog.New(slog.DiscardHandler), Relatives: noRelatives{},
		Scratch: func(context.Context, io.Reader, int64) (Scratch, error) { return nil, io.EOF },
	})
	t.Cleanup(b.Close)
	return b
}

// steadyBody is a link.Body that fills each Read after a delay.
type steadyBody struct {
	left  int
	delay time.Duration
}

func (s *steadyBody) Read(p []byte) (int, error) {
	if s.left == 0 {
		return 0, io.EOF
	}
	time.Sleep(s.delay)
	n := min(len(p), s.left)
	s.left -= n
	return n, nil
}

func (*steadyBody) Close() error                    { return nil }
func (*steadyBody) LinkState() (crosses, held bool) { return false, false }

func TestTransferReportsBytesAndRate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newLoneBlobs(t, peerstest.TwoZones())
		dl := newBackgroundDownload(b)
		dl.size = 10_000
		body := dl.trackSource(&steadyBody{left: 10_000}, "near")
		defer body.Close()
		for range 5 {
			if _, err := io.ReadFull(body, make([]byte, 1000)); err != nil {
				t.Fatal(err)
			}
			time.Sleep(time.Second)
		}
		if list := (repairCopier{b}).Transfers(); len(list) != 1 || list[0].Rate != 1000 || list[0].Received != 5000 {
			t.Errorf("transfers %+v", list)
		}
	})
}
