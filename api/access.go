package api

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"net/http"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/gorilla/mux"
	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/auth"
	"github.com/flotilla-registry/flotilla/api/oci"
	"github.com/flotilla-registry/flotilla/metadata"
)

// Every route that is not open to all clients has its handlers wrapped in one of the
// functions below, which check access. A refused request has changed nothing, and
// its answer does not depend on whether the resource exists.

// visit is what is known of the sender of a request. The wrapper writes it once, and
// it is read when the request is over.
type visit struct {
	who     auth.Principal
	name    string      // for the audit log
	action  string      // "" for routes without access control
	page    bool        // it is a request for a web page, where sessions count
	subject string      // whom it is about, where the path does not say
	proxy   string      // address of the trusted proxy that forwarded the request, if any
	done    []slog.Attr // what a change did, for the audit log

	operator bool // the sender has the mesh's secret

	allowed func() error // checks access again; nil: every sender may
}

type visitKey struct{}

func visitOf(r *http.Request) *visit {
	v, _ := r.Context().Value(visitKey{}).(*visit)
	if v == nil {
		return &visit{}
	}
	return v
}

// requireAction admits accounts that may do act to the repository in the path.
func (s *server) requireAction(act auth.Action, h handler) handler {
	name := act.String()
	return func(w http.ResponseWriter, r *http.Request) error {
		v, repo := visitOf(r), mux.Vars(r)["name"]
		v.allowed = func() error {
			if err := s.pushes(repo, act); err != nil {
				return err
			}
			return s.challenge(w, r, s.Auth.Allow(v.who, repo, act), scope(repo, act))
		}
		if err := s.pushes(repo, act); err != nil { // before a client logs in for nothing
			return err
		}
		identified := s.proven
		if !v.page && s.freely(r, act) { // browsers have no session of an upstream to show
			identified = s.anonymous
		}
		if err := identified(v, w, r, name, act&(auth.Pull|auth.List) == 0); err != nil {
			return s.challenge(w, r, err, scope(repo, act))
		}
		if err := v.allowed(); err != nil {
			return err
		}
		return h(w, r)
	}
}

// pushes returns an error where act is a push to a repository that takes none, since an
// upstream has it.
func (s *server) pushes(repo string, act auth.Action) error {
	if act == auth.Push && s.mirrored(repo) {
		return s.Mirror.Pushes(repo)
	}
	return nil
}

// requireLogin admits every account and every token, including the token of an
// anonymous client, whatever it may do.
func (s *server) requireLogin(h handler) handler {
	login := s.requireLoginHere(h)
	return func(w http.ResponseWriter, r *http.Request) error {
		if err := s.Auth.Prove(r.Context(), false); err != nil {
			return err
		}
		return login(w, r)
	}
}

// requireLoginHere is requireLogin as far as this node knows, be that old or
// nothing.
func (s *server) requireLoginHere(h handler) handler {
	return func(w http.ResponseWriter, r *http.Request) error {
		v := visitOf(r)
		err := s.identify(v, w, r, "enter")
		if err == nil {
			err = s.Auth.Enter(v.who)
		}
		if err != nil {
			return s.challenge(w, r, err)
		}
		return h(w, r)
	}
}

// limitBodies, within requireAction, bounds how many bodies of blobs and
// manifests an account sends to this node at once.
func (s *server) limitBodies(h handler) handler {
	return func(w http.ResponseWriter, r *http.Request) error {
		name := visitOf(r).name
		if s.Auth.Open() { // all clients are anonymous
			return h(w, r)
		}
		if !s.bodies.enter(name, s.Auth.Limits().Uploads) {
			return oci.ErrTooManyRequests.Because("%s is uploading too many blobs and manifests at once", name)
		}
		defer s.bodies.leave(name)
		return h(w, r)
	}
}

// counter counts what goes on for each name; names with nothing are forgotten.
type counter struct {
	mu sync.Mutex
	n  map[string]int
}

func newCounter() counter { return counter{n: map[string]int{}} }

// enter counts one more, unless there are most already.
func (c *counter) enter(name string, most int) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.n[name] >= most {
		return false
	}
	c.n[name]++
	return true
}

func (c *counter) leave(name string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.n[name]--; c.n[name] == 0 {
		delete(c.n, name)
	}
}

// requireAccount admits every account, whatever it may do, and the mesh's secret. An
// anonymous token is not enough: it would reveal the mesh. While there are no
// accounts, no token is checked, for instance one made of another mesh's secret.
// Unlike the others, it does not first prove that the settings are current, so that
// a node which is still joining can say so here.
func (s *server) requireAccount(h handler) handler {
	return s.orSecret(h, s.requireLoginHere(func(w http.ResponseWriter, r *http.Request) error {
		if visitOf(r).who.Anonymous() && !s.Auth.Open() {
			return s.challenge(w, r, oci.ErrUnauthorized.Because("this request needs an account"))
		}
		return h(w, r)
	}))
}

// requireActionOrSecret is requireAction, and lets in who has the mesh's secret.
func (s *server) requireActionOrSecret(act auth.Action, h handler) handler {
	return s.orSecret(h, s.requireAction(act, h))
}

// orSecret lets in to h who shows a token made of the mesh's secret, and others
// as they are.
func (s *server) orSecret(h, others handler) handler {
	admin := s.requireAdmin(h)
	return func(w http.ResponseWriter, r *http.Request) error {
		if _, ok := operatorToken(r); ok && !s.Auth.Open() {
			return admin(w, r)
		}
		return others(w, r)
	}
}

// allowAnybody is for what shows each account, and who has none, another part of
// itself.
func (s *server) allowAnybody(h handler) handler {
	return func(w http.ResponseWriter, r *http.Request) error {
		if err := s.proven(visitOf(r), w, r, auth.List.String(), false); err != nil {
			return s.challenge(w, r, err, auth.Scope{})
		}
		return h(w, r)
	}
}

// requireAdminUnlessOpen is for answers about all repositories, some of which an
// account may not see. While there are no accounts, it admits every client.
func (s *server) requireAdminUnlessOpen(h handler) handler {
	admin, login := s.requireAdmin(h), s.requireLoginHere(h)
	return func(w http.ResponseWriter, r *http.Request) error {
		if err := s.Auth.Prove(r.Context(), false); err != nil { // else it may only seem that there are no accounts
			return err
		}
		if s.Auth.Open() {
			return login(w, r)
		}
		return admin(w, r)
	}
}

// requireAdmin asks for an operator's token (RFC 6750), which holders of the
// mesh's secret make, or for an account that may administer the mesh.
func (s *server) requireAdmin(h handler) handler {
	return func(w http.ResponseWriter, r *http.Request) error {
		v := visitOf(r)
		v.action = auth.Admin.String()
		if token, ok := operatorToken(r); ok {
			if err := s.Admin.Check(token); err != nil {
				v.name = v.who.Name() // anonymous, and counted as such
				return s.challenge(w, r, cmp.Or(s.admitted(v, w, r), err))
			}
			v.name, v.operator = auth.OperatorName, true
			return h(w, r)
		}
		v.allowed = func() error { return s.challenge(w, r, s.Auth.Allow(v.who, "", auth.Admin)) }
		err := s.proven(v, w, r, v.action, true)
		if err == nil {
			err = s.Auth.Allow(v.who, "", auth.Admin)
		}
		if errors.Is(err, oci.ErrUnauthorized) && r.Header.Get("Authorization") == "" {
			err = oci.ErrUnauthorized.Because("this request needs an administrator's account, or the mesh's secret")
		}
		if err != nil {
			return s.challenge(w, r, err)
		}
		return h(w, r)
	}
}

// operatorToken returns the bearer's token where it has the two parts of an
// operator's; those that accounts get have three.
func operatorToken(r *http.Request) (string, bool) {
	token, ok := strings.CutPrefix(r.Header.Get("Authorization"), "Bearer ")
	return token, ok && strings.Count(token, ".") == 1
}

// proven is identify by a node that may judge requests, see auth.Prove: change
// says that r asks for one.
func (s *server) proven(v *visit, w http.ResponseWriter, r *http.Request, action string, change bool) error {
	if err := s.Auth.Prove(r.Context(), change); err != nil {
		return err
	}
	return s.identify(v, w, r, action)
}

// anonymous is proven for what anybody may do, without a look at who sent r.
func (s *server) anonymous(v *visit, w http.ResponseWriter, r *http.Request, action string, change bool) error {
	if err := s.Auth.Prove(r.Context(), change); err != nil {
		return err
	}
	v.action, v.name = action, v.who.Name()
	return s.admitted(v, w, r)
}

// identify finds out who sent r, and whether they ask too often.
func (s *server) identify(v *visit, w http.ResponseWriter, r *http.Request, action string) error {
	v.action = action
	find := s.Auth.Identify
	if v.page {
		find = s.Auth.SessionOf
	}
	who, err := find(r)
	v.who, v.name = who, who.Name()
	if ping := strings.TrimSuffix(r.URL.Path, "/") == "/v2"; ping && !auth.ShowsCredentials(r) {
		return err // each login begins so, and it costs nothing
	}
	return cmp.Or(s.admitted(v, w, r), err)
}

// admitted counts a request against the limits of its sender.
func (s *server) admitted(v *visit, w http.ResponseWriter, r *http.Request) error {
	wait, err := s.Auth.Admit(r, v.who)
	if wait > 0 {
		w.Header().Set("Retry-After", strconv.Itoa(int(wait/time.Second)+1))
	}
	return err
}

// challenge has the answer say how to show who one is, where that may help.
func (s *server) challenge(w http.ResponseWriter, r *http.Request, err error, scopes ...auth.Scope) error {
	if errors.Is(err, oci.ErrUnauthorized) {
		w.Header().Set("WWW-Authenticate", s.Auth.Challenge(r, err, scopes...))
	}
	return err
}

// scope returns the scope of a token that is enough for act and for what clients do
// along with it: before a push, they check what exists.
func scope(repo string, act auth.Action) auth.Scope {
	if act == auth.Push {
		act |= auth.Pull
	}
	return auth.Scope{Repository: repo, Actions: act}
}

// mayMount returns the repository from which the sender of r may mount d into repo:
// the one that the request names, if the sender may pull from it, or one of those
// that hold d. "" with ok means any that has it. If only the token keeps the sender
// from the repository that the request names, the error is ErrUnauthorized, and the
// answer lists the scopes of a token that would do, as other registries do. A
// repository that the request does not name is not revealed to a token that does not
// cover it.
func (s *server) mayMount(w http.ResponseWriter, r *http.Request, repo, from string, d digest.Digest) (source string, ok bool, err error) {
	if s.Auth.Open() {
		return from, true, nil
	}
	const enough = 1000 // repositories to look at; beyond these the client sends the bytes
	sources := []string{from}
	if from == "" {
		sources, err = s.Catalog.Linking(d, "", enough)
		if err == nil && len(sources) == 0 && s.Catalog.Sync(r.Context()) == nil {
			// The blob may have been pushed to another node a moment ago.
			sources, err = s.Catalog.Linking(d, "", enough)
		}
		if err != nil {
			return "", false, err
		}
	}
	for _, one := range sources {
		why := s.Auth.Allow(visitOf(r).who, one, auth.Pull)
		if why == nil {
			return one, true, nil
		}
		if from != "" && errors.Is(why, oci.ErrUnauthorized) && !visitOf(r).who.ByCertificate() {
			return "", false, s.challenge(w, r, why, scope(repo, auth.Push), scope(from, auth.Pull))
		}
	}
	return "", false, nil
}

// bound returns what an upload is bound to: the repository, and the account that
// began it.
func bound(r *http.Request, repo string) string {
	if who := visitOf(r).who; !who.Anonymous() {
		return oci.BindUpload(repo, who.Name())
	}
	return repo
}

// stillMay returns nil if the sender of r may still do what the request was admitted
// for. A body can take hours to arrive. Its content is used only if the sender has
// lost neither account nor right meanwhile.
func stillMay(r *http.Request) error {
	if allowed := visitOf(r).allowed; allowed != nil {
		return allowed()
	}
	return nil
}

// as returns the context for writes that the history keeps.
func as(r *http.Request) context.Context {
	v := visitOf(r)
	if v.who.Anonymous() && !v.operator {
		return r.Context()
	}
	return metadata.WithActor(r.Context(), v.name)
}

// withVisit returns the context of a request whose sender will be known.
func withVisit(ctx context.Context) (context.Context, *visit) {
	v := &visit{}
	return context.WithValue(ctx, visitKey{}, v), v
}
