package api_test

import (
	"context"
	"errors"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/iotest"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api"
	"github.com/flotilla-registry/flotilla/deploy/test/simnet"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
)

// failingBlobs stores blobs, but reads them with read, which gets the request's context.
type failingBlobs struct {
	api.Blobs
	read func(context.Context) io.Reader
}

type seekableReader struct {
	io.Reader
	io.Seeker
	io.Closer
}

func (b failingBlobs) OpenFor(ctx context.Context, d digest.Digest, _ oci.Read) (io.ReadSeekCloser, int64, error) {
	return b.Open(ctx, d)
}

func (b failingBlobs) Open(ctx context.Context, d digest.Digest) (io.ReadSeekCloser, int64, error) {
	content, size, err := b.Blobs.Open(ctx, d)
	if err != nil {
		return nil, 0, err
	}
	return seekableReader{b.read(ctx), content, content}, size, nil
}

func TestResponsesThatBreakOffOrHangCount(t *testing.T) {
	t.Parallel()
	for want, read := range map[string]func(context.Context) io.Reader{
		"a response was interrupted, ": func(context.Context) io.Reader { return strings.NewReader("a") },
		"a response was interrupted: no copy of [name] in [name], ": func(context.Context) io.Reader {
			return iotest.ErrReader(oci.ErrUnavailable.Because("no copy of %s in plans", digest.FromString("a layer")))
		},
		"a client gave up after 10s without progress, ": func(ctx context.Context) io.Reader {
			<-ctx.Done()
			return iotest.ErrReader(errors.New("canceled"))
		},
	} {
		simnet.RunSimulated(t, func(t *testing.T) {
			outcomes := api.NewOutcomes(0, func(digest.Digest) bool { return false })
			n := newNode(t, func(cfg *api.Config, _ *metadata.Cluster) {
				cfg.Blobs = failingBlobs{cfg.Blobs, read}
				cfg.Outcomes = outcomes
			})
			d := n.pushBlob(t, "plans", "a layer")
			for range 3 {
				ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
				n.handler.ServeHTTP(httptest.NewRecorder(), httptest.NewRequestWithContext(ctx, http.MethodGet, "/v2/plans/blobs/"+d.String(), nil))
				cancel()
			}
			if got := outcomes.ExplainFailingPulls(); !strings.HasPrefix(got, want) || outcomes.ExplainFailingPushes() != "" {
				t.Errorf("pulls: %q; pushes: %q", got, outcomes.ExplainFailingPushes())
			}
		})
	}
}
