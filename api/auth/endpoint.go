package auth

import (
	"encoding/json"
	"errors"
	"io"
	"mime"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"time"

	"github.com/flotilla-registry/flotilla/api/oci"
)

// maxForm bounds the body of a request for a token: a refresh token and
// maxScopes scopes of the longest names, encoded, fit well.
const maxForm = 64 << 10

// request is a request to the token endpoint.
type request struct {
	principal Principal
	grant     grant
	offline   bool   // a refresh token is wanted
	refresh   string // the one that was shown
}

// answer is what the token endpoint says: of "Token Authentication
// Specification" and "OAuth2 Token Authentication" of the distribution project.
type answer struct {
	Token     string `json:"token"`
	Access    string `json:"access_token"`
	Type      string `json:"token_type"`
	ExpiresIn int    `json:"expires_in"` // seconds
	IssuedAt  string `json:"issued_at"`  // RFC 3339
	Scope     string `json:"scope"`
	Refresh   string `json:"refresh_token,omitempty"`
}

// Token is the token endpoint, the same on every node. GET takes name and password
// by Basic authentication. POST takes them, or a refresh token, in a form (RFC 6749,
// sections 4.3 and 6). The token covers those of the requested actions that are
// allowed, which may be none. An anonymous client gets one only if the policy allows
// anonymous pulls. A client with only a certificate gets certificateToken.
//
// Only a form gets a refresh token. "docker login" asks for one by GET, and with one
// it would keep no password. A pull secret made from its file would then have none
// either, and since kubelet does not know refresh tokens, the login would end with
// the token.
//
// It returns the sender for the log, also beside an error if it is known. An error
// has not been answered yet; if it is ErrUnauthorized, the header WWW-Authenticate
// is set.
func (a *Authority) Token(w http.ResponseWriter, r *http.Request) (Principal, error) {
	return a.TokenIf(w, r, func(Principal) error { return nil })
}

// TokenIf is Token if admit returns nil. admit gets the sender, which is anonymous
// if the request does not identify it.
func (a *Authority) TokenIf(w http.ResponseWriter, r *http.Request, admit func(Principal) error) (Principal, error) {
	w.Header().Set("Cache-Control", "no-store")
	w.Header().Set("Pragma", "no-cache")
	var req request
	var err error
	switch r.Method {
	case http.MethodGet:
		req, err = a.readGet(r)
	case http.MethodPost:
		req, err = a.readPost(w, r)
	default:
		w.Header().Set("Allow", "GET, POST")
		return Principal{}, oci.ErrMethodNotAllowed
	}
	if refused := admit(req.principal); refused != nil {
		err = refused
	}
	var out answer
	if err == nil {
		out, err = a.issue(r, req)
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

func (a *Authority) readGet(r *http.Request) (req request, err error) {
	query, err := url.ParseQuery(r.URL.RawQuery)
	if err != nil {
		return req, oci.ErrUnsupported.Because("the query string is malformed")
	}
	scheme, _, _ := strings.Cut(r.Header.Get("Authorization"), " ")
	if scheme != "" && !strings.EqualFold(scheme, "Basic") {
		return req, oci.ErrUnauthorized.Because("send an account name and password to get a token")
	}
	if req.principal, err = a.Identify(r); err != nil {
		return req, err
	}
	req.grant, err = parseScopes(query["scope"])
	return req, err
}

func (a *Authority) readPost(w http.ResponseWriter, r *http.Request) (req request, err error) {
	form, err := readForm(w, r)
	if err != nil {
		return req, err
	}
	r.PostForm = form // for TriedName
	req.offline = form.Get("access_type") == "offline"
	if req.grant, err = parseScopes(form["scope"]); err != nil {
		return req, err
	}
	if a.Open() { // every client is anonymous, as in Identify
		return req, nil
	}
	switch form.Get("grant_type") {
	case "password":
		req.principal, err = a.login(r, form.Get("username"), form.Get("password"))
	case "refresh_token":
		req.refresh = form.Get("refresh_token")
		req.principal, err = a.refresh(r, req.refresh)
	default:
		err = oci.ErrUnsupported.Because("grant_type must be password or refresh_token")
	}
	return req, err
}

// readForm reads a body of bounded size whose fields are there once each, as
// RFC 6749, section 3.2, asks; scope alone may be repeated. The query is not
// looked at: secrets do not belong there.
func readForm(w http.ResponseWriter, r *http.Request) (url.Values, error) {
	if kind, _, err := mime.ParseMediaType(r.Header.Get("Content-Type")); err != nil || kind != "application/x-www-form-urlencoded" {
		return nil, oci.ErrUnsupported.Because("the request body must be application/x-www-form-urlencoded")
	}
	b, err := io.ReadAll(http.MaxBytesReader(w, r.Body, maxForm))
	if err != nil {
		return nil, oci.ErrUnsupported.Because("the request body ended early, or is larger than %d KiB", maxForm>>10).Wrap(err)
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

// refresh returns whom a refresh token was made for, while the account is as it
// was then.
func (a *Authority) refresh(r *http.Request, text string) (Principal, error) {
	v, err := a.verify(r.Context(), text, refreshType)
	if err != nil {
		return Principal{}, err
	}
	if v.subject == "" {
		return Principal{}, oci.ErrUnauthorized.Because("the token names no account")
	}
	p := Principal{name: v.subject, generation: v.generation}
	s, err := a.current()
	if err != nil {
		return Principal{}, err
	}
	if _, err := a.standing(s, p); err != nil {
		return Principal{}, err
	}
	return p, nil
}

// issue makes the tokens.
func (a *Authority) issue(r *http.Request, req request) (answer, error) {
	s, err := a.current()
	if err != nil {
		return answer{}, err
	}
	p := req.principal
	if p.Anonymous() && !a.open(s) && len(s.policy.anonymous) == 0 {
		return answer{}, oci.ErrUnauthorized
	}
	admin, err := a.standing(s, p)
	if err != nil {
		return answer{}, err
	}
	granted := a.granted(s, p, admin, req.grant)
	now := a.now().Truncate(time.Second)
	text := certificateToken
	if !p.cert {
		text, err = a.sign(r.Context(), accessType, p, granted, now, now.Add(accessLife))
	}
	if err != nil {
		return answer{}, err
	}
	out := answer{
		Token: text, Access: text, Type: "Bearer", ExpiresIn: int(accessLife / time.Second),
		IssuedAt: now.UTC().Format(time.RFC3339), Scope: granted.String(),
	}
	if req.offline && !p.Anonymous() {
		// A refresh token is answered with itself, so that it ends some day.
		if out.Refresh = req.refresh; out.Refresh == "" {
			out.Refresh, err = a.sign(r.Context(), refreshType, p, grant{}, now, now.Add(refreshLife))
		}
	}
	return out, err
}

// granted returns what of asked is allowed.
func (a *Authority) granted(s *state, p Principal, admin bool, asked grant) grant {
	out := grant{repositories: map[string]Action{}, catalog: asked.catalog}
	for repo, act := range asked.repositories {
		if !a.open(s) {
			act &= s.policy.allowed(p.name, admin, repo)
		}
		if act != 0 {
			out.repositories[repo] = act
		}
	}
	return out
}

// String returns the grant as a list of scopes.
func (g grant) String() string {
	var out []string
	for _, one := range g.access() {
		out = append(out, one.Type+":"+one.Name+":"+strings.Join(one.Actions, ","))
	}
	return strings.Join(out, " ")
}
