package mesh

import (
	"net/http"
	"net/url"
	"path"
	"strings"
	"testing"

	"github.com/flotilla-registry/flotilla/api/oci"
	"github.com/flotilla-registry/flotilla/mesh/ring"
)

func FuzzParseRange(f *testing.F) {
	for _, s := range []string{"", "bytes=0-", "bytes=17-", "bytes=-1", "bytes=1-2", "bytes=2-1", "bytes=3-9223372036854775807", "bytes=99999999999999999999-", "x"} {
		f.Add(s)
	}
	f.Fuzz(func(t *testing.T, s string) {
		off, end, err := parseRange(s)
		if err == nil && (off < 0 || end < 0 || (end > 0 && end <= off) || (off > 0 && !strings.HasPrefix(s, "bytes="))) {
			t.Fatalf("%q is from %d to %d", s, off, end)
		}
	})
}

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

type oneMember struct{ id string }

func (m oneMember) Ring() *ring.Ring { return ring.New([]ring.Node{{ID: m.id}}, 1) }
func (oneMember) Down(string) bool   { return false }

func (oneMember) Changed() <-chan struct{} { return nil }

// FuzzUploadID: what a client writes as an id never becomes a host or a path
// but those of a member's uploads.
func FuzzUploadID(f *testing.F) {
	const member = "6fa459ea-ee8a-4ca4-894e-db77e160355e"
	for _, s := range []string{"", ".", "..", "a." + member, "../../x." + member, "a.b." + member, member, "a." + member + "/", "%2e." + member, "a.localhost"} {
		f.Add(s)
	}
	b := &Blobs{id: "here", members: oneMember{member}}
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
