package upstream_test

import (
	"errors"
	"io"
	"net/http"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/mesh/upstream"
)

// blobRequest is what a request for a blob asks for.
type blobRequest struct {
	byteRange    string
	acceptsDelta bool
}

// blobTransport answers the first request with firstStatus and no content, and later ones with a whole blob.
type blobTransport struct {
	firstStatus int
	delay       time.Duration // before each response
	requests    []blobRequest
	openBodies  int
}

func (b *blobTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	time.Sleep(b.delay)
	if err := r.Context().Err(); err != nil {
		return nil, err
	}

	b.requests = append(b.requests, blobRequest{r.Header.Get("Range"), r.Header.Get("A-Im") != ""})
	status, content := http.StatusOK, strings.Repeat("x", 20)
	if len(b.requests) == 1 {
		status, content = b.firstStatus, ""
	}

	b.openBodies++
	body := &countedBody{Reader: strings.NewReader(content), open: &b.openBodies}
	return &http.Response{StatusCode: status, Header: http.Header{}, ContentLength: int64(len(content)), Body: body, Request: r}, nil
}

func (b *blobTransport) openRegistry(t *testing.T) *upstream.Registry {
	t.Helper()
	r, err := upstream.New(upstream.Config{URL: "http://127.0.0.1:1", Mesh: "own", IsCurrentMesh: true, Borrowed: b})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(r.Close)
	return r
}

type countedBody struct {
	io.Reader
	open *int
}

func (b *countedBody) Close() error {
	*b.open--
	return nil
}

func TestRefusedBlobRequestIsRepeatedInASimplerForm(t *testing.T) {
	t.Parallel()
	delta, whole := blobRequest{acceptsDelta: true}, blobRequest{}
	for _, row := range []struct {
		off, size int64
		status    int
		want      []blobRequest
	}{
		{0, 20, 299, []blobRequest{delta}},
		{0, 20, http.StatusMultipleChoices, []blobRequest{delta, whole}},
		{0, 20, http.StatusBadRequest, []blobRequest{delta, whole}},
		{0, 20, http.StatusBadRequest, []blobRequest{whole}},
		{0, 20, http.StatusNotFound, []blobRequest{delta}},
		{0, 20, 499, []blobRequest{delta, whole}},
		{0, 20, http.StatusInternalServerError, []blobRequest{delta}},
		{0, 20, http.StatusRequestedRangeNotSatisfiable, []blobRequest{whole}},
		{1, 20, http.StatusRequestedRangeNotSatisfiable, []blobRequest{{byteRange: "bytes=1-19"}, whole}},
		{1, 0, http.StatusRequestedRangeNotSatisfiable, []blobRequest{{byteRange: "bytes=1-"}, whole}},
		{20, 20, http.StatusRequestedRangeNotSatisfiable, []blobRequest{{byteRange: "bytes=20-"}, whole}},
	} {
		transport := &blobTransport{firstStatus: row.status}
		blob := oci.Descriptor{Digest: digest.FromString("blob"), Size: row.size}
		var header http.Header
		if row.want[0].acceptsDelta {
			header = http.Header{"A-Im": {"delta"}}
		}

		body, _, _, err := transport.openRegistry(t).Delta(t.Context(), "app", blob, row.off, header, nil)
		if err == nil {
			_ = body.Close()
		}
		if !slices.Equal(transport.requests, row.want) {
			t.Errorf("offset %d of %d, answered with %d: the requests are %+v, want %+v", row.off, row.size, row.status, transport.requests, row.want)
		}
		if isRepeated := len(row.want) > 1; row.off == 0 && (err == nil) != isRepeated {
			t.Errorf("a whole blob, first answered with %d: got %v, want success: %t", row.status, err, isRepeated)
		}
	}
}

func TestResponseWithoutItsRangeIsClosed(t *testing.T) {
	t.Parallel()
	d := digest.FromString("blob")

	transport := &blobTransport{firstStatus: http.StatusPartialContent}
	if _, err := transport.openRegistry(t).Range(t.Context(), "app", d, 4, 8); err == nil || transport.openBodies != 0 {
		t.Errorf("Range without Content-Range: got %v and %d open bodies, want an error and none", err, transport.openBodies)
	}

	transport = &blobTransport{firstStatus: http.StatusPartialContent}
	if _, _, err := transport.openRegistry(t).Blob(t.Context(), "app", oci.Descriptor{Digest: d}, 4); err == nil || transport.openBodies != 0 {
		t.Errorf("Blob without Content-Range: got %v and %d open bodies, want an error and none", err, transport.openBodies)
	}
}

func TestRangeWaitsAsLongAsABlob(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		transport := &blobTransport{firstStatus: http.StatusNotFound, delay: time.Minute}

		_, err := transport.openRegistry(t).Range(t.Context(), "app", digest.FromString("blob"), 4, 8)
		if !errors.Is(err, oci.ErrBlobUnknown) {
			t.Errorf("a range that is answered with 404 after a minute: got %v, want %v", err, oci.ErrBlobUnknown)
		}
	})
}
