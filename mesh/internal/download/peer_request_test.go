package download

import (
	"net/http"
	"testing"

	"github.com/flotilla-registry/flotilla/internal/oci"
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

func TestResponseMustCoverTheRequestedBytes(t *testing.T) {
	const refused = -1
	for _, row := range []struct {
		name         string
		off, end     int64
		status       int
		length       int64
		contentRange string
		deltaSize    string
		want         int64
	}{
		{name: "the blob", status: http.StatusOK, length: 10, want: 10},
		{name: "an empty blob", status: http.StatusOK, want: 0},
		{name: "no length", status: http.StatusOK, length: -1, want: refused},
		{name: "a range for the blob", status: http.StatusPartialContent, length: 5, contentRange: "bytes 0-4/10", want: refused},
		{name: "the blob for the rest", off: 1, status: http.StatusOK, length: 10, want: refused},
		{name: "the blob for a probe", end: 1, status: http.StatusOK, length: 10, want: refused},
		{name: "the rest", off: 9, status: http.StatusPartialContent, contentRange: "bytes 9-9/10", want: 10},
		{name: "a range", off: 5, end: 8, status: http.StatusPartialContent, contentRange: "bytes 5-7/10", want: 10},
		{name: "a probe of an empty blob", end: 1, status: http.StatusPartialContent, contentRange: "bytes 0--1/0", want: 0},
		{name: "another start", off: 5, status: http.StatusPartialContent, contentRange: "bytes 4-9/10", want: refused},
		{name: "another end", off: 5, status: http.StatusPartialContent, contentRange: "bytes 5-8/10", want: refused},
		{name: "nothing is left", off: 1, status: http.StatusPartialContent, contentRange: "bytes 1-0/1", want: refused},
		{name: "no size", end: 1, status: http.StatusPartialContent, contentRange: "bytes 0--1/*", want: refused},
		{name: "a delta", off: 9, status: http.StatusIMUsed, deltaSize: "10", want: 10},
		{name: "a delta with nothing left", off: 10, status: http.StatusIMUsed, deltaSize: "10", want: refused},
		{name: "a delta of an excessive size", status: http.StatusIMUsed, deltaSize: "99999999999999999999", want: refused},
	} {
		resp := &http.Response{StatusCode: row.status, ContentLength: row.length, Header: http.Header{}}
		resp.Header.Set("Content-Range", row.contentRange)
		resp.Header.Set(oci.SizeHeader, row.deltaSize)

		size, err := parseBlobSize(resp, blobRequest{off: row.off, end: row.end})
		if (err != nil) != (row.want == refused) || (err == nil && size != row.want) {
			t.Errorf("%s: the size is %d, %v; want %d, where %d is an error", row.name, size, err, row.want, refused)
		}
	}
}

func TestEmptyBlobCanBeRequested(t *testing.T) {
	if err := (blobRequest{}).checkOffset(0); err != nil {
		t.Errorf("requesting an empty blob from its start: %v; want success", err)
	}
}
