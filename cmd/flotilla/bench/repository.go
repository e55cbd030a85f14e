package bench

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"strconv"
	"strings"

	"github.com/opencontainers/go-digest"
	v1 "github.com/opencontainers/image-spec/specs-go/v1"
)

const octetStreamHeader = "Content-Type: application/octet-stream"

// repository is one repository of one target, with the ledger that records its contents. Workers
// share it, and each passes its own session.
type repository struct {
	name   string // includes the target's namespace
	ledger *ledger
}

func (r repository) url(s *session, kind, reference string) *url.URL {
	u := *s.base
	u.User = nil
	u.Path = "/v2/" + r.name + "/" + kind + "/" + reference
	return &u
}

func (r repository) startUpload(ctx context.Context, s *session) (response, *url.URL, error) {
	a, err := s.do(ctx, request{method: http.MethodPost, url: r.url(s, "blobs", "uploads/"), wantStatus: 202})
	if err != nil {
		return a, nil, err
	}
	at, err := a.location()
	return a, at, err
}

func (r repository) finishUpload(ctx context.Context, s *session, uploadURL *url.URL, b blob, data []byte) error {
	end := *uploadURL
	q := end.Query()
	q.Set("digest", b.digest.String())
	end.RawQuery = q.Encode()
	rq := request{method: http.MethodPut, url: &end, wantStatus: 201, body: data}
	if data != nil {
		rq.header = []string{octetStreamHeader}
	}
	_, err := s.do(ctx, rq)
	return err
}

// push uploads a blob in one piece, with POST and PUT.
func (r repository) push(ctx context.Context, s *session, b blob) error {
	_, at, err := r.startUpload(ctx, s)
	if err != nil {
		return err
	}
	r.ledger.recordBlob(r.name, b.digest)
	if err := r.finishUpload(ctx, s, at, b, b.data); err != nil {
		r.ledger.recordUpload(r.name, at)
		return err
	}
	return nil
}

// pushChunked uploads a blob with POST, a PATCH for each chunk, and PUT.
func (r repository) pushChunked(ctx context.Context, s *session, b blob, chunk int64) error {
	a, at, err := r.startUpload(ctx, s)
	if err != nil {
		return err
	}
	if least, err := strconv.ParseInt(a.header.Get("OCI-Chunk-Min-Length"), 10, 64); err == nil {
		chunk = max(chunk, least)
	}
	r.ledger.recordBlob(r.name, b.digest)
	for off := int64(0); off < b.size && err == nil; off += chunk {
		end := min(off+chunk, b.size)
		a, err = s.do(ctx, request{
			method: http.MethodPatch, url: at, wantStatus: 202, body: b.data[off:end],
			header: []string{octetStreamHeader, fmt.Sprintf("Content-Range: %d-%d", off, end-1)},
		})
		if err == nil {
			at, err = nextUploadURL(a, at)
		}
	}
	if err == nil {
		err = r.finishUpload(ctx, s, at, b, nil)
	}
	if err != nil {
		r.ledger.recordUpload(r.name, at)
	}
	return err
}

// nextUploadURL returns the Location for the next request of an upload. On an error it returns the
// last URL, which can still cancel the upload.
func nextUploadURL(a response, last *url.URL) (*url.URL, error) {
	at, err := a.location()
	if err != nil {
		return last, err
	}
	return at, nil
}

// pull downloads a whole blob, and optionally verifies its digest.
func (r repository) pull(ctx context.Context, s *session, b blob, verify bool) error {
	return r.download(ctx, s, request{method: http.MethodGet, url: r.url(s, "blobs", b.digest.String()), wantStatus: 200}, b, verify)
}

// pullManifest downloads the manifest of a tag, and verifies that it is m.
func (r repository) pullManifest(ctx context.Context, s *session, tag string, m blob) error {
	rq := request{method: http.MethodGet, url: r.url(s, "manifests", tag), wantStatus: 200, header: acceptManifestHeader()}
	return r.download(ctx, s, rq, m, true)
}

func (r repository) download(ctx context.Context, s *session, rq request, b blob, verify bool) error {
	var hash digest.Digester
	if verify {
		hash = b.digest.Algorithm().Digester()
		rq.sink = hash.Hash()
	}
	a, err := s.do(ctx, rq)
	if err != nil {
		return err
	}
	if a.size != b.size {
		return fmt.Errorf("GET %s: %d bytes instead of %d", rq.url.Path, a.size, b.size)
	}
	if verify && hash.Digest() != b.digest {
		return fmt.Errorf("GET %s: the content does not match the pushed digest", rq.url.Path)
	}
	return nil
}

func (r repository) pullRange(ctx context.Context, s *session, b blob, off, n int64) error {
	a, err := s.do(ctx, request{
		method: http.MethodGet, url: r.url(s, "blobs", b.digest.String()), wantStatus: 206,
		header: []string{fmt.Sprintf("Range: bytes=%d-%d", off, off+n-1)},
	})
	if err == nil && a.size != n {
		err = fmt.Errorf("GET %s: a range of %d bytes instead of %d", a.url.Path, a.size, n)
	}
	return err
}

// headBlob sends a HEAD for a blob, and fails unless the status is want.
func (r repository) headBlob(ctx context.Context, s *session, d digest.Digest, want int) error {
	_, err := s.do(ctx, request{method: http.MethodHead, url: r.url(s, "blobs", d.String()), wantStatus: want})
	return err
}

func acceptManifestHeader() []string { return []string{"Accept: " + v1.MediaTypeImageManifest} }

// getManifest sends a GET or HEAD for a tag. The body of a GET must have size bytes.
func (r repository) getManifest(ctx context.Context, s *session, method, tag string, size int64) error {
	a, err := s.do(ctx, request{method: method, url: r.url(s, "manifests", tag), wantStatus: 200, header: acceptManifestHeader()})
	if err == nil && method == http.MethodGet && a.size != size {
		err = fmt.Errorf("GET %s: %d bytes instead of %d", a.url.Path, a.size, size)
	}
	return err
}

// putManifest uploads a manifest under a tag. The caller records the tag in the ledger, because only
// the caller knows whether the tag is new.
func (r repository) putManifest(ctx context.Context, s *session, tag string, body []byte) error {
	r.ledger.recordManifest(r.name, digest.FromBytes(body))
	_, err := s.do(ctx, request{
		method: http.MethodPut, url: r.url(s, "manifests", tag), wantStatus: 201, body: body,
		header: []string{"Content-Type: " + v1.MediaTypeImageManifest},
	})
	return err
}

// putTags uploads a manifest with several tags in one request. It returns how many tags the registry
// confirmed, which is 0 if the registry ignores the tag parameter.
func (r repository) putTags(ctx context.Context, s *session, tags []string, body []byte) (int, error) {
	d := digest.FromBytes(body)
	r.ledger.recordManifest(r.name, d)
	u := r.url(s, "manifests", d.String())
	u.RawQuery = url.Values{"tag": tags}.Encode()
	a, err := s.do(ctx, request{
		method: http.MethodPut, url: u, wantStatus: 201, body: body,
		header: []string{"Content-Type: " + v1.MediaTypeImageManifest},
	})
	return len(a.header.Values("OCI-Tag")), err
}

// countTags reads all pages of the tag list, and returns the number of tags.
func (r repository) countTags(ctx context.Context, s *session, page int) (int, error) {
	total, last := 0, ""
	at := r.url(s, "tags", "list")
	at.RawQuery = "n=" + strconv.Itoa(page)
	for {
		var body strings.Builder
		a, err := s.do(ctx, request{method: http.MethodGet, url: at, wantStatus: 200, sink: &body})
		if err != nil {
			return total, err
		}
		var list struct {
			Tags []string `json:"tags"`
		}
		if err := json.NewDecoder(strings.NewReader(body.String())).Decode(&list); err != nil {
			return total, fmt.Errorf("GET %s: %w", at.Path, err)
		}
		total += len(list.Tags)
		if n := len(list.Tags); n > 0 {
			if list.Tags[0] <= last {
				return total, fmt.Errorf("GET %s: the list starts over at %s", at.Path, list.Tags[0])
			}
			last = list.Tags[n-1]
		}
		link := a.header.Get("Link")
		if link == "" {
			return total, nil
		}
		if at, err = nextPageURL(a.url, link); err != nil || len(list.Tags) == 0 {
			return total, errors.Join(err, fmt.Errorf("the tag list has no end: Link %q", link))
		}
	}
}

// nextPageURL parses a Link header (RFC 8288) in the form that the distribution specification
// requires: one link, in angle brackets.
func nextPageURL(from *url.URL, link string) (*url.URL, error) {
	_, rest, ok := strings.Cut(link, "<")
	target, _, closed := strings.Cut(rest, ">")
	if !ok || !closed {
		return nil, fmt.Errorf("no address in Link %q", link)
	}
	return from.Parse(target)
}

// ping checks that the registry answers and accepts the credentials.
func ping(ctx context.Context, s *session) error {
	u := *s.base
	u.User = nil
	u.Path = "/v2/"
	_, err := s.do(ctx, request{method: http.MethodGet, url: &u, wantStatus: 200, sink: io.Discard})
	return err
}
