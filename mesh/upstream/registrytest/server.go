package registrytest

import (
	"bytes"
	"crypto/hmac"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/opencontainers/go-digest"
	"golang.org/x/time/rate"

	"github.com/flotilla-registry/flotilla/internal/network"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

// Server is one fake registry with its token server and blob storage. Its methods may be called
// while it serves requests.
type Server struct {
	Host string // the registry's name in image references
	URL  string // base address of the API, without /v2/

	quirks        quirks
	network       network.Network
	ip            string // listen address
	secondHostURL string // base address of the second host, for tokens and storage
	servers       []*http.Server
	serving       sync.WaitGroup
	link          *rate.Limiter // limits the blob bytes per second
	manifestRate  *rate.Limiter // limits the manifest downloads per second

	mu               sync.Mutex
	repositories     map[string]*repository
	tokens           map[string]issuedToken
	password         string
	expiredPasswords []string // passwords that Expire has replaced
	tokenTTL         time.Duration
	pulls            map[string]int // manifest downloads by account or client address
	allowsOnlyPulls  bool           // see AllowOnlyPulls
	pageBurst        int            // see LimitPages; 0 for no limit
	pagesInBurst     int
	fault            Fault
	faultHits        int // responses that the current fault has affected
	counts           Counts
	running          int
}

// Start starts an empty fake of the given system on loopback. Call Close to stop it.
func Start(system System) (*Server, error) { return StartAt(system, "127.0.0.1") }

// StartAt is like Start, but listens on another IPv4 address of this machine, for clients in their
// own network namespaces. The system's second host then differs only in its port.
func StartAt(system System, ip string) (*Server, error) {
	return StartOn(network.Network{}, system, ip)
}

// StartOn is like StartAt, on the given network.
func StartOn(on network.Network, system System, ip string) (*Server, error) {
	s := &Server{
		Host: string(system), quirks: quirksOf(system), network: on, ip: ip,
		repositories: map[string]*repository{}, tokens: map[string]issuedToken{}, pulls: map[string]int{}, counts: newCounts(),
		link: rate.NewLimiter(rate.Inf, linkBurst), manifestRate: rate.NewLimiter(rate.Inf, 1),
	}
	s.password, s.tokenTTL = s.quirks.password, s.quirks.tokenTTL
	api, err := s.listen(s.serveAPI)
	if err != nil {
		return nil, err
	}
	other, err := s.listen(s.serveSecondHost)
	if err != nil {
		return nil, errors.Join(err, s.Close())
	}
	s.URL = "http://" + api
	s.secondHostURL = "http://" + strings.Replace(other, "127.0.0.1", "localhost", 1)
	return s, nil
}

func (s *Server) listen(h http.HandlerFunc) (address string, err error) {
	l, err := s.network.Stack().Listen("tcp4", net.JoinHostPort(s.ip, "0"))
	if err != nil {
		return "", fmt.Errorf("fake registry: %w", err)
	}
	server := &http.Server{Handler: h, ReadHeaderTimeout: 10 * time.Second}
	s.servers = append(s.servers, server)
	s.serving.Go(func() { _ = server.Serve(l) })
	return l.Addr().String(), nil
}

// Close stops the server and closes all connections.
func (s *Server) Close() error {
	var errs []error
	for _, server := range s.servers {
		errs = append(errs, server.Close())
	}
	s.serving.Wait()
	return errors.Join(errs...)
}

// serveAPI handles requests to the registry's main host.
func (s *Server) serveAPI(w http.ResponseWriter, q *http.Request) {
	switch {
	case q.URL.Path == s.quirks.realm && s.quirks.scheme == "Bearer" && !s.quirks.hasTokenHost:
		s.serveToken(w, q)
	case s.quirks.redirectsToken && q.URL.Path+"/" == s.quirks.realm:
		http.Redirect(w, q, s.quirks.realm+"?"+q.URL.RawQuery, http.StatusMovedPermanently)
	case strings.HasPrefix(q.URL.Path, storagePath):
		s.serveStorage(w, q)
	case s.quirks.linkPrefix != "" && strings.HasPrefix(q.URL.Path, s.quirks.linkPrefix):
		http.Error(w, "Not a Docker request", http.StatusBadRequest)
	case !strings.HasPrefix(q.URL.Path, s.quirks.apiPath):
		http.Redirect(w, q, s.quirks.apiPath+q.URL.RequestURI(), http.StatusTemporaryRedirect)
	case q.URL.Path == s.quirks.apiPath+"/v2/":
		s.servePing(w, q)
	case q.URL.Path == s.quirks.apiPath+"/v2/"+catalogRepository:
		s.serveCatalog(w, q)
	default:
		s.serveRepository(w, q)
	}
}

// serveSecondHost handles requests to the separate host for tokens and storage.
func (s *Server) serveSecondHost(w http.ResponseWriter, q *http.Request) {
	switch {
	case q.URL.Path == s.quirks.realm && s.quirks.hasTokenHost:
		s.serveToken(w, q)
	case strings.HasPrefix(q.URL.Path, storagePath):
		s.serveStorage(w, q)
	case q.URL.Path == webPagePath:
		http.Error(w, "<html>Slow down</html>", http.StatusTooManyRequests)
	default:
		http.NotFound(w, q)
	}
}

func (s *Server) servePing(w http.ResponseWriter, q *http.Request) {
	defer s.trackRequest(q, "ping")()
	f := s.nextFault("ping")
	if f.intercept(w, q, false) || !s.authorize(w, q, "", Fault{}) {
		return
	}
	if f.NoChallenge && s.quirks.admitsAnonymous { // only /v2/ says how to log in; some versions of zot do so with a 200
		w.Header().Set("WWW-Authenticate", `Basic realm="zot"`)
	}
	writeJSON(w, map[string]any{})
}

// serveRepository handles /v2/NAME/KIND/REFERENCE.
func (s *Server) serveRepository(w http.ResponseWriter, q *http.Request) {
	parts := strings.Split(strings.TrimPrefix(q.URL.Path, s.quirks.apiPath+"/v2/"), "/")
	if len(parts) < 3 || (q.Method != http.MethodGet && q.Method != http.MethodHead) {
		writeError(w, http.StatusNotFound, "UNSUPPORTED", "not here")
		return
	}
	name := strings.Join(parts[:len(parts)-2], "/")
	kind := parts[len(parts)-2]
	reference := parts[len(parts)-1]
	defer s.trackRequest(q, kind)()
	f := s.nextFault(kind)
	if f.intercept(w, q, kind == "blobs" && s.quirks.storage == storageInline) || !s.authorize(w, q, name, f) {
		return
	}
	switch {
	case kind == "blobs" && q.Method == http.MethodHead && s.quirks.refusesBlobHead, kind == "referrers" && s.quirks.referrersStatus == http.StatusUnauthorized:
		s.writeChallenge(w, q, name, f)
	case kind == "referrers" && s.quirks.referrersStatus == http.StatusFound:
		http.Redirect(w, q, s.secondHostURL+webPagePath, http.StatusFound)
	case (kind == "tags" || (kind == "blobs" && q.Method == http.MethodHead)) && s.refuseUnlessPull(w):
	case s.refuseIfBlocked(w, name, reference):
	case !s.hasRepository(name):
		writeError(w, http.StatusNotFound, "NAME_UNKNOWN", "repository name not known to registry")
	case kind == "manifests":
		s.serveManifest(w, q, name, reference, f)
	case kind == "blobs":
		s.serveBlob(w, q, name, digest.Digest(reference), f)
	case kind == "tags" && reference == "list":
		s.serveTags(w, q, name)
	case kind == "referrers" && s.quirks.hasReferrers:
		s.serveReferrers(w, name, digest.Digest(reference))
	default:
		writeError(w, http.StatusNotFound, "UNSUPPORTED", "not here")
	}
}

func (s *Server) hasRepository(name string) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.repositories[name] != nil
}

func (s *Server) serveManifest(w http.ResponseWriter, q *http.Request, name, reference string, f Fault) {
	if s.quirks.pullLimit > 0 && !s.chargePull(w, q) {
		writeError(w, http.StatusTooManyRequests, "TOOMANYREQUESTS", "You have reached your pull rate limit.")
		return
	}
	if q.Method == http.MethodGet && !s.manifestRate.Allow() {
		writeError(w, http.StatusTooManyRequests, "TOOMANYREQUESTS", "Rate exceeded")
		return
	}
	var m manifest
	d := digest.Digest(reference)
	s.withRepository(name, func(r *repository) {
		if tagged, ok := r.tags[reference]; ok {
			d = tagged
		} else if s.quirks.readsTagAsDigest {
			d = digest.Digest(strings.Replace(reference, "sha256-", "sha256:", 1))
		}
		m = r.manifests[d]
	})
	hidden := s.quirks.requiresAccept && m.mediaType == oci.TypeIndex && !strings.Contains(strings.Join(q.Header.Values("Accept"), ","), oci.TypeIndex)
	if m.body == nil || hidden {
		writeError(w, http.StatusNotFound, "MANIFEST_UNKNOWN", "manifest unknown")
		return
	}
	if s.quirks.hasETags {
		etag := strconv.Quote(d.String())
		if q.Header.Get("If-None-Match") == etag {
			w.WriteHeader(http.StatusNotModified)
			return
		}
		w.Header().Set("ETag", etag)
	}

	if q.Method == http.MethodGet {
		s.updateCounts(func(c *Counts) { c.Pulls[reference]++ })
	}
	w.Header().Set("Content-Type", m.mediaType)
	if !f.NoDigest {
		w.Header().Set("Docker-Content-Digest", d.String())
	}
	if !f.NoLength {
		w.Header().Set("Content-Length", strconv.Itoa(len(m.body)))
	}
	w.WriteHeader(http.StatusOK)
	if q.Method == http.MethodHead {
		return
	}
	if f.NoLength {
		_ = http.NewResponseController(w).Flush()
	}
	_, _ = w.Write(m.body) // fails only if the client has disconnected
}

// chargePull counts a GET against the pull limit of its account or address, and sets the RateLimit
// headers. It returns false if the limit is used up.
func (s *Server) chargePull(w http.ResponseWriter, q *http.Request) bool {
	who := s.requestUser(q)
	if who == "" {
		who, _, _ = net.SplitHostPort(q.RemoteAddr)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	enough := s.pulls[who] < s.quirks.pullLimit || q.Method == http.MethodHead
	if q.Method == http.MethodGet && enough {
		s.pulls[who]++
	}
	window := ";w=" + strconv.Itoa(int(pullWindow/time.Second))
	w.Header().Set("RateLimit-Limit", strconv.Itoa(s.quirks.pullLimit)+window)
	w.Header().Set("RateLimit-Remaining", strconv.Itoa(s.quirks.pullLimit-s.pulls[who])+window)
	return enough
}

// Pulls resets the pull limit to n for each account and address. It does nothing on systems without
// a limit.
func (s *Server) Pulls(n int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.quirks.pullLimit > 0 {
		s.quirks.pullLimit = n
		s.pulls = map[string]int{}
	}
}

// LimitPullRate answers manifest downloads beyond perSecond with 429 and no Retry-After, as Amazon ECR
// Public does.
func (s *Server) LimitPullRate(perSecond float64) { s.manifestRate.SetLimit(rate.Limit(perSecond)) }

func (s *Server) serveBlob(w http.ResponseWriter, q *http.Request, name string, d digest.Digest, f Fault) {
	body, ok := s.lookupBlob(name, d)
	switch {
	case !ok:
		writeError(w, http.StatusNotFound, "BLOB_UNKNOWN", "blob unknown to registry")
	case s.quirks.storage == storageInline:
		s.sendBlob(w, q, d, body, f)
	default:
		at := s.URL
		if s.quirks.storage == storageSecondHost {
			at = s.secondHostURL
		}
		query := url.Values{"repository": {name}, "signature": {signStorageURL(q.Method, name, d.String())}}
		http.Redirect(w, q, at+storagePath+d.String()+"?"+query.Encode(), http.StatusTemporaryRedirect)
	}
}

func (s *Server) lookupBlob(name string, d digest.Digest) (body []byte, ok bool) {
	s.withRepository(name, func(r *repository) { body, ok = r.blobs[d] })
	return body, ok
}

// webPagePath is a page on the second host that is no part of a registry.
const webPagePath = "/web"

// storagePath is the path prefix of blob redirects.
const storagePath = "/storage/"

// signStorageURL returns the signature that makes a storage URL valid for one method and one blob.
func signStorageURL(parts ...string) string {
	m := hmac.New(sha256.New, []byte("registrytest"))
	_, _ = m.Write([]byte(strings.Join(parts, "\n")))
	return hex.EncodeToString(m.Sum(nil))
}

func (s *Server) serveStorage(w http.ResponseWriter, q *http.Request) {
	defer s.trackRequest(q, "storage")()
	f := s.nextFault("storage")
	if f.intercept(w, q, true) {
		return
	}
	name := q.FormValue("repository")
	d := strings.TrimPrefix(q.URL.Path, storagePath)
	if q.Header.Get("Authorization") != "" {
		s.recordStray("credentials at the storage")
		http.Error(w, "only one way to log in is allowed", http.StatusBadRequest)
		return
	}
	if q.FormValue("signature") != signStorageURL(q.Method, name, d) {
		http.Error(w, "the signature does not match", http.StatusForbidden)
		return
	}
	body, ok := s.lookupBlob(name, digest.Digest(d))
	if !ok {
		http.NotFound(w, q)
		return
	}
	s.sendBlob(w, q, digest.Digest(d), body, f)
}

// sendBlob responds with a blob's content, as altered by the fault.
func (s *Server) sendBlob(w http.ResponseWriter, q *http.Request, d digest.Digest, body []byte, f Fault) {
	whole := len(body)
	if f.Corrupt && len(body) > 0 {
		body = slices.Clone(body)
		body[len(body)/2] ^= 1
	}
	body = body[:max(0, len(body)-f.Truncate)]
	if f.NoRange {
		q.Header.Del("Range")
	}
	if span := q.Header.Get("Range"); span != "" && f.Unsatisfiable != nil && f.Unsatisfiable(span) {
		writeError(w, http.StatusRequestedRangeNotSatisfiable, "BLOB_UNKNOWN", "We don't understand your Range")
		return
	}
	w.Header().Set("Content-Type", "application/octet-stream")
	if !f.NoDigest {
		w.Header().Set("Docker-Content-Digest", d.String())
	}
	out := &blobWriter{ResponseWriter: w, q: q, link: s.link, fault: f, count: func(n int) {
		s.updateCounts(func(c *Counts) { c.addSent(d, n, whole) })
	}}
	http.ServeContent(out, q, "", time.Time{}, bytes.NewReader(body))
}

func writeJSON(w http.ResponseWriter, v any) {
	w.Header().Set("Content-Type", "application/json")
	_ = json.NewEncoder(w).Encode(v) // fails only if the client has disconnected
}

// writeError responds with an error in the specification's format.
func writeError(w http.ResponseWriter, status int, code, message string) {
	w.Header().Set("Content-Type", "application/json")
	w.WriteHeader(status)
	_ = json.NewEncoder(w).Encode(map[string]any{"errors": []any{map[string]string{"code": code, "message": message}}})
}
