package upstream

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/network"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/outbound"
	"github.com/flotilla-registry/flotilla/mesh/upstream/queue"
)

// Config names a registry and the account to use there.
type Config struct {
	// Host is the registry's name in image references, such as docker.io or registry.example:5000.
	Host string
	// URL is the base address of the API, without /v2/. The default is https://HOST, or the API host
	// for Docker Hub. Plain HTTP requires an explicit http://.
	URL string
	// CA holds PEM certificates that are trusted in addition to the system's roots.
	CA []byte
	// ClientCert and ClientKey are a PEM certificate chain and its private key. They are presented to
	// the registry and its token server, and not to hosts that it redirects to.
	ClientCert, ClientKey []byte
	// Prefix is the path below which the registry at URL has Host's repositories, without a slash at
	// either end. Callers use repository names without it.
	Prefix string
	// Version is this program's version, for the User-Agent header.
	Version string
	// Mesh is this mesh's ID. If set, it is appended to the oci.PassedHeader of each request, so
	// that an upstream mesh can detect a loop.
	Mesh string
	// Sender is this mesh's ID for a registry that is not expected to be a mesh, so that Mesh is empty. It is sent only
	// after a mesh has answered, which may be this one.
	Sender string

	// ReceiveWindow limits the unread bytes of each HTTP/2 response, so that a slow reader slows the link
	// too. The default is 4 MiB.
	ReceiveWindow int
	// Meter is optional, and counts the bytes of this client's own connections.
	Meter *outbound.Meter
	// Queue orders the requests. All clients of one registry should share one. By default, the client has its own.
	Queue *queue.Queue
	// Borrowed is optional. It has open connections to the registry, which spare the handshakes, and gets
	// each request first. One that it fails to answer is sent over this client's own connections. It is
	// not used with a ReceiveWindow or a client certificate, which its connections lack.
	Borrowed http.RoundTripper
	// IsCurrentMesh says that the registry is known to be a mesh of this version or a later one. The first
	// request then offers delta bases without a probe, and in one header line; older versions need a line for each.
	IsCurrentMesh bool

	// Username and Password are the account. If they and Helper are empty, requests are anonymous.
	// As with Docker's credential helpers, the username "<token>" marks the password as a refresh
	// token. With Tokens, only WithForeignBases uses them.
	Username, Password string
	// SendsPasswordFirst sends the account with the first request, which saves the two round trips of a
	// challenge and a token. It is for a registry that is known to take Basic authentication.
	SendsPasswordFirst bool
	// UsesOwnTokenEndpoint gets tokens from /token of the registry, whatever its challenges say. It is for
	// the credential of a site, which a centre's external token server neither knows nor may see.
	UsesOwnTokenEndpoint bool
	// Helper is the NAME of a program docker-credential-NAME on the PATH. It is run to get the
	// account for the host of URL, and again whenever its password has expired.
	Helper string

	// Tokens supplies the tokens. If it is nil, the client logs in by itself.
	Tokens Tokens
	// Anonymous is optional. It is a client of the same registry without an account, which repeats the
	// requests for which IsAccountFailure holds. The caller closes it.
	Anonymous *Registry

	// Network opens the connections. The zero value is the machine's network.
	Network network.Network
}

// Registry is a client of one registry. It is safe for concurrent use and stores nothing on disk. It
// repeats a request only if a new token may help, as WithRateLimitRetries allows, or to continue a list
// after a rate limit; other retries are up to the caller.
//
// Its errors are those of internal/oci. Missing content is ErrManifestUnknown, ErrBlobUnknown or
// ErrNameUnknown. Forbidden or hidden content is ErrDenied. A rate limit is ErrTooManyRequests, for
// which RetryAfter returns the wait. Any other failure to get a usable response is ErrUnavailable.
type Registry struct {
	cfg         Config
	base        *url.URL
	isDockerHub bool
	transport   *guardedTransport

	refusesBlobHead        atomic.Bool // the registry has refused a HEAD for a blob that it sends on GET
	refusesRepeatedHeaders atomic.Bool // see doDeltaRequest
	hasDigestETags         atomic.Bool // the last full response to a HEAD for a manifest had the digest as its ETag

	loginRefusedAt  atomic.Pointer[time.Time] // see LoginRefusedAt
	tokenFallbackAt atomic.Pointer[time.Time] // see recordTokenFallback

	credentials *credentialSource
	authCache   authCache
	renewals    flightGroup[Token]
	heads       flightGroup[oci.Descriptor]
	manifests   flightGroup[fetchedManifest]
	budget      budgetTracker
	pacer       pacer
	detector    meshDetector
}

// dockerHubHosts are Docker Hub's names: in image references, in old configurations, and of its API.
var dockerHubHosts = []string{"docker.io", "index.docker.io", "registry-1.docker.io"}

// New returns a client without contacting the registry. Call Close after use.
func New(cfg Config) (*Registry, error) {
	return newRegistry(cfg, http.ProxyFromEnvironment)
}

func newRegistry(cfg Config, proxy proxyFunc) (*Registry, error) {
	hub := slices.Contains(dockerHubHosts, cfg.Host)
	base, err := parseBaseURL(cfg, hub)
	if err != nil {
		return nil, fmt.Errorf("upstream %s: %w", cfg.Host, err)
	}
	if cfg.Helper != "" && !validHelperName.MatchString(cfg.Helper) {
		return nil, fmt.Errorf("upstream %s: %q cannot be the name of a credential helper", cfg.Host, cfg.Helper)
	}
	net, err := newGuardedTransport(cfg.Network, base, cfg.CA, proxy)
	if err != nil {
		return nil, fmt.Errorf("upstream %s: %w", cfg.Host, err)
	}
	if err := net.setClientCertificate(cfg.ClientCert, cfg.ClientKey); err != nil {
		return nil, fmt.Errorf("upstream %s: %w", cfg.Host, err)
	}
	net.setReceiveWindow(cfg.ReceiveWindow)
	net.setMeter(cfg.Meter)
	if cfg.ReceiveWindow == 0 && len(cfg.ClientCert) == 0 {
		net.borrowed = cfg.Borrowed
	}
	if cfg.Host == "" {
		cfg.Host = base.Host // error messages need a host name
	}
	if cfg.Queue == nil {
		cfg.Queue = new(queue.Queue)
	}
	return &Registry{
		cfg: cfg, base: base, isDockerHub: hub, transport: net,
		credentials: newCredentialSource(cfg, base.Host),
	}, nil
}

func parseBaseURL(cfg Config, isDockerHub bool) (*url.URL, error) {
	text := cfg.URL
	switch {
	case text == "" && cfg.Host == "":
		return nil, errors.New("neither a host nor a URL")
	case text == "" && isDockerHub:
		text = "https://registry-1.docker.io"
	case text == "":
		text = "https://" + cfg.Host
	}
	u, err := url.Parse(text)
	switch {
	case err != nil:
		return nil, errors.New("the URL cannot be read") // err is left out because it would quote a password in the URL
	case (u.Scheme != "https" && u.Scheme != "http") || u.Host == "":
		return nil, errors.New("the URL must begin with https:// or http:// and a host")
	case u.User != nil || u.RawQuery != "" || u.Fragment != "":
		return nil, errors.New("the URL must hold a host and a path only")
	}
	u.Path = strings.TrimSuffix(u.Path, "/")
	u.RawPath = ""
	if u.Path == "/v2" { // the API's root, which every request appends
		u.Path = ""
	}
	return u, nil
}

// Close closes idle connections. Running requests end only with their contexts.
func (r *Registry) Close() { r.transport.closeIdleConnections() }

// Ping requests /v2/ without the account. It fails if the registry is down or asks to wait.
func (r *Registry) Ping(ctx context.Context) error {
	_, err := r.getRoot(ctx, "")
	return err
}

// Head returns the descriptor of the manifest that a tag or digest names. Docker Hub does not count
// it as a pull. If the response lacks the digest, size or media type, Head downloads the manifest.
// Concurrent calls for the same reference share one request.
func (r *Registry) Head(ctx context.Context, repository, reference string) (oci.Descriptor, error) {
	return r.Revalidate(ctx, repository, reference, oci.Descriptor{})
}

// Revalidate is Head for a tag that probably still names known, which may be the zero value. The request is conditional
// if the registry uses digests as ETags. Distribution then reads one file of its storage, and not the manifest.
func (r *Registry) Revalidate(ctx context.Context, repository, reference string, known oci.Descriptor) (oci.Descriptor, error) {
	q, ref, err := r.newManifestRequest(http.MethodHead, repository, reference)
	if err != nil {
		return oci.Descriptor{}, err
	}
	if known.Digest != "" && r.hasDigestETags.Load() {
		q.ifNoneMatch = formatETag(known.Digest)
	}

	return r.heads.do(ctx, r.flightKey(ctx, q), func() (oci.Descriptor, error) {
		resp, err := r.doWithAnonymousFallback(ctx, q)
		// The reason for a mesh's 503 or for a refusal is in the body, which a HEAD does not get. A 401 holds
		// for the whole repository.
		if s := statusCode(err); isMeshVerdictError(err) || (s != http.StatusUnauthorized && shouldRetryHeadAsGet(err)) {
			return r.headByGet(ctx, repository, reference)
		} else if err != nil {
			return oci.Descriptor{}, err
		}
		drainAndClose(resp)
		d, err := r.responseDigest(resp, ref)
		mediaType, _, _ := strings.Cut(resp.Header.Get("Content-Type"), ";")
		if err != nil {
			return oci.Descriptor{}, err
		}

		// Distribution's 304 names no digest. One that names another contradicts itself, so the manifest decides.
		isFull := resp.StatusCode != http.StatusNotModified
		namesAnother := d != "" && d != known.Digest
		if !isFull && !namesAnother {
			return known, nil
		}
		r.hasDigestETags.Store(isFull && resp.Header.Get("ETag") == formatETag(d))

		if !isFull || d == "" || resp.ContentLength <= 0 || !slices.Contains(manifestTypes, mediaType) {
			return r.headByGet(ctx, repository, reference)
		}
		return oci.Descriptor{MediaType: mediaType, Digest: d, Size: resp.ContentLength}, nil
	})
}

func formatETag(d digest.Digest) string { return `"` + d.String() + `"` }

func (r *Registry) headByGet(ctx context.Context, repository, reference string) (oci.Descriptor, error) {
	m, _, err := r.Manifest(ctx, repository, reference)
	return oci.Descriptor{MediaType: m.MediaType, Digest: m.Digest, Size: m.Size}, err
}

// fetchedManifest is a parsed manifest with its original bytes.
type fetchedManifest struct {
	manifest oci.Manifest
	body     []byte
}

// Manifest downloads the manifest that a tag or digest names, and verifies its digest. The returned
// bytes are shared among concurrent callers and must not be changed. Docker Hub counts the download
// as a pull.
func (r *Registry) Manifest(ctx context.Context, repository, reference string) (oci.Manifest, []byte, error) {
	q, ref, err := r.newManifestRequest(http.MethodGet, repository, reference)
	if err != nil {
		return oci.Manifest{}, nil, err
	}
	d, err := r.manifests.do(ctx, r.flightKey(ctx, q), func() (fetchedManifest, error) {
		resp, err := r.doWithAnonymousFallback(ctx, q)
		if err != nil {
			return fetchedManifest{}, err
		}
		body, err := readBody(resp, oci.MaxManifest)
		switch {
		case errors.Is(err, errTooLong):
			return fetchedManifest{}, oci.ErrManifestTooLarge
		case err != nil:
			return fetchedManifest{}, r.unreachableError(err)
		}
		return r.verifyManifest(resp, ref, body)
	})
	return d.manifest, d.body, err
}

// verifyManifest checks body against the requested or announced digest, and parses it.
func (r *Registry) verifyManifest(resp *http.Response, ref oci.Reference, body []byte) (fetchedManifest, error) {
	d, err := r.responseDigest(resp, ref)
	if err != nil {
		return fetchedManifest{}, err
	}
	if d == "" {
		d = digest.FromBytes(body)
	}
	if d.Algorithm().FromBytes(body) != d {
		if isSchema1(body) { // its digest leaves out its signature
			return fetchedManifest{}, oci.ErrManifestInvalid.Because("%s has this image in Docker schema 1, which is not supported; push it there again with a current client", r.cfg.Host)
		}
		return fetchedManifest{}, oci.ErrUnavailable.Because("%s sent content that does not match the digest %s", r.cfg.Host, d)
	}
	if !json.Valid(body) { // for example, the login page of a proxy
		return fetchedManifest{}, r.badResponseError(errors.New("the manifest is no JSON"))
	}
	mediaType := resp.Header.Get("Content-Type")
	if !strings.HasPrefix(mediaType, "application/vnd.") {
		mediaType = "" // a plain file server's generic type; the manifest's own mediaType is used instead
	}
	m, err := oci.ParseManifest(mediaType, d, body)
	return fetchedManifest{m, body}, err
}

func isSchema1(body []byte) bool {
	var m struct{ SchemaVersion int }
	return json.Unmarshal(body, &m) == nil && m.SchemaVersion == 1
}

// responseDigest returns the digest of the manifest in resp. For a digest reference, that is the
// reference itself. For a tag, it is the Docker-Content-Digest header, or "" without one.
func (r *Registry) responseDigest(resp *http.Response, ref oci.Reference) (digest.Digest, error) {
	announced, err := oci.ParseDigest(resp.Header.Get("Docker-Content-Digest"))
	switch {
	case ref.Digest == "" && err != nil:
		return "", nil
	case ref.Digest == "":
		return announced, nil
	case err == nil && announced != ref.Digest && announced.Algorithm() == ref.Digest.Algorithm():
		return "", oci.ErrUnavailable.Because("%s answered with %s, not %s", r.cfg.Host, announced, ref.Digest)
	}
	return ref.Digest, nil
}
