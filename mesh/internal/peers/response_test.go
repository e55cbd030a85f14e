package peers

import (
	"errors"
	"io/fs"
	"net/http"
	"net/http/httptest"
	"strconv"
	"strings"
	"testing"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

func FuzzParseRange(f *testing.F) {
	for _, s := range []string{"", "bytes=0-", "bytes=17-", "bytes=-1", "bytes=1-2", "bytes=2-1", "bytes=3-9223372036854775807", "bytes=99999999999999999999-", "x"} {
		f.Add(s)
	}
	f.Fuzz(func(t *testing.T, s string) {
		off, end, err := ParseRange(s)
		if err == nil && (off < 0 || end < 0 || (end > 0 && end <= off) || (off > 0 && !strings.HasPrefix(s, "bytes="))) {
			t.Fatalf("%q is from %d to %d", s, off, end)
		}
	})
}

func TestParseRange(t *testing.T) {
	for header, want := range map[string]struct{ off, end int64 }{
		"":            {},
		"bytes=17-":   {off: 17},
		"bytes=0-0":   {end: 1},
		"bytes=17-19": {off: 17, end: 20},
	} {
		if off, end, err := ParseRange(header); off != want.off || end != want.end || err != nil {
			t.Errorf("%q is from %d to %d, %v; want %+v", header, off, end, err, want)
		}
	}
	for _, header := range []string{"1-2", "bytes=1", "bytes=-1", "bytes=0-x", "bytes=2-1", "bytes=9223372036854775808-", "bytes=0-9223372036854775807"} {
		if off, end, err := ParseRange(header); !errors.Is(err, oci.ErrUnsupported) {
			t.Errorf("%q is from %d to %d, %v; want %v", header, off, end, err, oci.ErrUnsupported)
		}
	}
}

func TestOnlyAMissingBlobIsDenied(t *testing.T) {
	for _, row := range []struct {
		err        error
		wantStatus int
	}{
		{err: oci.ErrBlobUnknown, wantStatus: http.StatusNotFound},
		{err: oci.ErrUploadUnknown, wantStatus: http.StatusNotFound},
		{err: oci.ErrUnavailable.Wrap(oci.ErrBlobUnknown), wantStatus: http.StatusServiceUnavailable},
		{err: fs.ErrNotExist, wantStatus: http.StatusServiceUnavailable},
		{err: oci.ErrDigestInvalid, wantStatus: http.StatusBadRequest},
	} {
		w := httptest.NewRecorder()
		WriteError(w, row.err)

		if h := w.Header(); h.Get("Content-Length") != strconv.Itoa(w.Body.Len()) || h.Get("Content-Type") != "application/json" {
			t.Errorf("%v is sent with the header %v; want that of %d bytes of JSON", row.err, h, w.Body.Len())
		}
		wantDenied := row.err == oci.ErrBlobUnknown
		isDenied := w.Header().Get(DeniedHeader) != ""
		if err := DecodeError(w.Result()); w.Code != row.wantStatus || isDenied != wantDenied || errors.Is(err, oci.ErrBlobUnknown) != wantDenied {
			t.Errorf("%v arrives as %v, with status %d, denied: %t; want %d and %t", row.err, err, w.Code, isDenied, row.wantStatus, wantDenied)
		}
	}

	w := httptest.NewRecorder()
	http.NotFound(w, nil)
	if err := DecodeError(w.Result()); !errors.Is(err, oci.ErrUnavailable) {
		t.Errorf("the 404 of an unknown route arrives as %v; want %v", err, oci.ErrUnavailable)
	}
}
