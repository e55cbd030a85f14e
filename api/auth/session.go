package auth

import (
	"context"
	"errors"
	"net/http"
	"time"

	"github.com/flotilla-registry/flotilla/api/oci"
)

// sessionLife is how long a login to the web pages lasts. It ends before that with
// the browser, with the account, and with its password.
const sessionLife = 12 * time.Hour

// sessionType is the header typ of a session's token: it is taken for nothing else,
// and nothing else for it.
const sessionType = "st+jwt"

// sessionCookie is the name of the cookie that holds the token.
const sessionCookie = "flotilla-session"

// BeginSession checks the name and password in the form of r, and returns a cookie by
// which SessionOf knows the account, at every node. The cookie is for the pages of
// this registry alone: no script sees it. Of the requests that another site causes, only
// those have it that follow a link, and these change nothing. secure says that the
// client uses https.
func (a *Authority) BeginSession(w http.ResponseWriter, r *http.Request, secure bool) (Principal, *http.Cookie, error) {
	form, err := readForm(w, r)
	if err != nil {
		return Principal{}, nil, err
	}
	r.PostForm = form // for TriedName
	p, err := a.login(r, form.Get("username"), form.Get("password"))
	if err != nil {
		return Principal{}, nil, err
	}
	now := a.now().Truncate(time.Second)
	text, err := a.sign(r.Context(), sessionType, p, grant{}, now, now.Add(sessionLife))
	if err != nil {
		return p, nil, err
	}
	return p, cookie(text, secure), nil
}

// EndSession returns a cookie that replaces the one of BeginSession.
func EndSession(secure bool) *http.Cookie {
	c := cookie("", secure)
	c.MaxAge = -1
	return c
}

func cookie(text string, secure bool) *http.Cookie {
	return &http.Cookie{Name: sessionCookie, Value: text, Path: "/", HttpOnly: true, Secure: secure, SameSite: http.SameSiteLaxMode}
}

// SessionOf is Identify for requests of web pages: a session takes precedence over a
// certificate. Nothing but pages may be answered by it, since browsers add cookies by
// themselves.
func (a *Authority) SessionOf(r *http.Request) (Principal, error) {
	c, err := r.Cookie(sessionCookie)
	if errors.Is(err, http.ErrNoCookie) || a.Open() {
		return a.Identify(r)
	}
	p, _, err := a.verifySession(r.Context(), c.Value)
	return p, err
}

// verifySession checks a session token. It returns the account, and the revocation that would
// end the session.
func (a *Authority) verifySession(ctx context.Context, token string) (Principal, revocation, error) {
	v, err := a.verify(ctx, token, sessionType)
	if err != nil {
		return Principal{}, revocation{}, err
	}
	p := Principal{name: v.subject, generation: v.generation}
	if p.Anonymous() {
		return p, revocation{}, oci.ErrUnauthorized.Because("the session names no account")
	}
	s, err := a.current()
	if err == nil {
		_, err = a.standing(s, p)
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
