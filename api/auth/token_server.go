package auth

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"sync/atomic"
	"time"
	"unicode"

	lru "github.com/hashicorp/golang-lru/v2"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/idp"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

// With an external token server, challenges of the registry API name that server, and its tokens grant
// what they name without the rules of the access policy. The mesh's own credentials stay valid for
// clients that send them unasked, as sites, the commands and the mirror agent's machines do.

// maxCachedExternalTokenLength leaves room for a certificate chain. The cache holds at most
// maxCachedTokens times this many bytes of tokens, and only of genuine ones.
const maxCachedExternalTokenLength = 8 << 10

const (
	// externalPrefix starts the name of a token's subject. No account's name has a colon, so a subject
	// shares neither rights, nor uploads, nor limits with an account.
	externalPrefix = "token:"
	// unnamedSubject is the name for tokens without a subject: those of anonymous clients, and in GitLab
	// also those of deploy tokens and of GitLab itself.
	unnamedSubject = externalPrefix + "(none)"
	// maxSubjectLength keeps a name within the 128 bytes that the history stores.
	maxSubjectLength = 96
)

var errUnreadableTokenServer = oci.ErrUnavailable.Because("this node cannot read the settings of the token server; a newer version may have written them")

// tokenServer is the section "tokenServer", prepared for requests. It is immutable.
type tokenServer struct {
	config   admin.TokenServer
	sum      [sha256.Size]byte // hash of the stored record
	roots    idp.RootCerts
	jwks     idp.KeySet
	verifier *idp.RegistryVerifier // nil if the stored record cannot be parsed
	prefix   string                // RepositoryPrefix and a slash, or ""
}

// externalToken is a verified token of the token server. It is immutable.
type externalToken struct {
	content   *idp.RegistryToken
	name      string
	grant     grant
	serverSum [sha256.Size]byte // tokenServer.sum at the verification
}

// externalTokenKey has the token itself, because hashing some kilobytes would be the main cost of a request.
type externalTokenKey struct {
	token     string
	serverSum [sha256.Size]byte
}

// externalTokens is a node's state for the token server.
type externalTokens struct {
	verified *lru.Cache[externalTokenKey, *externalToken]
	results  map[string]*atomic.Uint64 // by classifyVerification; the keys never change
}

func newExternalTokens() externalTokens {
	verified, _ := lru.New[externalTokenKey, *externalToken](maxCachedTokens)
	t := externalTokens{verified, map[string]*atomic.Uint64{}}
	for _, result := range []string{"accepted", "malformed", "signature", "claims", "time"} {
		t.results[result] = new(atomic.Uint64)
	}
	return t
}

func classifyVerification(err error) string {
	switch {
	case err == nil:
		return "accepted"
	case errors.Is(err, idp.ErrAlgorithm), errors.Is(err, idp.ErrUnknownKey), errors.Is(err, idp.ErrBadSignature):
		return "signature"
	case errors.Is(err, idp.ErrIssuer), errors.Is(err, idp.ErrAudience):
		return "claims"
	case errors.Is(err, idp.ErrExpired), errors.Is(err, idp.ErrNotYetValid):
		return "time"
	}
	return "malformed"
}

// TokenServerVerifications counts the external tokens that this node has verified, by result. A token
// that is accepted from the cache does not count again.
func (a *Authority) TokenServerVerifications() map[string]uint64 {
	counts := map[string]uint64{}
	for result, count := range a.externalTokens.results {
		counts[result] = count.Load()
	}
	return counts
}

// usesTokenServer reports whether an external token server is responsible for r. A token server covers the
// registry API under /v2, except for the mesh's token endpoint and /v2/_flotilla, which belongs to the admin API.
func (s *snapshot) usesTokenServer(r *http.Request) bool {
	if s.tokenServer == nil || r.URL.Path == v2TokenPath {
		return false
	}
	path := r.URL.Path
	return path == "/v2" || (strings.HasPrefix(path, "/v2/") && !strings.HasPrefix(path, "/v2/_flotilla/"))
}

// identifyBearer verifies a token of this mesh or of the external token server.
func (a *Authority) identifyBearer(s *snapshot, r *http.Request, token string) (Principal, error) {
	switch {
	case s.tokenServer == nil, isOwnToken(token):
		return a.identifyToken(r.Context(), token)
	case !s.usesTokenServer(r):
		return Principal{}, oci.ErrUnauthorized.Because("this request needs an account of the mesh; tokens of the token server are valid only for the registry API")
	case s.tokenServer.verifier == nil:
		return Principal{}, errUnreadableTokenServer
	case len(token) > maxTokenLength:
		return Principal{}, oci.ErrUnauthorized.Because("the token is too long")
	}
	t, err := a.externalTokens.verify(s.tokenServer, token, a.now())
	if err != nil {
		return Principal{}, oci.ErrUnauthorized.Because("%v", err)
	}
	return Principal{name: t.name, external: t}, nil
}

func (e externalTokens) verify(server *tokenServer, token string, now time.Time) (*externalToken, error) {
	key := externalTokenKey{token, server.sum}
	if t, ok := e.verified.Get(key); ok && t.content.CheckTime(now) == nil {
		return t, nil
	}
	content, err := server.verifier.Verify(token, now)
	e.results[classifyVerification(err)].Add(1)
	if err != nil {
		return nil, err
	}
	t := &externalToken{content: content, name: formatSubject(content.Subject), grant: server.grantFor(content.Access), serverSum: server.sum}
	if len(token) <= maxCachedExternalTokenLength {
		key.token = strings.Clone(token) // the header may be padded with any number of blanks
		e.verified.Add(key, t)
	}
	return t, nil
}

// grantFor converts a token's "access" claim to a grant. A token server denies a scope by listing it with no
// actions. As in distribution, "push" counts only together with "pull".
func (ts *tokenServer) grantFor(access []idp.RegistryAccess) grant {
	g := grant{repositories: make(map[string]Action, len(access))}
	for _, one := range access {
		switch {
		case one.Type == registryType && one.Name == catalogName && slices.Contains(one.Actions, anyAction):
			g.coversCatalog = true
		case one.Type == repositoryType && oci.CheckName(one.Name) == nil:
			for _, action := range one.Actions {
				g.repositories[ts.prefix+one.Name] |= parseScopeAction(action)
			}
		}
	}
	for repo, act := range g.repositories {
		if !act.includes(Pull) {
			g.repositories[repo] &^= Push
		}
	}
	return g
}

// formatSubject returns the name of a token's subject for logs, the history and limits. Characters that
// could mislead a reader are percent-encoded. Different subjects get different names.
func formatSubject(subject string) string {
	if subject == "" {
		return unnamedSubject
	}
	var b strings.Builder
	for _, r := range subject {
		if b.Len() >= maxSubjectLength {
			sum := sha256.Sum256([]byte(subject))
			return fmt.Sprintf("%s%s~%x", externalPrefix, b.String(), sum[:6])
		}
		if unicode.IsLetter(r) || unicode.IsDigit(r) || strings.ContainsRune("._-+@:/=,$", r) {
			b.WriteRune(r)
			continue
		}
		for _, c := range []byte(string(r)) {
			fmt.Fprintf(&b, "%%%02X", c)
		}
	}
	return externalPrefix + b.String()
}

// checkStillTrusted fails if the token's key was removed since the verification. A request that began
// in time may outlast the token's expiry, because one upload can take hours.
func (t *externalToken) checkStillTrusted(s *snapshot) error {
	if ts := s.tokenServer; ts != nil && (ts.sum == t.serverSum || (ts.verifier != nil && ts.verifier.TrustsAnchor(t.content.Anchor))) {
		return nil
	}
	return oci.ErrUnauthorized.Because("the key of the token is no longer trusted")
}

// allow returns nil if the token is still trusted, and either the token or the policy's anonymous section
// grants act on repo. Otherwise it returns ErrUnauthorized.
func (t *externalToken) allow(s *snapshot, repo string, act Action) error {
	if err := t.checkStillTrusted(s); err != nil {
		return err
	}
	if t.grant.repositories[repo].includes(act) || ((Pull | List).includes(act) && matchAny(s.policy.anonymous, oci.Components(repo))) {
		return nil
	}
	if prefix := s.tokenServer.prefix; !strings.HasPrefix(repo, prefix) {
		return oci.ErrUnauthorized.Because("tokens of the token server do not cover %s", repo).Wrap(errInsufficientScope)
	}
	return oci.ErrUnauthorized.Because("the token server has not granted %s on %s to %s", act, repo, t.name).Wrap(errInsufficientScope)
}

// catalogFilter returns a filter for the repositories that the token may list, or ErrUnauthorized if the
// token lacks the catalog scope. As in distribution, that scope shows every repository that the token server
// covers.
func (t *externalToken) catalogFilter(s *snapshot) (sees func(repo string) bool, err error) {
	if err := t.checkStillTrusted(s); err != nil {
		return nil, err
	}
	if !t.grant.coversCatalog {
		return nil, oci.ErrUnauthorized.Because("the token server has not granted the repository list to %s", t.name).Wrap(errInsufficientScope)
	}
	return func(repo string) bool { return strings.HasPrefix(repo, s.tokenServer.prefix) }, nil
}

// tokenServerChallenge returns the challenge that sends r's client to the external token server. ok is false
// if no token server is responsible for r.
func (a *Authority) tokenServerChallenge(r *http.Request, why error, scopes []Scope) (challenge string, ok bool) {
	s, err := a.currentSnapshot()
	if err != nil || !s.usesTokenServer(r) {
		return "", false
	}
	ts := s.tokenServer
	realm := ts.realmFor(r)
	if realm == "" { // the mesh's own realm would receive the passwords of the token server's users
		return `Bearer error="invalid_request"`, true
	}
	var named []Scope
	for _, scope := range scopes {
		if name, isBelow := strings.CutPrefix(scope.Repository, ts.prefix); isBelow || scope.Repository == "" {
			named = append(named, Scope{Repository: name, Actions: scope.Actions})
		}
	}
	return formatBearerChallenge(realm, ts.config.Service, named) + bearerErrorParam(r, why), true
}

// realmFor returns the token server's URL for a challenge to r, or "" if it is unknown. With autoRedirect the
// scheme is https unless a proxy reports http, as in distribution, because a proxy that silently terminates
// TLS looks like a plain HTTP client.
func (ts *tokenServer) realmFor(r *http.Request) string {
	switch {
	case !ts.config.AutoRedirect || !isValidHost(r.Host):
		return ts.config.Realm
	case r.Header.Get("X-Forwarded-Proto") == "http":
		return "http://" + r.Host + ts.config.AutoRedirectPath
	}
	return "https://" + r.Host + ts.config.AutoRedirectPath
}

// TokenServerWarnings returns status warnings about the external token server.
func (a *Authority) TokenServerWarnings() []string {
	s, err := a.currentSnapshot()
	switch {
	case err != nil || s.tokenServer == nil: // the health check reports the error
		return nil
	case s.tokenServer.verifier == nil:
		return []string{unreadableTokenServerWarning}
	}

	var warnings []string
	if warning := s.tokenServer.certExpiryWarning(a.now()); warning != "" {
		warnings = append(warnings, warning)
	}
	if public := s.tokenServer.findPublicCAs(a.now()); len(public) > 0 {
		warnings = append(warnings, describePublicCA(public[0]))
	}
	return warnings
}

// certExpiryWarning returns a warning if all root certificates expire soon, and otherwise "".
func (ts *tokenServer) certExpiryWarning(now time.Time) string {
	const notice = 14 * 24 * time.Hour
	var last time.Time
	for _, cert := range ts.roots.Certificates() {
		if cert.NotAfter.After(last) {
			last = cert.NotAfter
		}
	}
	if last.IsZero() || last.Sub(now) > notice {
		return ""
	}
	return fmt.Sprintf("no certificate in tokenServer.rootCertBundle is valid after %s; from then on, tokens that carry a certificate chain are refused; apply the token server's new certificate",
		last.UTC().Format(time.DateOnly))
}
