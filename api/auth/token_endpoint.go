package auth

import (
	"cmp"
	"encoding/json"
	"errors"
	"io"
	"mime"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"time"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

// maxFormSize limits the body of a token request. It is ample for a refresh token and maxScopes
// scopes with the longest names.
const maxFormSize = 64 << 10

// tokenRequest is a parsed and authenticated request to the token endpoint.
type tokenRequest struct {
	principal         Principal
	requested         grant
	wantsRefreshToken bool
	refreshToken      string // the refresh token that the client sent, if any
}

// tokenResponse is the JSON response of the token endpoint. It combines the fields of the
// distribution project's "Token Authentication Specification" and "OAuth2 Token Authentication".
type tokenResponse struct {
	Token     string `json:"token"`
	Access    string `json:"access_token"`
	Type      string `json:"token_type"`
	ExpiresIn int    `json:"expires_in"` // seconds
	IssuedAt  string `json:"issued_at"`  // RFC 3339
	Scope     string `json:"scope"`
	Refresh   string `json:"refresh_token,omitempty"`
}

// ServeToken serves the token endpoint, which behaves the same on every node. GET takes a name and
// password by Basic authentication. POST takes them, or a refresh token, in a form (RFC 6749,
// sections 4.3 and 6). The token covers the requested actions that the policy allows, which may be
// none. An anonymous client gets a token only if the policy allows anonymous pulls. A client with
// only a certificate gets certificateToken.
//
// Only POST returns a refresh token. "docker login" asks for one with GET, and would then store it
// instead of the password. A pull secret made from Docker's file would have no password, and because
// kubelet does not support refresh tokens, pulls would fail once the token expired.
//
// ServeToken returns the sender for logging, even with an error if the sender is known. The caller must
// write the error response. For ErrUnauthorized, WWW-Authenticate is already set.
//
// ServeToken first calls admit with the sender, and fails if admit does. The sender is anonymous if
// authentication failed.
func (a *Authority) ServeToken(w http.ResponseWriter, r *http.Request, resolve ScopeResolver, admit func(Principal) error) (Principal, error) {
	w.Header().Set("Cache-Control", "no-store")
	w.Header().Set("Pragma", "no-cache")
	var req tokenRequest
	var err error
	switch r.Method {
	case http.MethodGet:
		req, err = a.parseTokenGet(r, resolve)
	case http.MethodPost:
		req, err = a.parseTokenPost(w, r, resolve)
	default:
		w.Header().Set("Allow", "GET, POST")
		return Principal{}, oci.ErrMethodNotAllowed
	}
	sender := req.principal
	if sender.workload.hasExpired(a.now()) { // an expired token must not use up the requests of its robot
		sender = Principal{}
	}
	if refused := admit(sender); refused != nil {
		err = refused
	}
	var out tokenResponse
	if err == nil {
		out, err = a.issueTokens(r, req)
	}
	if err != nil {
		if errors.Is(err, oci.ErrUnauthorized) {
			w.Header().Set("WWW-Authenticate", basicChallenge)
		}
		return req.principal, err
	}
	b, err := json.Marshal(out)
	if err != nil {
		return req.principal, err
	}
	w.Header().Set("Content-Type", "application/json")
	w.Header().Set("Content-Length", strconv.Itoa(len(b)))
	w.Write(b)
	return req.principal, nil
}

func (a *Authority) parseTokenGet(r *http.Request, resolve ScopeResolver) (req tokenRequest, err error) {
	query, err := url.ParseQuery(r.URL.RawQuery)
	if err != nil {
		return req, oci.ErrUnsupported.Because("the query string is malformed")
	}
	scheme, _, _ := strings.Cut(r.Header.Get("Authorization"), " ")
	if scheme != "" && !strings.EqualFold(scheme, "Basic") {
		return req, oci.ErrUnauthorized.Because("send an account name and password to get a token")
	}
	requested, scopeErr := parseScopes(query["scope"])
	req.requested = requested.withResolvedNames(resolve, query.Get("service"))
	if req.principal, err = a.Identify(r); err != nil && scopeErr == nil {
		name, password, _ := readBasicCredentials(r)
		req.principal, err = a.reconsiderWorkload(r, name, password, req.requested, err)
	}
	return req, cmp.Or(err, scopeErr)
}

func (a *Authority) parseTokenPost(w http.ResponseWriter, r *http.Request, resolve ScopeResolver) (req tokenRequest, err error) {
	form, err := parseForm(w, r)
	if err != nil {
		return req, err
	}
	r.PostForm = form // TriedName reads the account name from here
	req.wantsRefreshToken = form.Get("access_type") == "offline"
	if req.requested, err = parseScopes(form["scope"]); err != nil {
		return req, err
	}
	req.requested = req.requested.withResolvedNames(resolve, form.Get("service"))
	if !a.HasAccounts() {
		req.principal = identifyWithoutAccounts(r)
		return req, nil
	}
	switch form.Get("grant_type") {
	case "password":
		name := form.Get("username")
		password := form.Get("password")
		if req.principal, err = a.loginSiteOrAccount(r, name, password); err != nil {
			req.principal, err = a.reconsiderWorkload(r, name, password, req.requested, err)
		}
	case "refresh_token":
		req.refreshToken = form.Get("refresh_token")
		req.principal, err = a.identifyRefreshToken(r, req.refreshToken)
	default:
		err = oci.ErrUnsupported.Because("grant_type must be password or refresh_token")
	}
	return req, err
}

// reconsiderWorkload returns the sender for a token request whose password was refused, or else refusal.
// Clients give up once the token endpoint refuses them, so two kinds of workload get a token all the same:
//
//   - One that no trust entry names gets that of an anonymous client, if it asks to pull what anyone may.
//   - One whose login has expired gets a token that has expired too, if it asks to push. Only IdentifyUploader
//     accepts that token.
func (a *Authority) reconsiderWorkload(r *http.Request, robot, password string, requested grant, refusal error) (Principal, error) {
	s, err := a.currentSnapshot()
	if err != nil || !isWorkloadToken(password) || !errors.Is(refusal, oci.ErrUnauthorized) {
		return Principal{}, refusal
	}
	if !requested.hasAny(Push | Delete) {
		if errors.Is(refusal, errNoMatchingClaims) && a.restrictGrantToPolicy(s, Principal{}, false, requested).hasAny(Pull) {
			return Principal{}, nil
		}
	} else if p, ok := a.identifyExpiredPassword(r.Context(), s, robot, password); ok {
		if isAdmin, err := a.revalidatePrincipal(s, p); err == nil && a.restrictGrantToPolicy(s, p, isAdmin, requested).hasAny(Push) {
			return p, nil
		}
	}
	return Principal{}, refusal
}

// parseForm reads a URL-encoded body of limited size. Only scope may be repeated (RFC 6749, section
// 3.2). The query string is ignored, because secrets do not belong in a URL.
func parseForm(w http.ResponseWriter, r *http.Request) (url.Values, error) {
	if mediaType, _, err := mime.ParseMediaType(r.Header.Get("Content-Type")); err != nil || mediaType != "application/x-www-form-urlencoded" {
		return nil, oci.ErrUnsupported.Because("the request body must be application/x-www-form-urlencoded")
	}
	b, err := io.ReadAll(http.MaxBytesReader(w, r.Body, maxFormSize))
	if err != nil {
		return nil, oci.ErrUnsupported.Because("the request body ended early, or is larger than %d KiB", maxFormSize>>10).Wrap(err)
	}
	form, err := url.ParseQuery(string(b))
	if err != nil {
		return nil, oci.ErrUnsupported.Because("the form in the request body is malformed")
	}
	for name, values := range form {
		if len(values) > 1 && name != "scope" {
			return nil, oci.ErrUnsupported.Because("the form has the field %.40q more than once", name)
		}
	}
	return form, nil
}

// identifyRefreshToken returns the account of a refresh token, provided that the account has not
// changed since the token was issued.
func (a *Authority) identifyRefreshToken(r *http.Request, token string) (Principal, error) {
	v, err := a.verifyToken(r.Context(), token, refreshTokenType)
	if err != nil {
		return Principal{}, err
	}
	if v.subject == "" {
		return Principal{}, oci.ErrUnauthorized.Because("the token names no account")
	}
	p := Principal{name: v.subject, generation: v.generation, workload: v.workload}
	s, err := a.currentSnapshot()
	if err != nil {
		return Principal{}, err
	}
	if _, err := a.revalidatePrincipal(s, p); err != nil {
		return Principal{}, err
	}
	return p, nil
}

// issueTokens creates the access token, and a refresh token if one was requested.
func (a *Authority) issueTokens(r *http.Request, req tokenRequest) (tokenResponse, error) {
	s, err := a.currentSnapshot()
	if err != nil {
		return tokenResponse{}, err
	}
	p := req.principal
	if p.Anonymous() && !a.isOpenTo(s, p) && len(s.policy.anonymous) == 0 {
		return tokenResponse{}, a.refuseAnonymous(s, oci.ErrUnauthorized)
	}
	isAdmin, err := a.revalidatePrincipal(s, p)
	if err != nil {
		return tokenResponse{}, err
	}
	granted := a.restrictGrantToPolicy(s, p, isAdmin, req.requested)
	now := a.now().Truncate(time.Second)
	token := certificateToken
	if !p.byCertificate {
		token, err = a.signToken(r.Context(), accessTokenType, p, granted, now, now.Add(accessTokenTTL))
	}
	if err != nil {
		return tokenResponse{}, err
	}
	out := tokenResponse{
		Token: token, Access: token, Type: "Bearer", ExpiresIn: int(p.workload.limitExpiry(now.Add(accessTokenTTL)).Sub(now) / time.Second),
		IssuedAt: now.UTC().Format(time.RFC3339), Scope: granted.String(),
	}
	if p.workload.hasExpired(now) { // it serves uploads for longer, and clients must not take it for useless
		out.ExpiresIn = int(accessTokenTTL / time.Second)
	} else if req.wantsRefreshToken && !p.Anonymous() {
		// Return a presented refresh token unchanged, so that its lifetime cannot be extended.
		out.Refresh = req.refreshToken
		if out.Refresh == "" {
			out.Refresh, err = a.signToken(r.Context(), refreshTokenType, p, grant{}, now, now.Add(refreshTokenTTL))
		}
	}
	return out, err
}

// restrictGrantToPolicy returns the part of requested that the access policy allows.
func (a *Authority) restrictGrantToPolicy(s *snapshot, p Principal, isAdmin bool, requested grant) grant {
	out := grant{repositories: map[string]Action{}, coversCatalog: requested.coversCatalog}
	for repo, act := range requested.repositories {
		if !a.isOpenTo(s, p) {
			act &= a.allowedActions(s.policy, p, isAdmin, repo)
		}
		if act != 0 {
			out.repositories[repo] = act
		}
	}
	return out
}

// String formats the grant as a space-separated list of scopes.
func (g grant) String() string {
	var out []string
	for _, one := range g.toAccessClaims() {
		out = append(out, one.Type+":"+one.Name+":"+strings.Join(one.Actions, ","))
	}
	return strings.Join(out, " ")
}
