package auth

import (
	"context"
	"errors"
	"net/http"
	"time"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

// sessionTTL is the maximum lifetime of a web session. A session also ends on logout, when the
// browser closes, and when the account is changed or removed.
const sessionTTL = 12 * time.Hour

// sessionTokenType is the typ header of session tokens. It keeps them from being used as other kinds
// of token, and vice versa.
const sessionTokenType = "st+jwt"

const sessionCookieName = "flotilla-session"

// BeginSession checks the name and password in r's form, and returns a session cookie that SessionOf
// accepts on every node. Scripts cannot read the cookie. Browsers send it from other sites only when
// following a link, and such requests change nothing. Set secure if the client uses HTTPS.
func (a *Authority) BeginSession(w http.ResponseWriter, r *http.Request, secure bool) (Principal, *http.Cookie, error) {
	form, err := parseForm(w, r)
	if err != nil {
		return Principal{}, nil, err
	}
	r.PostForm = form // TriedName reads the account name from here
	p, err := a.loginAndCountRefusal(r, form.Get("username"), form.Get("password"))
	if err != nil {
		return Principal{}, nil, err
	}
	cookie, err := a.newSession(r.Context(), p, secure)
	return p, cookie, err
}

// newSession signs a session token for p, and returns the cookie that carries it.
func (a *Authority) newSession(ctx context.Context, p Principal, secure bool) (*http.Cookie, error) {
	now := a.now().Truncate(time.Second)
	text, err := a.signToken(ctx, sessionTokenType, p, grant{}, now, now.Add(sessionTTL))
	if err != nil {
		return nil, err
	}
	return newSessionCookie(text, secure), nil
}

// EndSession returns a cookie that deletes the session cookie from the browser. RevokeSession ends
// the session itself.
func EndSession(secure bool) *http.Cookie {
	c := newSessionCookie("", secure)
	c.MaxAge = -1
	return c
}

func newSessionCookie(token string, secure bool) *http.Cookie {
	return &http.Cookie{Name: sessionCookieName, Value: token, Path: "/", HttpOnly: true, Secure: secure, SameSite: http.SameSiteLaxMode}
}

// HasSessionCookie reports whether SessionOf decides by a session, rather than by other credentials.
func HasSessionCookie(r *http.Request) bool {
	_, err := r.Cookie(sessionCookieName)
	return err == nil
}

// SessionToken returns the unverified value of the session cookie, or "" if r has none.
func SessionToken(r *http.Request) string {
	c, err := r.Cookie(sessionCookieName)
	if err != nil {
		return ""
	}
	return c.Value
}

// SessionOf is like Identify, but prefers a session cookie to other credentials. Use it only for web
// pages, because browsers attach cookies automatically.
func (a *Authority) SessionOf(r *http.Request) (Principal, error) {
	c, err := r.Cookie(sessionCookieName)
	if errors.Is(err, http.ErrNoCookie) || !a.HasAccounts() {
		return a.Identify(r)
	}
	p, _, err := a.verifySession(r.Context(), c.Value)
	return p, err
}

// verifySession checks a session token. It returns the account, and the revocation that would
// end the session.
func (a *Authority) verifySession(ctx context.Context, token string) (Principal, revocation, error) {
	v, err := a.verifyToken(ctx, token, sessionTokenType)
	if err != nil {
		return Principal{}, revocation{}, err
	}
	p := Principal{name: v.subject, generation: v.generation, workload: v.workload}
	if p.Anonymous() {
		return p, revocation{}, oci.ErrUnauthorized.Because("the session names no account")
	}
	s, err := a.currentSnapshot()
	if err == nil {
		_, err = a.revalidatePrincipal(s, p)
	}
	if err != nil {
		return Principal{}, revocation{}, err
	}
	session := revocation{Account: p.name, ID: v.id, Issued: v.issued.Unix()}
	if s.revocations.isRevoked(session) {
		return Principal{}, revocation{}, oci.ErrUnauthorized.Because("the session has ended: log in again")
	}
	return p, session, nil
}
