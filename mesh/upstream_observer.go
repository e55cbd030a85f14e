package mesh

import (
	"context"
	"io"
	"net/http"

	"github.com/opencontainers/go-digest"
)

// UpstreamObserver learns what each blob from an upstream takes on the link. Its methods must not block.
type UpstreamObserver = interface {
	// CountBytes is called as bytes arrive for d, be they its own or those of a delta.
	CountBytes(d digest.Digest, n int64)
	// NoteResult tells how a download from another mesh got d: as a delta ("made", "reused"), or why not.
	NoteResult(d digest.Digest, result string)
}

// observedUpstreams tells an observer of the bytes in all bodies from upstreams.
type observedUpstreams struct {
	Outside
	observer UpstreamObserver
}

// observeUpstreams returns source unchanged if observer is nil.
func observeUpstreams(source Outside, observer UpstreamObserver) Outside {
	if observer == nil {
		return source
	}
	return observedUpstreams{source, observer}
}

func (u observedUpstreams) Fetch(ctx context.Context, d digest.Digest, off int64, ask http.Header) (io.ReadCloser, int64, http.Header, error) {
	body, size, header, err := u.Outside.Fetch(ctx, d, off, ask)
	return u.observeBody(d, body), size, header, err
}

func (u observedUpstreams) FetchRange(ctx context.Context, d digest.Digest, off, end int64) (io.ReadCloser, error) {
	body, err := u.Outside.FetchRange(ctx, d, off, end)
	return u.observeBody(d, body), err
}

func (u observedUpstreams) FetchRangeInBackground(ctx context.Context, d digest.Digest, off, end int64) (io.ReadCloser, error) {
	body, err := u.Outside.FetchRangeInBackground(ctx, d, off, end)
	return u.observeBody(d, body), err
}

func (u observedUpstreams) observeBody(d digest.Digest, body io.ReadCloser) io.ReadCloser {
	if body == nil {
		return nil
	}
	return meteredBody{body, d, u.observer}
}

type meteredBody struct {
	io.ReadCloser
	digest   digest.Digest
	observer UpstreamObserver
}

// Read implements io.Reader.
func (b meteredBody) Read(p []byte) (int, error) {
	n, err := b.ReadCloser.Read(p)
	if n > 0 {
		b.observer.CountBytes(b.digest, int64(n))
	}
	return n, err
}
