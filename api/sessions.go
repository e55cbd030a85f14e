package api

import (
	"net/http"
	"net/url"
	"strings"

	"github.com/flotilla-registry/flotilla/api/auth"
	"github.com/flotilla-registry/flotilla/api/oci"
	"github.com/flotilla-registry/flotilla/api/web"
)

// loginPath is the page for logins. Its form comes back to it.
const loginPath = "/login"

// loginPage answers GET /login?to=.
func (s *server) loginPage(w http.ResponseWriter, r *http.Request) error {
	return s.pages.Write(w, http.StatusOK, s.loginView(r, ""))
}

// loginView is the page for logins, with what was wrong with the last one.
func (s *server) loginView(r *http.Request, wrong string) web.Login {
	return web.Login{Frame: s.frame(r, "Log in"), Plain: s.plainHTTP(r), To: localPath(r.URL.Query().Get("to")), Wrong: wrong, Name: auth.TriedName(r)}
}

// login answers POST /login?to= with a session, and leads to the page that was asked
// for.
func (s *server) login(w http.ResponseWriter, r *http.Request) error {
	v := visitOf(r)
	v.action = "login"
	keepPace(r, 0)
	who, cookie, err := s.Auth.BeginSession(w, r, s.secure(r))
	v.who, v.name = who, who.Name()
	if refused := s.admitted(v, w, r); refused != nil {
		err = refused
	}
	if err != nil {
		return err
	}
	http.SetCookie(w, cookie)
	return redirect(w, localPath(r.URL.Query().Get("to")))
}

// logout handles POST /logout. It clears the cookie even if the session cannot be revoked,
// so that the next user of this browser is not logged in.
func (s *server) logout(w http.ResponseWriter, r *http.Request) error {
	http.SetCookie(w, auth.EndSession(s.secure(r)))
	who, err := s.Auth.RevokeSession(r)
	if !who.Anonymous() {
		v := visitOf(r)
		v.action, v.name = "logout", who.Name()
	}
	if err != nil {
		return oci.ErrUnavailable.Because("this browser is logged out, but the mesh could not end the session: a copy of its cookie stays valid until it expires, or until the password is changed").Wrap(err)
	}
	return redirect(w, "/")
}

// secure reports whether the client that sent r uses https. A browser says so with each
// form: one that opened a node by plain HTTP, past the proxy of an https registry, keeps
// no cookie that is for https.
func (s *server) secure(r *http.Request) bool {
	if r.TLS != nil {
		return true
	}
	if origin := r.Header.Get("Origin"); origin != "" && origin != "null" {
		return strings.HasPrefix(origin, "https://")
	}
	scheme, _ := s.spoken(r)
	return scheme == "https"
}

// localPath returns text if it is the address of a page of this registry, else that
// of the first one.
func localPath(text string) string {
	u, err := url.Parse(text)
	if err != nil || u.Scheme != "" || u.Host != "" || !strings.HasPrefix(text, "/") || strings.HasPrefix(text, "//") || strings.Contains(text, `\`) {
		return "/"
	}
	return text
}

// redirect leads a browser to another page, which it gets with GET.
func redirect(w http.ResponseWriter, to string) error {
	w.Header().Set("Location", to)
	w.Header().Set("Cache-Control", "no-store")
	w.WriteHeader(http.StatusSeeOther)
	return nil
}
