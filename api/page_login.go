package api

import (
	"cmp"
	"net/http"
	"net/url"
	"strings"

	"github.com/flotilla-registry/flotilla/api/auth"
	"github.com/flotilla-registry/flotilla/api/web"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

// serveLoginPage handles GET /login?to=.
func (s *server) serveLoginPage(w http.ResponseWriter, r *http.Request) error {
	return s.pages.Write(w, http.StatusOK, s.newLoginView(r, ""))
}

// formatLoginURL returns the link to a login that returns to the page of r.
func formatLoginURL(r *http.Request) string {
	to := r.URL.RequestURI()
	switch {
	case strings.HasPrefix(r.URL.Path, loginPath):
		to = sanitizeRedirectPath(r.URL.Query().Get("to"))
	case r.Method == http.MethodPost: // the target of a form may not be a page
		to = "/"
	}

	if to == "/" {
		return loginPath
	}
	return loginPath + "?" + url.Values{"to": {to}}.Encode()
}

// newLoginView returns the login page, with the error of the previous attempt if there was one.
func (s *server) newLoginView(r *http.Request, lastError string) web.Login {
	to := sanitizeRedirectPath(cmp.Or(requestStateFrom(r).returnPath, r.URL.Query().Get("to")))
	return web.Login{
		Frame: s.newPageFrame(r, "Log in"), Plain: s.isRemotePlainHTTP(r), To: to, Wrong: lastError, Name: auth.TriedName(r),
		Provider: s.Auth.ProviderName(), ProviderLink: s.ssoLink(r, to),
	}
}

// handleLoginForm handles POST /login?to=. It starts a session and redirects to the path in to.
func (s *server) handleLoginForm(w http.ResponseWriter, r *http.Request) error {
	state := requestStateFrom(r)
	state.action = "login"
	requireMinBodyRate(r, 0)
	principal, cookie, err := s.Auth.BeginSession(w, r, s.clientUsesHTTPS(r))
	state.principal, state.accountName = principal, auth.ActorName(principal.Name())
	if refused := s.applyRateLimit(state, w, r); refused != nil {
		err = refused
	}
	if err != nil {
		return err
	}
	http.SetCookie(w, cookie)
	return redirectSeeOther(w, sanitizeRedirectPath(r.URL.Query().Get("to")))
}

// handleLogoutForm handles POST /logout. It clears the cookie even if the session cannot be revoked,
// so that the next user of this browser is not logged in.
func (s *server) handleLogoutForm(w http.ResponseWriter, r *http.Request) error {
	http.SetCookie(w, auth.EndSession(s.clientUsesHTTPS(r)))
	principal, err := s.Auth.RevokeSession(r)
	if !principal.Anonymous() {
		state := requestStateFrom(r)
		state.action, state.accountName = "logout", auth.ActorName(principal.Name())
	}
	if err != nil {
		return oci.ErrUnavailable.Because("this browser is logged out, but the mesh could not end the session: a copy of its cookie stays valid until it expires, or until the password is changed").Wrap(err)
	}
	return redirectSeeOther(w, "/")
}

// clientUsesHTTPS reports whether the browser uses HTTPS, which decides whether the cookie is marked
// Secure. It prefers the Origin header, which browsers send with every form. A browser that bypasses
// the HTTPS proxy and reaches a node over plain HTTP would discard a Secure cookie.
func (s *server) clientUsesHTTPS(r *http.Request) bool {
	if r.TLS != nil {
		return true
	}
	if origin := r.Header.Get("Origin"); origin != "" && origin != "null" {
		return strings.HasPrefix(origin, "https://")
	}
	scheme, _ := s.clientSchemeAndHost(r)
	return scheme == "https"
}

// sanitizeRedirectPath returns text if it is a path on this host, and "/" otherwise. This prevents
// open redirects.
func sanitizeRedirectPath(text string) string {
	u, err := url.Parse(text)
	if err != nil || u.Scheme != "" || u.Host != "" || !strings.HasPrefix(text, "/") || strings.HasPrefix(text, "//") || strings.Contains(text, `\`) {
		return "/"
	}
	return text
}

// redirectSeeOther sends a 303, which the browser follows with GET.
func redirectSeeOther(w http.ResponseWriter, to string) error {
	w.Header().Set("Location", to)
	w.WriteHeader(http.StatusSeeOther)
	return nil
}
