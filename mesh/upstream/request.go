package upstream

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/url"
	"path"
	"slices"
	"strings"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/mesh/upstream/queue"
)

// manifestTypes are accepted by every manifest request. Some registries hide an index from clients
// that do not list its media type.
var manifestTypes = []string{oci.TypeImage, oci.TypeIndex, oci.TypeDockerImage, oci.TypeDockerList}

// request describes one request to the registry's API.
type request struct {
	method      string
	url         *url.URL
	repository  string // selects the token
	kind        string // manifests, blobs, tags or referrers; empty for other requests
	accept      string
	byteRange   string        // the Range header; empty for the whole content
	ifNoneMatch string        // the If-None-Match header; with it, a 304 is a success
	notFound    *oci.Error    // the error to return for a 404
	deltaHeader http.Header   // headers that offer delta bases; sent only to another mesh
	transfer    queue.Request // how the request waits for its turn; the zero value is a client's lookup
}

// maxRedirects is higher than any known registry needs.
const maxRedirects = 5

// normalizeRepository validates a repository name, and adds library/ for Docker Hub's official
// images.
func (r *Registry) normalizeRepository(repository string) (string, error) {
	if repository == catalogRepository {
		return repository, nil
	}
	if r.isDockerHub && !strings.Contains(repository, "/") {
		repository = "library/" + repository
	}
	return repository, oci.CheckName(repository)
}

// remoteName returns the registry's own name for a normalized repository, for URLs and token scopes.
func (r *Registry) remoteName(repository string) string {
	if r.cfg.Prefix == "" || repository == catalogRepository {
		return repository
	}
	return r.cfg.Prefix + "/" + repository
}

// newRequest returns a GET for /v2/REPOSITORY/KIND/REFERENCE.
func (r *Registry) newRequest(repository, kind, reference string, notFound *oci.Error) (request, error) {
	repository, err := r.normalizeRepository(repository)
	if err != nil {
		return request{}, err
	}
	u := *r.base
	u.Path += "/v2/" + r.remoteName(repository) + "/" + kind + "/" + reference
	return request{method: http.MethodGet, url: &u, repository: repository, kind: kind, notFound: notFound}, nil
}

func (r *Registry) newManifestRequest(method, repository, reference string) (request, oci.Reference, error) {
	ref, err := oci.ParseReference(reference)
	if err != nil {
		return request{}, ref, err
	}
	q, err := r.newRequest(repository, "manifests", reference, oci.ErrManifestUnknown)
	q.method = method
	q.accept = strings.Join(manifestTypes, ", ") + ", */*"
	return q, ref, err
}

// doWithAuth sends q with the account. It returns only successful responses, whose body the caller must close.
func (r *Registry) doWithAuth(ctx context.Context, q request) (*http.Response, error) {
	resp, token, err := r.sendWithAuth(ctx, q)
	return resp, r.explainRefusal(ctx, q, token, err)
}

// sendWithAuth sends q with the repository's cached token, and retries with a new token if that is
// refused. It also returns the token that the registry has answered.
func (r *Registry) sendWithAuth(ctx context.Context, q request) (*http.Response, Token, error) {
	first := r.tokenForFirstAttempt(ctx, q)
	token, renewals := first, 1
	if r.cfg.Tokens != nil {
		renewals = 2 // the first token from Config.Tokens may be a cached one that is no longer valid
	}
	for hasRedirectToken, needsLogin := false, token.Value == ""; ; {
		if err := r.budget.checkRetryAfter(r.cfg.Host); err != nil {
			return nil, Token{}, err
		}
		resp, err := r.sendWithRedirects(ctx, q, token.Value)
		if err != nil {
			return nil, Token{}, r.unreachableError(err)
		}
		if c, ok := r.redirectChallenge(resp); ok && !hasRedirectToken {
			drainAndClose(resp)
			if err := r.renewRedirectToken(ctx, q.repository, resp.Request.URL, c); err != nil {
				return nil, Token{}, err
			}
			hasRedirectToken = true
			continue
		}
		if needsLogin && r.mayDifferWithAccount(resp, q) {
			drainAndClose(resp)
			if token, err = r.loginUnasked(ctx, q, resp.StatusCode); err != nil {
				return nil, Token{}, err
			}
			needsLogin = false
			continue
		}
		if renewals == 0 || !r.needsNewToken(resp, token) {
			if resp, err = r.checkResponse(resp, q); err == nil {
				r.recordTokenFallback(first, token)
			}
			return resp, token, err
		}
		renewals--
		needsLogin = false
		drainAndClose(resp)
		if r.cfg.Tokens == nil && resp.StatusCode == http.StatusUnauthorized {
			if err := r.storeChallenge(ctx, q.repository, resp); err != nil {
				return nil, Token{}, err
			}
		}
		refused := token.Value
		if token, err = r.Token(ctx, q.repository, refused); err != nil {
			return nil, Token{}, err
		}
		if token.Value == refused && refused != "" { // the password is valid, so another renewal cannot help
			renewals = 0
		}
	}
}

// needsNewToken reports whether a retry with a new token may succeed. Some registries answer an
// expired password with 403 or 400 instead of 401.
func (r *Registry) needsNewToken(resp *http.Response, token Token) bool {
	if !r.transport.isRegistryURL(resp.Request.URL) {
		return false // blob storage behind a redirect does not use tokens
	}
	switch resp.StatusCode {
	case http.StatusUnauthorized:
		return true
	case http.StatusForbidden, http.StatusBadRequest:
		return !isHTML(resp) && strings.HasPrefix(token.Value, "Basic ") && (r.cfg.Helper != "" || r.cfg.Tokens != nil)
	}
	return false
}

// getRoot requests /v2/, and returns the response with its body closed. It fails if the registry is down
// or asks to wait.
func (r *Registry) getRoot(ctx context.Context, authorization string) (*http.Response, error) {
	u := *r.base
	u.Path += "/v2/"
	q := request{method: http.MethodGet, url: &u, notFound: oci.ErrNotFound}
	resp, err := r.sendWithRedirects(ctx, q, authorization)
	if err != nil {
		return nil, r.unreachableError(err)
	}
	if resp.StatusCode == http.StatusTooManyRequests || resp.StatusCode >= http.StatusInternalServerError {
		return r.checkResponse(resp, q)
	}
	drainAndClose(resp)
	return resp, nil
}

// sendWithRedirects sends one request and follows its redirects. Other hosts must not see authorization, nor
// direct it back to the registry. On the registry's own host it goes only to the API, and to a URL that
// answers 401 without it, because storage refuses a signed URL that comes with credentials.
func (r *Registry) sendWithRedirects(ctx context.Context, q request, authorization string) (*http.Response, error) {
	u, sent := q.url, authorization
	for range maxRedirects {
		if !r.transport.isRegistryURL(u) { // a list's next page can be on another host too
			authorization, sent = "", ""
		}
		resp, err := r.sendOnce(ctx, q, u, cmp.Or(sent, r.redirectTokenFor(q.repository, u)))
		if err == nil && resp.StatusCode == http.StatusUnauthorized && sent != authorization {
			drainAndClose(resp)
			resp, err = r.sendOnce(ctx, q, u, authorization)
		}
		if err != nil {
			if !r.transport.isRegistryURL(u) {
				err = errors.Join(errOtherHost, err)
			}
			return nil, err
		}
		next, err := resp.Location()
		if resp.StatusCode/100 != 3 || err != nil {
			return resp, nil
		}
		drainAndClose(resp)
		next.User = nil
		upgradeToHTTPS(u, next)
		u, sent = next, ""
		if r.isAPIPath(u, q) {
			sent = authorization
		}
	}
	return nil, fmt.Errorf("more than %d redirects", maxRedirects)
}

// isAPIPath reports whether u, to which q was redirected, has a path of the registry's API, as opposed to one
// of storage. That is a path below /v2/, or q's own route below another /v2/, as at a proxy in front of
// Artifactory. Such a route may not challenge, and show an anonymous client less.
func (r *Registry) isAPIPath(u *url.URL, q request) bool {
	target := path.Clean(u.Path)
	own := path.Clean(q.url.Path)
	route := "/" + path.Base(own)
	if q.kind != "" {
		route = "/" + q.kind + route
	}
	isSameRoute := strings.Contains(target+"/", "/v2/") && strings.HasSuffix(target, route) && u.RawQuery == q.url.RawQuery
	return isSameRoute || strings.HasPrefix(target, r.base.Path+"/v2/")
}

// upgradeToHTTPS switches next to HTTPS if u uses HTTPS and both have the same host. A registry
// behind a TLS-terminating proxy may wrongly name itself with http://.
func upgradeToHTTPS(u, next *url.URL) {
	if u.Scheme == "https" && next.Host == u.Host {
		next.Scheme = "https"
	}
}

func (r *Registry) sendOnce(ctx context.Context, q request, u *url.URL, authorization string) (*http.Response, error) {
	req, err := http.NewRequestWithContext(ctx, q.method, u.String(), nil)
	if err != nil {
		return nil, err
	}
	r.setClientHeaders(req)
	if authorization != "" {
		req.Header.Set("Authorization", authorization)
	}
	if q.accept != "" {
		req.Header.Set("Accept", q.accept)
	}
	if q.byteRange != "" {
		req.Header.Set("Range", q.byteRange)
	}
	if q.ifNoneMatch != "" {
		req.Header.Set("If-None-Match", q.ifNoneMatch)
	}
	isRegistry := r.transport.isRegistryURL(u)
	if isRegistry {
		maps.Copy(req.Header, q.deltaHeader)
	}
	timeout := responseHeaderTimeout
	if q.transfer.Kind != queue.Lookup {
		timeout = blobHeaderTimeout
	}
	sentAt := time.Now()
	resp, err := r.transport.send(req, timeout)
	if err != nil {
		return nil, err
	}
	if isRegistry {
		r.budget.update(resp, sentAt)
		r.detector.update(resp)
	}

	// The detector now knows that a mesh has answered, so the second request names the sender.
	if isRegistry && r.mayBeOwnResponse(req, resp) {
		drainAndClose(resp)
		return r.sendOnce(ctx, q, u, authorization)
	}
	return rejectOwnMesh(resp)
}

// setClientHeaders sets the User-Agent, and the list of meshes that the request has passed.
func (r *Registry) setClientHeaders(req *http.Request) {
	req.Header.Set("User-Agent", "flotilla/"+r.cfg.Version)
	if r.cfg.Mesh != "" {
		req.Header.Set(oci.PassedHeader, strings.Join(append(slices.Clip(oci.Passed(req.Context())), r.cfg.Mesh), ", "))
	} else if r.cfg.Sender != "" && r.detector.hasSeenMesh.Load() {
		req.Header.Set(oci.PassedHeader, r.cfg.Sender)
	}
}

// flightKey returns the key under which concurrent requests share one response. A request from
// another mesh never waits for one of this mesh's own clients: two meshes that are upstreams
// of each other would deadlock.
func (r *Registry) flightKey(ctx context.Context, q request) string {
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
	if len(passed) == 0 || r.cfg.Mesh == "" || (r.detector.isKnown.Load() && !r.detector.isMesh.Load()) {
		return ""
	}
	return " via " + digest.FromString(strings.Join(passed, ",")).Encoded() // hashed to bound the key
}

// releasingBody is a response body that calls release when it is closed, to free its turn or its context.
type releasingBody struct {
	io.ReadCloser
	release func()
}

func (b *releasingBody) Close() error {
	defer b.release()
	return b.ReadCloser.Close()
}
