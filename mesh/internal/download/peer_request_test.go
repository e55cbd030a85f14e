package download

import (
	"net/http"
	"testing"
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
