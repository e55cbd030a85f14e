package registrytest

import (
	"crypto/rand"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"
)

// issuedToken records what a bearer token allows.
type issuedToken struct {
	user       string // empty for an anonymous client
	repository string
	mayList    bool // the scope has the system's listAction
	expires    time.Time
}

// Account returns credentials that may read every repository. They are empty if the system has no
// login. Amazon's password changes with each call of Expire.
func (s *Server) Account() (user, password string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.quirks.user, s.password
}

// Life sets the lifetime of tokens that are issued from now on.
func (s *Server) Life(d time.Duration) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.tokenTTL = d
}

// Expire invalidates all tokens. For Amazon it also replaces the password.
func (s *Server) Expire() {
	s.mu.Lock()
	defer s.mu.Unlock()
	for text, t := range s.tokens {
		t.expires = time.Time{}
		s.tokens[text] = t
	}
	if s.quirks.rotatesPassword {
		s.expiredPasswords = append(s.expiredPasswords, s.password)
		s.password = rand.Text()
	}
}

// Helper writes a Docker credential helper docker-credential-NAME into folder, and returns NAME. The
// helper prints the current account; call Helper again to update it. It requires a POSIX shell.
func (s *Server) Helper(folder string) (name string, err error) {
	user, password := s.Account()
	known := mustMarshal(map[string]string{"ServerURL": s.Host, "Username": user, "Secret": password})
	if err := os.WriteFile(filepath.Join(folder, "account.json"), known, 0o600); err != nil {
		return "", fmt.Errorf("credential helper: %w", err)
	}
	script := "#!/bin/sh\n[ \"$1\" = get ] && cat >/dev/null && cat \"$(dirname \"$0\")/account.json\"\n"
	path := filepath.Join(folder, "docker-credential-registrytest")
	if err := os.WriteFile(path, []byte(script), 0o700); err != nil {
		return "", fmt.Errorf("credential helper: %w", err)
	}
	return "registrytest", nil
}

// checkPassword reports whether the credentials are valid. A password that this registry never issued is
// recorded with recordStray, because the client should not have sent it here.
func (s *Server) checkPassword(user, password string) bool {
	right, current := s.Account()
	if user == right && password == current {
		return true
	}
	if !s.isExpiredPassword(password) {
		s.recordStray("a password that is not of %s", s.Host)
	}
	return false
}

func (s *Server) isExpiredPassword(password string) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Contains(s.expiredPasswords, password)
}

// serveToken is the token server. It accepts GET with or without a password, and on some systems
// POST with the password as a refresh token.
func (s *Server) serveToken(w http.ResponseWriter, q *http.Request) {
	defer s.trackRequest(q, "token")()
	if s.nextFault("token").intercept(w, q, false) {
		return
	}
	if q.Method == http.MethodPost && s.quirks.postStatus != 0 {
		writeError(w, s.quirks.postStatus, "UNSUPPORTED", "GET only")
		return
	}
	user, password, given := q.BasicAuth()
	if q.FormValue("grant_type") == "refresh_token" {
		user, password, given = s.quirks.user, q.PostFormValue("refresh_token"), true
	}
	if given && !s.checkPassword(user, password) {
		writeError(w, http.StatusUnauthorized, "UNAUTHORIZED", "incorrect username or password")
		return
	}
	name, actions, _ := strings.Cut(strings.TrimPrefix(q.FormValue("scope"), "repository:"), ":")
	switch scope := q.FormValue("scope"); {
	case scope == catalogScope && s.quirks.lacksCatalogScope:
		writeError(w, http.StatusBadRequest, "INVALID_REQUEST", "Unable to decode repository and actions: "+scope)
		return
	case scope == catalogScope, scope == "" && s.quirks.lacksCatalogScope:
		name, actions = catalogRepository, "pull"
	}
	mayList := actions == "pull,"+s.quirks.listAction
	if actions != "pull" && !mayList {
		s.recordStray("a token for %q", q.FormValue("scope"))
	}
	switch {
	case q.FormValue("service") != s.serviceName():
		writeError(w, http.StatusBadRequest, "UNSUPPORTED", "unknown service")
		return
	case s.mayRead(user, name):
	case s.quirks.refusesScope:
		writeError(w, http.StatusForbidden, "DENIED", "requested access to the resource is denied")
		return
	default:
		name = "" // issue a token that grants no access
	}
	s.issueToken(w, user, name, mayList)
}

func (s *Server) issueToken(w http.ResponseWriter, user, name string, mayList bool) {
	text := rand.Text()
	s.mu.Lock()
	life := s.tokenTTL
	s.tokens[text] = issuedToken{user, name, mayList, time.Now().Add(life)}
	s.counts.Tokens++
	s.mu.Unlock()
	a := map[string]any{}
	if s.quirks.tokenField != "access_token" {
		a["token"] = text
	}
	if s.quirks.tokenField != "token" {
		a["access_token"] = text
	}
	if !s.quirks.omitsExpiry {
		a["expires_in"] = int(life / time.Second)
	}
	writeJSON(w, a)
}

const catalogScope = "registry:catalog:*"

// mayRead reports whether user may read a repository; "" is anonymous. A missing repository counts
// as readable, so that the client gets 404, unless the system hides it. The catalog requires an
// account.
func (s *Server) mayRead(user, name string) bool {
	if name == catalogRepository {
		return user != "" && s.quirks.hasCatalog
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	r := s.repositories[name]
	if r == nil {
		return !s.quirks.hidesMissing
	}
	return !r.private || user != ""
}

// requestUser returns the user name of an authorised request.
func (s *Server) requestUser(q *http.Request) string {
	if user, _, ok := q.BasicAuth(); ok {
		return user
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.tokens[strings.TrimPrefix(q.Header.Get("Authorization"), "Bearer ")].user
}

// authorize reports whether the request may read the repository name, or any repository if name is
// "". If not, it writes the error response.
func (s *Server) authorize(w http.ResponseWriter, q *http.Request, name string, f Fault) bool {
	authorization := q.Header.Get("Authorization")
	user, password, basic := q.BasicAuth()
	switch {
	case s.quirks.scheme == "":
		if authorization != "" {
			s.recordStray("credentials where nobody logs in")
		}
		return true
	case authorization == "" && name == catalogRepository && s.quirks.listsPublic,
		authorization == "" && s.quirks.admitsAnonymous && s.mayRead("", name):
		return true
	case basic && (s.quirks.acceptsBasic || s.quirks.scheme == "Basic"):
		if s.checkPassword(user, password) {
			return true
		}
		if s.isExpiredPassword(password) { // like Amazon ECR: 403 without a challenge
			writeError(w, http.StatusForbidden, "DENIED", "Your authorization token has expired. Reauthenticate and try again.")
			return false
		}
	case basic:
		s.recordStray("a password where a token belongs")
	case authorization != "":
		s.mu.Lock()
		t, known := s.tokens[strings.TrimPrefix(authorization, "Bearer ")]
		s.mu.Unlock()
		if !known {
			s.recordStray("a token that is not of %s", s.Host)
		}
		if time.Now().Before(t.expires) && (name == "" || t.repository == name) && (t.mayList || s.requiredAction(q) == "pull") {
			return true
		}
	}
	s.writeChallenge(w, q, name, f)
	return false
}

// requiredAction returns the action that a token needs for a request to a repository.
func (s *Server) requiredAction(q *http.Request) string {
	if s.quirks.listAction != "" && strings.HasSuffix(q.URL.Path, "/tags/list") {
		return s.quirks.listAction
	}
	return "pull"
}

// writeChallenge responds with 401 and a WWW-Authenticate header.
func (s *Server) writeChallenge(w http.ResponseWriter, q *http.Request, name string, f Fault) {
	realm := s.URL + s.quirks.realm
	if s.quirks.hasTokenHost {
		realm = s.secondHostURL + s.quirks.realm
	}
	if s.quirks.redirectsToken {
		realm = strings.TrimSuffix(realm, "/")
	}
	text := fmt.Sprintf("%s realm=%q,service=%q", s.quirks.scheme, realm, s.serviceName())
	switch {
	case name == catalogRepository && s.quirks.lacksCatalogScope:
	case name == catalogRepository:
		text += fmt.Sprintf(",scope=%q", catalogScope)
	case name != "":
		text += fmt.Sprintf(",scope=%q", "repository:"+name+":"+s.requiredAction(q))
	case s.quirks.hasExampleScope:
		text += `,scope="repository:user/image:pull"`
	}
	if !f.NoChallenge {
		w.Header().Set("WWW-Authenticate", text)
	}
	writeError(w, http.StatusUnauthorized, "UNAUTHORIZED", "authentication required")
}

func (s *Server) serviceName() string {
	if s.quirks.service != "" {
		return s.quirks.service
	}
	return strings.TrimPrefix(s.URL, "http://")
}
