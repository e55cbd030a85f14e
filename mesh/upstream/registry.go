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

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/oci"
)

// Config says which registry to ask, and as whom.
type Config struct {
	// Host is the registry's name in references to images, such as docker.io
	// or registry.example:5000.
	Host string
	// URL is where its API is, without /v2/. "" is https://HOST, for Docker Hub
	// its API host. Only a URL that says http:// is used without TLS.
	URL string
	// CA holds PEM certificates that are trusted beside those of the system.
	CA []byte
	// Version is this program's, for the User-Agent.
	Version string
	// Mesh, where set, is told to the registry as the last of those that a request has come
	// through, see oci.PassedHeader.
	Mesh string

	// Username and Password are the account; without either, and without
	// Helper, requests are anonymous. The username "<token>" says, as with
	// Docker's credential helpers, that the password is a refresh token.
	Username, Password string
	// Helper is the NAME of a program docker-credential-NAME on the PATH, which
	// is asked for the account, and again whenever its password has run out.
	Helper string

	// Tokens is where to take tokens from; nil has the client log in by itself.
	Tokens Tokens
}

// Registry is a client of one registry. It is safe for concurrent use, keeps
// nothing on disk, and repeats no request but one that a new token may save:
// when to ask again is for its caller to decide.
//
// Its errors are api/oci's. What the registry does not have is ErrManifestUnknown,
// ErrBlobUnknown or ErrNameUnknown; what it has for others only, or hides,
// ErrDenied; ErrTooManyRequests asks for patience, and RetryAfter says how much;
// ErrUnavailable is any failure to get an answer that is of use.
type Registry struct {
	cfg  Config
	base *url.URL
	hub  bool
	net  *network

	slots     chan struct{} // a request holds one until its answer is read
	blobSlots chan struct{}

	account   *account
	grants    grants
	renewals  flights[Token]
	heads     flights[oci.Descriptor]
	manifests flights[document]
	budget    budget
	software  software
}

// At most maxRequests are under way at once, as registries expect it of one
// client. Blobs take all but one, so that a question about a tag never waits
// for the end of a large layer.
const (
	maxRequests = 4
	maxBlobs    = maxRequests - 1
)

// The names of Docker Hub: in references, in old configurations, of its API.
var hubHosts = []string{"docker.io", "index.docker.io", "registry-1.docker.io"}

// New returns a client, which has asked nothing yet. Close it after use.
func New(cfg Config) (*Registry, error) {
	return newRegistry(cfg, http.ProxyFromEnvironment)
}

func newRegistry(cfg Config, proxy proxyFunc) (*Registry, error) {
	hub := slices.Contains(hubHosts, cfg.Host)
	base, err := baseURL(cfg, hub)
	if err != nil {
		return nil, fmt.Errorf("upstream %s: %w", cfg.Host, err)
	}
	if cfg.Helper != "" && !helperName.MatchString(cfg.Helper) {
		return nil, fmt.Errorf("upstream %s: %q cannot be the name of a credential helper", cfg.Host, cfg.Helper)
	}
	net, err := newNetwork(base, cfg.CA, proxy)
	if err != nil {
		return nil, fmt.Errorf("upstream %s: %w", cfg.Host, err)
	}
	if cfg.Host == "" {
		cfg.Host = base.Host // for messages, and credential helpers
	}
	return &Registry{
		cfg: cfg, base: base, hub: hub, net: net,
		slots:     make(chan struct{}, maxRequests),
		blobSlots: make(chan struct{}, maxBlobs),
		account:   newAccount(cfg, hub),
	}, nil
}

func baseURL(cfg Config, hub bool) (*url.URL, error) {
	text := cfg.URL
	switch {
	case text == "" && cfg.Host == "":
		return nil, errors.New("neither a host nor a URL")
	case text == "" && hub:
		text = "https://registry-1.docker.io"
	case text == "":
		text = "https://" + cfg.Host
	}
	u, err := url.Parse(text)
	switch {
	case err != nil:
		return nil, errors.New("the URL cannot be read") // err would repeat a password in it
	case u.Scheme != "https" && u.Scheme != "http" || u.Host == "":
		return nil, errors.New("the URL must begin with https:// or http:// and a host")
	case u.User != nil || u.RawQuery != "" || u.Fragment != "":
		return nil, errors.New("the URL must hold a host and a path only")
	}
	u.Path, u.RawPath = strings.TrimSuffix(u.Path, "/"), ""
	return u, nil
}

// Close ends idle connections. Requests that still run end by their contexts.
func (r *Registry) Close() { r.net.close() }

// Head returns what a tag or digest names. Docker Hub does not count it as a
// pull. Where the registry's answer lacks a part, Head fetches the manifest.
// Concurrent calls for the same reference share one request.
func (r *Registry) Head(ctx context.Context, repository, reference string) (oci.Descriptor, error) {
	q, ref, err := r.manifestRequest(http.MethodHead, repository, reference)
	if err != nil {
		return oci.Descriptor{}, err
	}
	return r.heads.do(ctx, r.flightOf(ctx, q), func() (oci.Descriptor, error) {
		resp, err := r.do(ctx, q)
		if s := statusOf(err); s == http.StatusMethodNotAllowed || s == http.StatusNotImplemented {
			return r.headByGet(ctx, repository, reference)
		} else if err != nil {
			return oci.Descriptor{}, err
		}
		discard(resp)
		d, err := r.named(resp, ref)
		mediaType, _, _ := strings.Cut(resp.Header.Get("Content-Type"), ";")
		if err != nil {
			return oci.Descriptor{}, err
		}
		if d == "" || resp.ContentLength <= 0 || !slices.Contains(manifestTypes, mediaType) {
			return r.headByGet(ctx, repository, reference)
		}
		return oci.Descriptor{MediaType: mediaType, Digest: d, Size: resp.ContentLength}, nil
	})
}

func (r *Registry) headByGet(ctx context.Context, repository, reference string) (oci.Descriptor, error) {
	m, _, err := r.Manifest(ctx, repository, reference)
	return oci.Descriptor{MediaType: m.MediaType, Digest: m.Digest, Size: m.Size}, err
}

// document is a manifest as read and as sent.
type document struct {
	manifest oci.Manifest
	body     []byte
}

// Manifest returns what a tag or digest names, and its bytes as they came, whose
// digest is verified. Callers share the bytes and must not change them. Docker
// Hub counts it as a pull.
func (r *Registry) Manifest(ctx context.Context, repository, reference string) (oci.Manifest, []byte, error) {
	q, ref, err := r.manifestRequest(http.MethodGet, repository, reference)
	if err != nil {
		return oci.Manifest{}, nil, err
	}
	d, err := r.manifests.do(ctx, r.flightOf(ctx, q), func() (document, error) {
		resp, err := r.do(ctx, q)
		if err != nil {
			return document{}, err
		}
		body, err := readAll(resp, oci.MaxManifest)
		switch {
		case errors.Is(err, errTooLong):
			return document{}, oci.ErrManifestTooLarge
		case err != nil:
			return document{}, r.unreachable(err)
		}
		return r.verified(resp, ref, body)
	})
	return d.manifest, d.body, err
}

// verified reads a manifest whose bytes are those that were asked for.
func (r *Registry) verified(resp *http.Response, ref oci.Reference, body []byte) (document, error) {
	d, err := r.named(resp, ref)
	if err != nil {
		return document{}, err
	}
	if d == "" {
		d = digest.FromBytes(body)
	}
	if d.Algorithm().FromBytes(body) != d {
		return document{}, oci.ErrUnavailable.Because("%s sent other bytes than those of %s", r.cfg.Host, d)
	}
	if !json.Valid(body) { // such as the page of a proxy that asks for a login
		return document{}, r.unusable(errors.New("the manifest is no JSON"))
	}
	mediaType := resp.Header.Get("Content-Type")
	if !strings.HasPrefix(mediaType, "application/vnd.") {
		mediaType = "" // of a file server, which knows nothing of manifests: theirs say what they are
	}
	m, err := oci.ParseManifest(mediaType, d, body)
	return document{m, body}, err
}

// named returns the digest that an answer is about: that of the reference, or
// for a tag what the registry says, or "" where it says nothing.
func (r *Registry) named(resp *http.Response, ref oci.Reference) (digest.Digest, error) {
	told, err := oci.ParseDigest(resp.Header.Get("Docker-Content-Digest"))
	switch {
	case ref.Digest == "" && err != nil:
		return "", nil
	case ref.Digest == "":
		return told, nil
	case err == nil && told != ref.Digest && told.Algorithm() == ref.Digest.Algorithm():
		return "", oci.ErrUnavailable.Because("%s answered with %s, not %s", r.cfg.Host, told, ref.Digest)
	}
	return ref.Digest, nil
}
