package api

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"net/http"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/gorilla/mux"
	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/auth"
	"github.com/flotilla-registry/flotilla/api/internal/admission"
	"github.com/flotilla-registry/flotilla/api/internal/outcome"
	"github.com/flotilla-registry/flotilla/api/web"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
)

// The middleware in this file checks access for every route that is not public. A refused request
// has no effect, and its response does not reveal whether the resource exists.

// requestState holds the sender and the audit details of one request. The access middleware and the
// handler fill it in, and wrapEndpoint reads it after the handler returns.
type requestState struct {
	principal   auth.Principal
	accountName string      // name of the sender in logs and in the history
	action      string      // audited action; empty for routes without access control
	isPage      bool        // the request is for a web page, so a session cookie is accepted
	subject     string      // audited target of the request, if the path does not name it
	proxy       string      // address of the trusted proxy that forwarded the request, if any
	auditAttrs  []slog.Attr // extra audit log fields; changes of settings need none, see withAuditor

	diff *committedDiff // the settings that the request has changed; nil if it cannot change any
	form string         // name of the submitted form of pageWithForms

	startedSubject string // the subject of oci.RecordStart, once that was called

	refusesUnknownFields bool // see checkDeclaredInput

	isOperator bool // the sender has a token made from the mesh's secret

	lease        admission.Lease // the request's part of the node's memory and files
	address      netip.Addr      // the sender's share of those, unless it has an account
	isMonitoring bool            // the request is for the status or the metrics
	// admitLate is set while the request runs without a lease, and tries to get one.
	admitLate func(admission.Client) bool

	attempt outcome.Attempt // unused unless the request belongs to a push or pull

	isOpenToSites bool   // the route accepts a site's credential
	uploadID      string // the upload session to which the request is confined, if any

	keepsExistingTags bool      // the request may create tags, but not move them
	tagsSet           time.Time // unless zero, the request's tags are copies of ones that were set then
	ignoresQuotas     bool      // the request restores what an administrator provides

	isWrite          bool   // the request changes something although its method is GET
	returnPath       string // where a login leads, if the query does not say
	isAccountRefused bool   // the login through the provider was refused, perhaps for the wrong account there

	returnsToPage bool        // the URL is that of a page even for a POST, so a login can return to it
	formPage      viewBuilder // the page of the submitted form; nil for other requests
	formRefusal   string      // why that form was refused

	authorize func() error // repeats the access check; nil if the route has none to repeat
}

type requestStateKey struct{}

// requestStateFrom returns the state attached to r, or an empty one if r did not pass through
// wrapEndpoint.
func requestStateFrom(r *http.Request) *requestState {
	state, _ := r.Context().Value(requestStateKey{}).(*requestState)
	if state == nil {
		return &requestState{}
	}
	return state
}

// requireAction allows only clients that may perform act on the repository in the path.
func (s *server) requireAction(act auth.Action, h handler) handler {
	return s.requireActionOr(act, func(auth.Principal) bool { return false }, h)
}

// requirePullOrAudit also allows auditors who may not pull. h must show them none of an image's content.
func (s *server) requirePullOrAudit(h handler) handler {
	return s.requireActionOr(auth.Pull, s.isAuditor, h)
}

func (s *server) isAuditor(p auth.Principal) bool { return s.Auth.Allow(p, "", auth.Audit) == nil }

// requireActionOr is requireAction, but also allows the authenticated clients for which isExempt is true.
func (s *server) requireActionOr(act auth.Action, isExempt func(auth.Principal) bool, h handler) handler {
	actionName := act.String()
	return func(w http.ResponseWriter, r *http.Request) error {
		state := requestStateFrom(r)
		repo := mux.Vars(r)["name"]
		state.authorize = func() error {
			if err := s.checkMirrorAllowsPush(repo, act); err != nil {
				return err
			}
			err := s.Auth.Allow(state.principal, repo, act)
			if err != nil && isExempt(state.principal) {
				return nil
			}
			return s.addAuthChallenge(w, r, err, requiredTokenScope(repo, act))
		}
		if err := s.checkMirrorAllowsPush(repo, act); err != nil { // checked first, so that the client does not log in for a push that must fail
			return err
		}
		authenticate := s.syncAndAuthenticate
		if !state.isPage && s.isPublicMirrorRead(r, act) { // pages are exempt, because a session cookie is never meant for an upstream
			authenticate = s.syncAndTreatAsAnonymous
		}
		if err := authenticate(state, w, r, actionName, act&(auth.Pull|auth.List) == 0); err != nil {
			return s.addAuthChallenge(w, r, err, requiredTokenScope(repo, act))
		}
		if err := state.authorize(); err != nil {
			return err
		}
		s.allowCachingOfPull(w, r, repo, act)
		return h(w, r)
	}
}

// requireUploader is requireAction for the requests of an upload session, which may outlast the credentials
// that have opened it. h must act on nothing but that session.
func (s *server) requireUploader(h handler) handler {
	checked := s.requireAction(auth.Push, h)
	return func(w http.ResponseWriter, r *http.Request) error {
		requestStateFrom(r).uploadID = mux.Vars(r)["id"]
		return checked(w, r)
	}
}

// checkMirrorAllowsPush returns an error if act is a push to a mirrored repository that does not
// accept pushes.
func (s *server) checkMirrorAllowsPush(repo string, act auth.Action) error {
	if act == auth.Push && s.isMirrored(repo) {
		return s.Mirror.Pushes(repo)
	}
	return nil
}

// requireLogin syncs the accounts, and rejects a request without valid credentials. Any account or
// token passes, even a token that was issued to an anonymous client. Permissions are not checked.
func (s *server) requireLogin(h handler) handler {
	login := s.requireLoginWithoutSync(h)
	return func(w http.ResponseWriter, r *http.Request) error {
		if err := s.Auth.Prove(r.Context(), false); err != nil {
			return err
		}
		return login(w, r)
	}
}

// requireLoginWithoutSync is like requireLogin, but does not first sync the settings. This node's
// accounts may therefore be stale or missing.
func (s *server) requireLoginWithoutSync(h handler) handler {
	return func(w http.ResponseWriter, r *http.Request) error {
		state := requestStateFrom(r)
		err := s.authenticate(state, w, r, "enter")
		if err == nil {
			err = s.Auth.Enter(state.principal)
		}
		if err != nil {
			return s.addAuthChallenge(w, r, err)
		}
		return h(w, r)
	}
}

// limitConcurrentUploads limits how many blobs and manifests one account uploads to this node at a
// time. It must run inside requireAction, which identifies the account.
func (s *server) limitConcurrentUploads(h handler) handler {
	return func(w http.ResponseWriter, r *http.Request) error {
		name := requestStateFrom(r).accountName
		if !s.Auth.HasAccounts() { // without accounts, all clients would share one limit
			return h(w, r)
		}
		if !s.uploadsByAccount.tryAcquire(name, s.Auth.Limits().Uploads) {
			return oci.ErrTooManyRequests.Because("%s is uploading too many blobs and manifests at once", name)
		}
		defer s.uploadsByAccount.release(name)
		return h(w, r)
	}
}

// concurrencyLimiter counts running operations per name. It drops a name when its count reaches
// zero.
type concurrencyLimiter struct {
	mu       sync.Mutex
	inFlight map[string]int
}

func newConcurrencyLimiter() concurrencyLimiter {
	return concurrencyLimiter{inFlight: map[string]int{}}
}

// tryAcquire counts one more operation for name, and reports false if limit is already reached.
func (c *concurrencyLimiter) tryAcquire(name string, limit int) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.inFlight[name] >= limit {
		return false
	}
	c.inFlight[name]++
	return true
}

func (c *concurrencyLimiter) release(name string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.inFlight[name]--
	if c.inFlight[name] == 0 {
		delete(c.inFlight, name)
	}
}

// requireAccount allows every account, regardless of permissions, and holders of the mesh's secret.
// An anonymous token is refused, because these routes reveal the mesh's layout. A mesh that is open
// to the client checks no tokens, so it also accepts one made from another mesh's secret.
//
// Unlike the other middleware, requireAccount does not first sync the settings. A node that is still
// joining can therefore report its status.
func (s *server) requireAccount(h handler) handler {
	return s.branchOnOperatorToken(h, s.requireLoginWithoutSync(func(w http.ResponseWriter, r *http.Request) error {
		if requestStateFrom(r).principal.Anonymous() && !s.Auth.IsOpenTo(r) {
			return s.addAuthChallenge(w, r, s.refuseAnonymous())
		}
		return h(w, r)
	}))
}

// requireActionOrOperator is like requireAction, but also allows holders of the mesh's secret.
func (s *server) requireActionOrOperator(act auth.Action, h handler) handler {
	return s.branchOnOperatorToken(h, s.requireAction(act, h))
}

// branchOnOperatorToken verifies an operator token and calls forOperator. Requests without such a
// token, and those of a client to which the mesh is open, go to forOthers unchecked.
func (s *server) branchOnOperatorToken(forOperator, forOthers handler) handler {
	checked := s.requireAdmin(forOperator)
	return func(w http.ResponseWriter, r *http.Request) error {
		if _, ok := extractOperatorToken(r); ok && !s.Auth.IsOpenTo(r) {
			return checked(w, r)
		}
		return forOthers(w, r)
	}
}

// authenticateFor authenticates the client of a route whose repositories are in the request's body. The handler must
// check the right to the action in each of them.
func (s *server) authenticateFor(action auth.Action, h handler) handler {
	return func(w http.ResponseWriter, r *http.Request) error {
		if err := s.syncAndAuthenticate(requestStateFrom(r), w, r, action.String(), true); err != nil {
			return s.addAuthChallenge(w, r, err)
		}
		return h(w, r)
	}
}

// withOptionalLogin authenticates the client but also allows anonymous ones. The handler must filter
// its response by the client's permissions.
func (s *server) withOptionalLogin(h handler) handler {
	return func(w http.ResponseWriter, r *http.Request) error {
		if err := s.syncAndAuthenticate(requestStateFrom(r), w, r, auth.List.String(), false); err != nil {
			return s.addAuthChallenge(w, r, err, auth.Scope{})
		}
		return h(w, r)
	}
}

// requireAdminUnlessOpen is like requireAdminOrAuditor, but allows every client to which the mesh is open.
// It protects responses that cover all repositories, including those that an ordinary account may not see.
func (s *server) requireAdminUnlessOpen(h handler) handler {
	asAdmin := s.requireAdminOrAuditor(h)
	login := s.requireLoginWithoutSync(h)
	return func(w http.ResponseWriter, r *http.Request) error {
		if err := s.Auth.Prove(r.Context(), false); err != nil { // a node with stale settings could wrongly see no accounts
			return err
		}
		if s.Auth.IsOpenTo(r) {
			return login(w, r)
		}
		return asAdmin(w, r)
	}
}

// requireAdmin allows administrators and operator tokens. An operator token is a bearer token (RFC
// 6750) made from the mesh's secret.
func (s *server) requireAdmin(h handler) handler {
	return s.requireOperatorOr(func(r *http.Request) error { return s.Auth.Allow(requestStateFrom(r).principal, "", auth.Admin) }, h)
}

// requireAdminOrAuditor is like requireAdmin, but also allows auditors to GET. The response to a GET
// must contain neither secrets nor the content of images.
func (s *server) requireAdminOrAuditor(h handler) handler {
	return s.requireOperatorOr(func(r *http.Request) error {
		return s.Auth.Allow(requestStateFrom(r).principal, "", auditOrAdminAction(r))
	}, h)
}

// requireAuditorOrPusher is like requireAdminOrAuditor, but also allows the accounts that may push to the
// repository of the request. A mirrored repository is pushed at its upstream, so there the right to pull suffices.
func (s *server) requireAuditorOrPusher(h handler) handler {
	return s.requireOperatorOr(func(r *http.Request) error {
		return s.allowAuditorOrPusher(requestStateFrom(r).principal, mux.Vars(r)["name"])
	}, h)
}

func (s *server) allowAuditorOrPusher(principal auth.Principal, repo string) error {
	if err := s.Auth.Allow(principal, "", auth.Audit); err == nil || principal.Anonymous() {
		return err
	}

	// A site may pull too, but must learn nothing of the other sites.
	_, isSite := principal.SiteName()
	if !isSite && s.isMirrored(repo) && s.Auth.Allow(principal, repo, auth.Pull) == nil {
		return nil
	}
	return s.Auth.Allow(principal, repo, auth.Push)
}

// requireManager is like requireAdminOrAuditor, but also allows the administrators of any team. The
// handler must act only through managerFor, which confines them to their teams.
func (s *server) requireManager(h handler) handler {
	return s.requireOperatorOr(func(r *http.Request) error { return s.managerFor(r).AllowAny(auditOrAdminAction(r)) }, h)
}

// requireAccountAfterSync allows every account and operator tokens. Unlike requireAccount, it first syncs the
// settings, and it refuses anonymous clients even in a mesh without accounts.
func (s *server) requireAccountAfterSync(h handler) handler {
	return s.requireOperatorOr(func(r *http.Request) error {
		principal := requestStateFrom(r).principal
		if principal.Anonymous() {
			return errAccountNeeded
		}
		return s.Auth.Enter(principal)
	}, h)
}

var errAccountNeeded = oci.ErrUnauthorized.Because("this request needs an account")

// refuseAnonymous returns the error for an anonymous client that the mesh would serve if it were open.
func (s *server) refuseAnonymous() error {
	if !s.Auth.HasAccounts() {
		return auth.ErrNotOpen
	}
	return errAccountNeeded
}

// auditOrAdminAction returns the permission that r needs on a route that is open to auditors: Audit for GET
// and HEAD, and Admin for other methods.
func auditOrAdminAction(r *http.Request) auth.Action {
	if r.Method == http.MethodGet || r.Method == http.MethodHead {
		return auth.Audit
	}
	return auth.Admin
}

// managerFor returns the auth.Manager of r's authenticated sender.
func (s *server) managerFor(r *http.Request) auth.Manager {
	if state := requestStateFrom(r); !state.isOperator {
		return s.Auth.ManagerFor(state.principal)
	}
	return s.Auth.OperatorManager()
}

// requireOperatorOr allows requests with a valid operator token. It authenticates requests without an
// operator token, and passes them to h if allow returns nil.
func (s *server) requireOperatorOr(allow func(*http.Request) error, h handler) handler {
	return func(w http.ResponseWriter, r *http.Request) error {
		state := requestStateFrom(r)
		state.action = auth.Admin.String()
		if token, ok := extractOperatorToken(r); ok {
			if err := s.Admin.Check(token); err != nil {
				state.accountName = auth.ActorName(state.principal.Name()) // a bad token is logged and rate-limited as anonymous
				return s.addAuthChallenge(w, r, cmp.Or(s.applyRateLimit(state, w, r), err))
			}
			state.accountName = auth.OperatorName
			state.isOperator = true
			return h(w, r)
		}
		state.authorize = func() error { return s.addAuthChallenge(w, r, allow(r)) }
		err := s.syncAndAuthenticate(state, w, r, state.action, true)
		if err == nil {
			err = allow(r)
		}
		if errors.Is(err, oci.ErrUnauthorized) && err != errAccountNeeded && err != auth.ErrNotOpen && r.Header.Get("Authorization") == "" {
			err = oci.ErrUnauthorized.Because("this request needs an administrator's account, or the mesh's secret")
		}
		if err != nil {
			return s.addAuthChallenge(w, r, err)
		}
		return h(w, r)
	}
}

// extractOperatorToken returns the bearer token if it has the form of an operator token, without
// verifying it. Operator tokens have two dot-separated parts, and account tokens one or three.
func extractOperatorToken(r *http.Request) (string, bool) {
	token, ok := strings.CutPrefix(r.Header.Get("Authorization"), "Bearer ")
	return token, ok && strings.Count(token, ".") == 1
}

// syncAndAuthenticate authenticates the sender after making sure that this node's settings are
// recent enough; see auth.Authority.Prove.
func (s *server) syncAndAuthenticate(state *requestState, w http.ResponseWriter, r *http.Request, action string, isWrite bool) error {
	if err := s.Auth.Prove(r.Context(), isWrite); err != nil {
		return err
	}
	return s.authenticate(state, w, r, action)
}

// syncAndTreatAsAnonymous is like syncAndAuthenticate, but ignores the request's credentials. It is
// for actions that anonymous clients may perform.
func (s *server) syncAndTreatAsAnonymous(state *requestState, w http.ResponseWriter, r *http.Request, action string, isWrite bool) error {
	if err := s.Auth.Prove(r.Context(), isWrite); err != nil {
		return err
	}
	state.action, state.accountName = action, auth.ActorName(state.principal.Name())
	return s.applyRateLimit(state, w, r)
}

// authenticate identifies the sender, records the identity in state, and applies the sender's rate limit.
func (s *server) authenticate(state *requestState, w http.ResponseWriter, r *http.Request, action string) error {
	state.action = action
	identify := s.Auth.Identify
	if state.isPage {
		identify = s.Auth.SessionOf
	} else if state.uploadID != "" {
		identify = func(r *http.Request) (auth.Principal, error) {
			return s.Auth.IdentifyUploader(r, mux.Vars(r)["name"], state.uploadID)
		}
	}
	principal, err := identify(withoutDryRun(r))
	state.principal, state.accountName = principal, auth.ActorName(principal.Name())
	if _, isSite := principal.SiteName(); isSite && !state.isOpenToSites {
		err = oci.ErrDenied.Because("%s may only pull images and sync its desired tags", principal.Name())
	}
	if ping := strings.TrimSuffix(r.URL.Path, "/") == "/v2"; ping && !auth.ShowsCredentials(r) {
		return err // every login starts with this cheap request, so it is not rate-limited
	}
	return cmp.Or(s.applyRateLimit(state, w, r), err)
}

// applyRateLimit counts the request against its sender's rate and share of the admission limit. It sets
// Retry-After if the rate is exceeded.
func (s *server) applyRateLimit(state *requestState, w http.ResponseWriter, r *http.Request) error {
	wait, err := s.Auth.Admit(r, state.principal)
	if wait > 0 {
		w.Header().Set("Retry-After", strconv.Itoa(int(wait/time.Second)+1))
	}
	if err != nil {
		return err
	}
	return state.assignLease()
}

// addAuthChallenge sets WWW-Authenticate if err is ErrUnauthorized. It returns err unchanged.
func (s *server) addAuthChallenge(w http.ResponseWriter, r *http.Request, err error, scopes ...auth.Scope) error {
	if errors.Is(err, oci.ErrUnauthorized) {
		w.Header().Set("WWW-Authenticate", s.Auth.Challenge(r, err, scopes...))
	}
	return err
}

// requiredTokenScope returns the token scope that a client needs for act. A push includes pull,
// because clients check which blobs exist before they upload.
func requiredTokenScope(repo string, act auth.Action) auth.Scope {
	if act == auth.Push {
		act |= auth.Pull
	}
	return auth.Scope{Repository: repo, Actions: act}
}

// findAllowedMountSource returns a repository from which the sender may mount d into repo. If from
// is set, it is the only candidate; otherwise the candidates are the repositories that link d. The
// sender must be allowed to pull from the source. An empty source with ok set means that any
// repository may be used.
//
// If only the token's scope prevents pulling from from, the error is ErrUnauthorized, and the
// challenge lists the required scopes, as other registries do. A repository that the request does
// not name is never revealed to a token that does not cover it.
func (s *server) findAllowedMountSource(w http.ResponseWriter, r *http.Request, repo, from string, d digest.Digest) (source string, ok bool, err error) {
	if s.Auth.IsOpenTo(r) {
		return from, true, nil
	}
	const maxCandidates = 1000 // if none of these is readable, the client uploads the blob
	sources := []string{from}
	if from == "" {
		sources, err = s.Catalog.Linking(d, "", maxCandidates)
		if err == nil && len(sources) == 0 && s.Catalog.Sync(r.Context()) == nil {
			// The blob may have been pushed to another node a moment ago.
			sources, err = s.Catalog.Linking(d, "", maxCandidates)
		}
		if err != nil {
			return "", false, err
		}
	}
	for _, candidate := range sources {
		denied := s.Auth.Allow(requestStateFrom(r).principal, candidate, auth.Pull)
		if denied == nil {
			return candidate, true, nil
		}
		if from != "" && errors.Is(denied, oci.ErrUnauthorized) && !requestStateFrom(r).principal.ByCertificate() {
			return "", false, s.addAuthChallenge(w, r, denied, requiredTokenScope(repo, auth.Push), requiredTokenScope(from, auth.Pull))
		}
	}
	return "", false, nil
}

// bindUploadToAccount returns the oci.Upload.Repo that ties an upload session to both the repository
// and the sender's account.
func bindUploadToAccount(r *http.Request, repo string) string {
	if principal := requestStateFrom(r).principal; !principal.Anonymous() {
		return oci.BindUpload(repo, principal.Name())
	}
	return repo
}

// recheckAuthorization repeats the access check that admitted r. A body can take hours to arrive,
// and must not be used if the sender has lost the account or the permission in the meantime.
func recheckAuthorization(r *http.Request) error {
	if allowed := requestStateFrom(r).authorize; allowed != nil {
		return allowed()
	}
	return nil
}

// contextWithActor returns r's context with the sender's name, so that the history records who made
// a change.
func contextWithActor(r *http.Request) context.Context {
	state := requestStateFrom(r)
	if state.principal.Anonymous() && !state.isOperator {
		return r.Context()
	}
	return metadata.WithActor(r.Context(), state.accountName)
}

// withRequestState attaches a new, empty requestState to ctx.
func withRequestState(ctx context.Context) (context.Context, *requestState) {
	state := &requestState{}
	return context.WithValue(ctx, requestStateKey{}, state), state
}

// isFromScanRobot reports whether r is a pull by the robot for scanning. It grants nothing, so in a public mirrored
// repository, where passwords are not checked, the name is enough.
func (s *server) isFromScanRobot(r *http.Request) bool {
	robot := s.Admin.Findings.Scanning().Robot
	if robot == "" {
		return false
	}
	if principal := requestStateFrom(r).principal; !principal.Anonymous() {
		return principal.Name() == robot
	}
	if name, _, isBasic := r.BasicAuth(); isBasic {
		return name == robot
	}
	principal, err := s.Auth.Identify(r)
	return err == nil && principal.Name() == robot
}

// viewBuilder collects the data of a page. It must check what the account may see.
type viewBuilder func(*http.Request) (web.View, error)

// isPublicMirrorRead reports whether r reads a mirrored repository that anonymous clients may read.
// The credentials of such a request are ignored. Clients send their upstream credentials to its
// mirrors too, where they would be invalid, and a challenge would prompt other clients to send
// theirs.
func (s *server) isPublicMirrorRead(r *http.Request, act auth.Action) bool {
	repo := mux.Vars(r)["name"]
	return act&^(auth.Pull|auth.List) == 0 && s.isMirrored(repo) && s.Auth.Allow(auth.Principal{}, repo, act) == nil
}

// isUse reports whether the sender's pulls keep images from expiring.
func (s *server) isUse(r *http.Request) bool {
	if s.isFromScanRobot(r) {
		return false
	}
	account := requestStateFrom(r).accountName
	if account == "" {
		return true
	}
	current, _ := s.currentHousekeeping()
	return !slices.Contains(current.IgnorePullsBy, account)
}
