package api

import (
	"bytes"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

// readRecorder notes which bytes are read.
type readRecorder struct {
	*bytes.Reader
	read oci.RangeSet
}

func (r *readRecorder) Read(p []byte) (int, error) {
	off := r.Size() - int64(r.Len())
	n, err := r.Reader.Read(p)
	r.read.Add(oci.ByteRange{Start: off, End: off + int64(n)})
	return n, err
}

// FuzzParseRanges: the announced ranges are those that a partial response reads.
func FuzzParseRanges(f *testing.F) {
	for _, header := range []string{"", "bytes=0-1", "bytes=-51", "bytes=90-", "bytes=5-9, 1-2,,7-20", "bytes=99-9223372036854775807", "bytes=-0", "bytes=200-,1-1"} {
		f.Add(header)
	}
	f.Fuzz(func(t *testing.T, header string) {
		const size = 100
		ranges, _ := parseRanges(header, size)
		w, content := httptest.NewRecorder(), &readRecorder{Reader: bytes.NewReader(make([]byte, size))}
		w.Header().Set("Content-Type", "application/octet-stream")
		http.ServeContent(w, &http.Request{Method: http.MethodGet, Header: http.Header{"Range": {header}}}, "", time.Time{}, content)
		if w.Code == http.StatusPartialContent && strings.Count(header, ",") < maxAnnouncedRanges && !slices.Equal(ranges, content.read) {
			t.Errorf("%q announces %v, and reads %v", header, ranges, content.read)
		}
	})
}

func TestDescribeRead(t *testing.T) {
	for _, row := range []struct {
		header    string
		size      int64
		isRanged  bool
		isPartial bool
	}{
		{"", 100, false, false},
		{"bytes=0-", 100, false, false},
		{"bytes=-51", 100, true, false},
		{"bytes=-51", minPartialBlobSize + 1, true, true},
	} {
		read := describeRead(&http.Request{Header: http.Header{"Range": {row.header}}}, "app", row.size)
		if read.Repository != "app" || read.IsRanged != row.isRanged || (read.Partial != nil) != row.isPartial {
			t.Errorf("%+v: %+v", row, read)
		}
	}
}
