package archive

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/iotest"
	"time"

	"github.com/opencontainers/go-digest"
)

// serveObject answers each request with content, and lets edits change the response.
func serveObject(content string, edits ...func(*http.Response)) transportFunc {
	return func(r *http.Request) (*http.Response, error) {
		w := httptest.NewRecorder()
		http.ServeContent(w, r, "", time.Now(), strings.NewReader(content))
		response := w.Result()
		for _, edit := range edits {
			edit(response)
		}
		return response, nil
	}
}

func refuseAll(status int, code string) transportFunc {
	return func(*http.Request) (*http.Response, error) { return refuse(status, code) }
}

func openBucketReader(send transportFunc) bucketReader {
	return bucketReader{openBucket("", send).(*bucketStore)}
}

func TestBucketReaderProbes(t *testing.T) {
	expire := func(r *http.Response) {
		r.Header.Set("x-amz-expiration", `expiry-date="Fri, 23 Dec 2050 00:00:00 GMT"`)
	}
	ignoreRange := func(r *http.Response) { r.Header.Del("Content-Range") }
	dropLength := func(r *http.Response) { r.Header.Del("Content-Length") }
	refuseRanges := func(r *http.Request) (*http.Response, error) {
		if r.Method == http.MethodGet {
			return refuse(http.StatusRequestedRangeNotSatisfiable, "InvalidRange")
		}
		return serveObject("layer")(r)
	}
	serveEmpty := func(r *http.Request) (*http.Response, error) {
		if r.Method == http.MethodGet {
			return refuseRanges(r)
		}
		return serveObject("")(r)
	}
	hideTotal := func(r *http.Response) {
		if r.StatusCode == http.StatusPartialContent {
			r.Header.Set("Content-Range", "bytes 4-4/*")
		}
	}
	cutBody := func(r *http.Response) { r.Body = io.NopCloser(iotest.ErrReader(errCut)) }
	withFakeS3(t, func(t *testing.T, _ *fakeS3) {
		for size, content := range []string{"", "x"} {
			if stored, _, err := openBucketReader(serveObject(content)).ProbeBlob(t.Context(), digest.FromString(content), int64(size)); stored != int64(size) || err != nil {
				t.Errorf("%q has %d bytes, %v", content, stored, err)
			}
		}
		for name, row := range map[string]struct {
			send transportFunc
			want string
		}{
			"sound":                 {serveObject("layer"), "5 false"},
			"longer":                {serveObject("layers"), "6 false"},
			"shorter":               {serveObject("lay"), "-1 false"},
			"chunked":               {serveObject("layer", dropLength), "5 false"},
			"no total":              {serveObject("layer", hideTotal), "5 false"},
			"no size at all":        {serveObject("layer", hideTotal, dropLength), "fails"},
			"short, without a size": {serveObject("lay", dropLength), "fails"},
			"ranges are refused":    {refuseRanges, "fails"},
			"and so is its size":    {refuseAll(http.StatusRequestedRangeNotSatisfiable, "InvalidRange"), "fails"},
			"empty":                 {serveEmpty, "-1 false"},
			"longer, and cut":       {serveObject("layers", cutBody), "6 false"},
			"expiring":              {serveObject("layer", expire), "5 true"},
			"no such key":           {refuseAll(http.StatusNotFound, "NoSuchKey"), "gone"},
			"no such bucket":        {refuseAll(http.StatusNotFound, "NoSuchBucket"), "fails"},
			"archived":              {refuseAll(http.StatusForbidden, "InvalidObjectState"), "fails"},
			"no ranges":             {serveObject("layer", ignoreRange), "fails"},
			"no body":               {serveObject("layer", cutBody), "fails"},
		} {
			stored, expires, err := openBucketReader(row.send).ProbeBlob(t.Context(), digest.FromString("layer"), 5)
			got := fmt.Sprint(stored, expires)
			if errors.Is(err, fs.ErrNotExist) {
				got = "gone"
			} else if err != nil {
				got = "fails"
			}
			if got != row.want {
				t.Errorf("%s: got %q and %v, want %q", name, got, err, row.want)
			}
		}
	})
}

func TestBucketReaderReads(t *testing.T) {
	withFakeS3(t, func(t *testing.T, _ *fakeS3) {
		body, size, err := openBucketReader(serveObject("layer")).OpenBlob(t.Context(), digest.FromString("layer"), 2)
		defer must(body, err).Close()
		if rest := must(io.ReadAll(body)); string(rest) != "yer" || size != 5 {
			t.Errorf("got %q of %d bytes", rest, size)
		}
		for _, format := range []int{directoryFormat, bucketFormat, bucketFormat + 1} {
			owner, isBackup, err := openBucketReader(serveObject(fmt.Sprintf(`{"format":%d,"mesh":"m"}`, format))).ReadOwner(t.Context())
			if owner != "m" || isBackup != (format == directoryFormat) || (err != nil) != (format > bucketFormat) {
				t.Errorf("format %d: %q, %t, %v", format, owner, isBackup, err)
			}
		}
		for code, status := range map[string]int{"NoSuchKey": http.StatusNotFound, "AccessDenied": http.StatusForbidden} {
			if _, _, err := openBucketReader(refuseAll(status, code)).ReadOwner(t.Context()); errors.Is(err, fs.ErrNotExist) != (code == "NoSuchKey") {
				t.Errorf("%s: %v", code, err)
			}
		}
	})
}

// countedBody counts the bodies that are open.
type countedBody struct {
	io.Reader
	open *int
}

func (b countedBody) Close() error {
	*b.open--
	return nil
}

func TestReadsLeaveNoResponseOpen(t *testing.T) {
	withFakeS3(t, func(t *testing.T, _ *fakeS3) {
		for _, hasSize := range []bool{true, false} {
			open := 0
			reader := openBucketReader(serveObject("x", func(r *http.Response) {
				open++
				r.Body = countedBody{r.Body, &open}
				if !hasSize {
					r.Header.Del("Content-Length")
				}
			}))

			_, _, probeErr := reader.ProbeBlob(t.Context(), digest.FromString("x"), 1)
			content, _, openErr := openSized(t.Context(), reader.store, nameOf("x"))
			if openErr == nil {
				must(0, content.Close())
			}

			if (probeErr == nil) != hasSize || (openErr == nil) != hasSize || open != 0 {
				t.Errorf("with a size: %t, a probe gives %v and a read %v, and %d responses stay open; want errors only without it, and none", hasSize, probeErr, openErr, open)
			}
		}
	})
}

func TestProbeIgnoresOnlyTheNamedRules(t *testing.T) {
	const date = "Fri, 23 Dec 2050 00:00:00 GMT"
	withFakeS3(t, func(t *testing.T, _ *fakeS3) {
		for _, row := range []struct {
			header, value string
			expires       bool
		}{
			{"x-amz-expiration", `expiry-date="` + date + `", rule-id="old"`, false},
			{"x-amz-expiration", `expiry-date="` + date + `", rule-id="older"`, true},
			{"x-amz-expiration", `expiry-date="` + date + `"`, true},
			{"x-goog-expiration", date, true},
		} {
			reader := openBucketReader(serveObject("layer", func(r *http.Response) { r.Header.Set(row.header, row.value) }))
			_, expires, err := reader.ProbeBlobIgnoring(t.Context(), digest.FromString("layer"), 5, []string{"old"})
			if expires != row.expires || err != nil {
				t.Errorf("%s: %s gives %t and %v, want %t", row.header, row.value, expires, err, row.expires)
			}
		}
	})
}
