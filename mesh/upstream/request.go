package upstream

import (
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"sync"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/oci"
)

// manifestTypes is what every request for a manifest accepts: some registries
// hide an index from clients that do not name its type.
var manifestTypes = []string{oci.TypeImage, oci.TypeIndex, oci.TypeDockerImage, oci.TypeDockerList}

// request is a question to the registry's API.
type request struct {
	method     string
	url        *url.URL
	repository string // whose token it needs
	accept     string
	span       string      // the Range wanted; "": all
	missing    *oci.Error  // what 404 means
	delta      http.Header // which deltas will do, for another mesh alone
}

// maxRedirects is more than any registry needs.
const maxRedirects = 5

// fullName checks and completes the name of a repository: Docker Hub's official
// images are in library/.
func (r *Registry) fullName(repository string) (string, error) {
	if repository == wholeCatalog {
		return repository, nil
	}
	if r.hub && !strings.Contains(repository, "/") {
		repository = "library/" + repository
	}
	return repository, oci.CheckName(repository)
}

// request returns a GET below a repository.
func (r *Registry) request(repository, kind, reference string, missing *oci.Error) (request, error) {
	repository, err := r.fullName(repository)
	if err != nil {
		return request{}, err
	}
	u := *r.base
	u.Path += "/v2/" + repository + "/" + kind + "/" + reference
	return request{method: http.MethodGet, url: &u, repository: repository, missing: missing}, nil
}

func (r *Registry) manifestRequest(method, repository, reference string) (request, oci.Reference, error) {
	ref, err := oci.ParseReference(reference)
	if err != nil {
		return request{}, ref, err
	}
	q, err := r.request(repository, "manifests", reference, oci.ErrManifestUnknown)
	q.method, q.accept = method, strings.Join(manifestTypes, ", ")+", */*"
	return q, ref, err
}

// do asks q with the token that is held for its repository, and where that is
// refused with another one. It returns answers that carry what was asked for,
// whose body the caller closes; all others are errors.
func (r *Registry) do(ctx context.Context, q request) (*http.Response, error) {
	token := r.held(ctx, q.repository)
	renewals := 1
	if r.cfg.Tokens != nil {
		renewals = 2 // the first that others give may be one that they hold, refused by now
	}
	for ; ; renewals-- {
		if err := r.budget.check(r.cfg.Host); err != nil {
			return nil, err
		}
		resp, err := r.send(ctx, q, token.Value)
		if err != nil {
			return nil, r.unreachable(err)
		}
		if renewals == 0 || !r.refused(resp, token) {
			resp, err = r.judge(resp, q)
			if r.expired(ctx, err, token) {
				err = r.noAccount(errors.Join(errSame, err))
			}
			return resp, err
		}
		discard(resp)
		if r.cfg.Tokens == nil && resp.StatusCode == http.StatusUnauthorized {
			if err := r.learn(ctx, q.repository, resp); err != nil {
				return nil, err
			}
		}
		if token, err = r.Token(ctx, q.repository, token.Value); err != nil {
			return nil, err
		}
	}
}

// refused reports whether another token may change the registry's answer.
// Passwords that have run out are told by 403 or 400 at some.
func (r *Registry) refused(resp *http.Response, token Token) bool {
	if !r.net.isHome(resp.Request.URL) {
		return false // storage that a redirect led to knows no tokens
	}
	switch resp.StatusCode {
	case http.StatusUnauthorized:
		return true
	case http.StatusForbidden, http.StatusBadRequest:
		return strings.HasPrefix(token.Value, "Basic ") && (r.cfg.Helper != "" || r.cfg.Tokens != nil)
	}
	return false
}

// expired reports whether a request failed because the registry takes its password no more.
// Amazon answers that with 403, as it does for one repository that the account may not read.
// Only in the first case is /v2/ refused too.
func (r *Registry) expired(ctx context.Context, failure error, token Token) bool {
	if !errors.Is(failure, oci.ErrDenied) || !strings.HasPrefix(token.Value, "Basic ") {
		return false
	}
	u := *r.base
	u.Path += "/v2/"
	resp, err := r.send(ctx, request{method: http.MethodGet, url: &u}, token.Value)
	if err != nil {
		return false
	}
	discard(resp)
	return resp.StatusCode == http.StatusUnauthorized || resp.StatusCode == http.StatusForbidden
}

// send sends one request, and follows redirects without credentials: a signed
// URL needs none, and nobody else is to see them. It holds a slot until the body
// of the answer is closed.
func (r *Registry) send(ctx context.Context, q request, authorization string) (*http.Response, error) {
	release, err := acquire(ctx, r.slots)
	if err != nil {
		return nil, err
	}
	u := q.url
	if !r.net.isHome(u) {
		authorization = "" // the next page of a list, on another host
	}
	for range maxRedirects {
		resp, err := r.exchange(ctx, q, u, authorization)
		if err != nil {
			release()
			return nil, err
		}
		next, err := resp.Location()
		if resp.StatusCode/100 != 3 || err != nil {
			resp.Body = &body{resp.Body, release}
			return resp, nil
		}
		discard(resp)
		next.User = nil
		keepTLS(u, next)
		u, authorization = next, ""
	}
	release()
	return nil, fmt.Errorf("more than %d redirects", maxRedirects)
}

// keepTLS has a URL that an answer from u names use TLS, as u does, where both are of one host:
// behind a proxy that ends TLS a registry may take its own address for http://.
func keepTLS(u, next *url.URL) {
	if u.Scheme == "https" && next.Host == u.Host {
		next.Scheme = "https"
	}
}

func (r *Registry) exchange(ctx context.Context, q request, u *url.URL, authorization string) (*http.Response, error) {
	req, err := http.NewRequestWithContext(ctx, q.method, u.String(), nil)
	if err != nil {
		return nil, err
	}
	r.sign(req)
	if authorization != "" {
		req.Header.Set("Authorization", authorization)
	}
	if q.accept != "" {
		req.Header.Set("Accept", q.accept)
	}
	if q.span != "" {
		req.Header.Set("Range", q.span)
	}
	home := r.net.isHome(u)
	if home {
		maps.Copy(req.Header, q.delta)
	}
	resp, err := r.net.RoundTrip(req)
	if err == nil && home {
		r.budget.read(resp)
		r.software.read(resp)
	}
	return resp, err
}

// sign names this program, and where the request comes from.
func (r *Registry) sign(req *http.Request) {
	req.Header.Set("User-Agent", "flotilla/"+r.cfg.Version)
	if r.cfg.Mesh != "" {
		req.Header.Set(oci.PassedHeader, strings.Join(append(slices.Clip(oci.Passed(req.Context())), r.cfg.Mesh), ", "))
	}
}

// flightOf returns the key under which concurrent requests share one response. A request from
// another mesh never waits for one of this mesh's own clients: two meshes that are upstreams
// of each other would deadlock.
func (r *Registry) flightOf(ctx context.Context, q request) string {
	if len(oci.Passed(ctx)) > 0 {
		return "passed " + q.url.Path + r.CacheScope(ctx)
	}
	return q.url.Path
}

// CacheScope returns a suffix for the key under which a response to the request in ctx may be
// cached or shared. It is "" unless the response can depend on oci.PassedHeader. A mesh answers
// 404 if that header is too long or names that mesh, and any client can set it, so such a
// response is valid only for requests with the same header.
func (r *Registry) CacheScope(ctx context.Context) string {
	passed := oci.Passed(ctx)
	if len(passed) == 0 || r.cfg.Mesh == "" || r.software.known.Load() && !r.software.mesh.Load() {
		return ""
	}
	return " via " + digest.FromString(strings.Join(passed, ",")).Encoded() // hashed to bound the key
}

// acquire takes one of a number of slots; release may be called more than once.
func acquire(ctx context.Context, slots chan struct{}) (release func(), err error) {
	select {
	case slots <- struct{}{}:
		return sync.OnceFunc(func() { <-slots }), nil
	case <-ctx.Done():
		return nil, context.Cause(ctx)
	}
}

// body is that of an answer, which gives up its slot when it is closed.
type body struct {
	io.ReadCloser
	release func()
}

func (b *body) Close() error {
	defer b.release()
	return b.ReadCloser.Close()
}
