package auth

import (
	"cmp"
	"context"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/flotilla-registry/flotilla/api/idp"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

// These are the paths at which a login through the identity provider starts and ends.
const (
	SSOPath         = "/login/sso"
	SSOCallbackPath = SSOPath + "/callback"
)

// Each attempt has a cookie of its own, so that logins in several tabs do not overwrite each other.
const (
	attemptCookiePrefix = "flotilla-login-" // followed by the state
	maxAttemptCookies   = 4
	maxReturnPathLength = 1024 // browsers drop a cookie above 4 KiB
	attemptTTL          = 10 * time.Minute
)

// A state is remembered until no node accepts its attempt any more. The limits also bound how often
// logins make every node parse the settings again.
const (
	usedStateTTL            = attemptTTL + 2*clockLeeway
	maxUsedStates           = 1000
	maxUsedStatesPerAccount = 20
)

// Sealer encrypts and authenticates text, so that every member can read it and nobody else can change it.
type Sealer interface {
	Seal(purpose, text string) ([]byte, error)
	// Unseal also reports whether Seal would use the same key now.
	Unseal(purpose string, sealed []byte) (text string, isCurrentKey bool, err error)
}

// ssoState is a node's in-memory state for single sign-on: the provider's client, rate limits and counters.
// It is not replicated, and a restart resets it.
type ssoState struct {
	sealer      Sealer // may be nil
	flow        atomic.Pointer[cachedFlow]
	lastFailure atomic.Pointer[providerFailure] // nil after a successful login
	issueRates  *clientRateLimiter              // new passwords, by account

	accepted, refused, failed atomic.Uint64
}

// cachedFlow is the client for one revision of the section "login".
type cachedFlow struct {
	*idp.CodeFlow
	revision uint64
}

// loginAttempt is the content of an attempt's cookie.
type loginAttempt struct {
	idp.Attempt
	ReturnPath []byte `json:"to"`      // bytes, because JSON would make some text six times as long
	Started    int64  `json:"started"` // Unix seconds
}

// usedState records a finished attempt, under its state.
type usedState struct {
	Account string `json:"account"`
	Started int64  `json:"started"`
}

func usedStatesTable() settings.Table[usedState] {
	return settings.Table[usedState]{Prefix: "session/login/", Noun: "recent logins", Max: maxUsedStates}
}

var errReplayedState = oci.ErrDenied.Because("this login was already used: log in again")

// SSOLogin is the result of FinishSSO. After a refusal, it has the fields that were known by then.
type SSOLogin struct {
	Principal  Principal
	ReturnPath string

	Issuer, Subject, Name string // who the provider says has logged in

	groups *[]string // a pointer keeps the struct comparable
}

// ProviderName returns the host of the identity provider, or "" if there is no single sign-on.
func (a *Authority) ProviderName() string {
	s, err := a.currentSnapshot()
	if err != nil || s.login == nil {
		return ""
	}
	issuer, err := url.Parse(s.login.Issuer)
	if err != nil {
		return ""
	}
	return issuer.Hostname()
}

func (a *Authority) currentCodeFlow() (*idp.CodeFlow, *loginSettings, error) {
	s, err := a.currentSnapshot()
	switch {
	case err != nil:
		return nil, nil, err
	case s.login == nil || a.sso.sealer == nil:
		return nil, nil, oci.ErrNotFound.Because("this registry has no single sign-on")
	case s.login.isBroken:
		return nil, nil, errUnreadableLogin
	}
	l := s.login
	if cached := a.sso.flow.Load(); cached != nil && cached.revision == l.revision {
		return cached.CodeFlow, l, nil
	}
	secret, err := a.unsealClientSecret(l.loginRecord)
	if err != nil {
		return nil, nil, err
	}
	client, err := idp.NewClient(idp.ClientOptions{CA: l.CA, CheckHost: a.checkHost, Network: a.network})
	if err != nil {
		return nil, nil, err
	}
	flow := idp.NewCodeFlow(idp.CodeFlowConfig{
		Issuer: l.Issuer, ClientID: l.Client, ClientSecret: secret, Scopes: l.Scopes,
		NameClaim: cmp.Or(l.Name, "email"), GroupsClaim: l.Groups, TrustNames: l.TrustNames, Client: client, Now: a.now,
	})
	a.sso.flow.Store(&cachedFlow{flow, l.revision})
	return flow, l, nil
}

var errUnreadableLogin = oci.ErrUnavailable.Because("this node cannot read the section login; a newer version may have written it")

// attemptPurpose binds a cookie to the mesh and the provider.
func (a *Authority) attemptPurpose(l *loginSettings) string {
	return fmt.Sprintf("login attempt %q %q", a.meshID(), l.Issuer)
}

// BeginSSO sets the cookie of a new attempt, and returns the provider's URL for the browser. It stores
// nothing, so any node can finish the login. FinishSSO returns returnPath, which the caller must check.
// If r has prompt=select_account in its query, the provider is asked to let the user choose an account.
func (a *Authority) BeginSSO(w http.ResponseWriter, r *http.Request, returnPath string) (providerURL string, err error) {
	flow, l, err := a.currentCodeFlow()
	if err != nil {
		return "", err
	}
	origin, _ := a.Origin(r)
	if origin == "" {
		return "", oci.ErrUnsupported.Because("the request has no valid Host header")
	}
	attempt := loginAttempt{Started: a.now().Unix()}
	if len(returnPath) <= maxReturnPathLength {
		attempt.ReturnPath = []byte(returnPath)
	}
	if attempt.Attempt, providerURL, err = flow.Begin(r.Context(), origin+SSOCallbackPath); err != nil {
		err = a.toSSOError(r.Context(), l, err)
		a.sso.countResult(err)
		return "", err
	}
	if r.URL.Query().Get("prompt") == "select_account" {
		providerURL += "&prompt=select_account"
	}
	text, err := json.Marshal(attempt)
	if err != nil {
		return "", err
	}
	sealed, err := a.sso.sealer.Seal(a.attemptPurpose(l), string(text))
	if err != nil {
		return "", err
	}
	isSecure := strings.HasPrefix(origin, "https:")
	pending := slices.DeleteFunc(r.Cookies(), func(c *http.Cookie) bool { return !strings.HasPrefix(c.Name, attemptCookiePrefix) })
	for _, old := range pending[:max(0, len(pending)+1-maxAttemptCookies)] { // browsers send the oldest first
		http.SetCookie(w, newAttemptCookie(old.Name, nil, isSecure))
	}
	http.SetCookie(w, newAttemptCookie(attemptCookiePrefix+attempt.State, sealed, isSecure))
	return providerURL, nil
}

// newAttemptCookie returns the cookie for a login attempt, which the browser sends when the provider
// redirects to the callback. If content is nil, the result tells the browser to delete the cookie.
func newAttemptCookie(name string, content []byte, isSecure bool) *http.Cookie {
	c := &http.Cookie{Name: name, Path: SSOPath, MaxAge: -1, HttpOnly: true, Secure: isSecure, SameSite: http.SameSiteLaxMode}
	if content != nil {
		c.Value = base64.RawURLEncoding.EncodeToString(content)
		c.MaxAge = int(attemptTTL / time.Second)
	}
	return c
}

// FinishSSO checks the provider's response in r, creates or renews the account, and sets the session
// cookie. It returns ErrDenied for a refused login, and ErrUnavailable without the provider or a quorum.
func (a *Authority) FinishSSO(w http.ResponseWriter, r *http.Request) (login SSOLogin, err error) {
	flow, l, err := a.currentCodeFlow()
	if err != nil {
		return login, err
	}
	defer func() { a.sso.countResult(err) }()
	attempt, err := a.readAttempt(r, l)
	if err != nil {
		return login, err
	}
	isSecure := strings.HasPrefix(attempt.RedirectURL, "https:")
	http.SetCookie(w, newAttemptCookie(attemptCookiePrefix+attempt.State, nil, isSecure))
	login.ReturnPath = string(attempt.ReturnPath)
	login.Issuer = l.Issuer
	person, err := a.redeemCode(r, flow, l, attempt)
	if err != nil {
		return login, err
	}
	login.Subject = person.Subject
	login.Name = person.Name
	login.groups = new(slices.Clone(person.Groups))
	if login.Principal, err = a.storeSSOAccount(r.Context(), l.Issuer, person, attempt); err != nil {
		return login, err
	}
	session, err := a.newSession(r.Context(), login.Principal, isSecure)
	if err == nil {
		http.SetCookie(w, session)
	}
	return login, err
}

// readAttempt unseals and validates the login attempt in the cookie that matches r's state parameter.
func (a *Authority) readAttempt(r *http.Request, l *loginSettings) (attempt loginAttempt, err error) {
	state := r.URL.Query().Get("state")
	cookie, err := r.Cookie(attemptCookiePrefix + state)
	if err != nil {
		return attempt, oci.ErrDenied.Because("this browser has not begun that login, has already finished it, or does not keep cookies: log in again")
	}
	var text string
	sealed, err := base64.RawURLEncoding.DecodeString(cookie.Value)
	if err == nil {
		text, _, err = a.sso.sealer.Unseal(a.attemptPurpose(l), sealed)
	}
	if err != nil || json.Unmarshal([]byte(text), &attempt) != nil || attempt.State != state {
		return attempt, oci.ErrDenied.Because("the cookie of this login is invalid: log in again")
	}
	if age := a.now().Sub(time.Unix(attempt.Started, 0)); age > attemptTTL+clockLeeway || age < -clockLeeway {
		return attempt, oci.ErrDenied.Because("this login has taken too long, or the clocks of two nodes differ: log in again")
	}
	return attempt, nil
}

// redeemCode exchanges the authorization code in r for the user's identity at the provider. A refusal is
// rate-limited like a wrong password, because anybody can begin an attempt and make up codes. The settings
// are synced first, so that the provider is not contacted for a replayed code, or by a node that has no
// quorum to finish the login.
func (a *Authority) redeemCode(r *http.Request, flow *idp.CodeFlow, l *loginSettings, attempt loginAttempt) (person idp.Person, err error) {
	s, err := a.currentSnapshot()
	if err != nil {
		return person, err
	}
	bucket := a.wrongPasswordLimiter(r, s)
	if bucket.TokensAt(a.now()) < 1 {
		return person, oci.ErrTooManyRequests.Because("too many failed logins from this address")
	}
	defer func() {
		if errors.Is(err, oci.ErrDenied) { // an outage must not use up the allowance that passwords share
			bucket.ReserveN(a.now(), 1)
		}
	}()
	if err := a.settings.Sync(r.Context()); err != nil {
		return person, oci.ErrUnavailable.Because("single sign-on needs a quorum, which this node cannot reach now; passwords still work").Wrap(err)
	}
	if _, err := listUsedStatesUnlessReplayed(a.settings, attempt); err != nil {
		return person, err
	}
	if person, err = flow.Finish(r.Context(), attempt.Attempt, r.URL.Query()); err != nil {
		return person, a.toSSOError(r.Context(), l, err)
	}
	a.sso.lastFailure.Store(nil)
	return person, nil
}

// listUsedStatesUnlessReplayed returns the stored OAuth states of finished logins, or errReplayedState if the
// attempt's state is among them.
func listUsedStatesUnlessReplayed(from settings.Reader, attempt loginAttempt) ([]settings.Row[usedState], error) {
	rows, err := usedStatesTable().Rows(from)
	if slices.ContainsFunc(rows, func(row settings.Row[usedState]) bool { return row.ID == attempt.State }) {
		return nil, errReplayedState
	}
	return rows, err
}

// stageUsedState marks the attempt's OAuth state as used, and removes expired states. The write requires the
// state to be absent, so if two nodes get the same callback, only one succeeds.
func (a *Authority) stageUsedState(p *settings.Plan, name string, attempt loginAttempt) error {
	rows, err := listUsedStatesUnlessReplayed(p, attempt)
	if err != nil {
		return err
	}
	total, own := 0, 0
	for _, row := range rows {
		if a.now().Sub(time.Unix(row.Value.Started, 0)).Abs() > usedStateTTL {
			p.Stage(settings.Change{Key: usedStatesTable().Prefix + row.ID}) // unconditional, so that concurrent logins do not conflict
			continue
		}
		total++
		if row.Value.Account == name {
			own++
		}
	}
	if total >= maxUsedStates || own >= maxUsedStatesPerAccount {
		return oci.ErrTooManyRequests.Because("there have been too many logins; try again in some minutes")
	}
	return usedStatesTable().Put(p, attempt.State, usedState{name, attempt.Started})
}

// toSSOError converts an error of package idp, and notes a failure of the provider for the status.
func (a *Authority) toSSOError(ctx context.Context, l *loginSettings, err error) error {
	if !errors.Is(err, idp.ErrProviderFailed) {
		return oci.ErrDenied.Because("%v", err)
	}
	if ctx.Err() == nil {
		a.sso.lastFailure.Store(&providerFailure{err, a.now(), l.revision})
	}
	return oci.ErrUnavailable.Because("%v; passwords still work", err)
}
