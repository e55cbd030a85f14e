package auth

import (
	"context"
	"encoding/base64"
	"net/http"
	"strings"
	"sync/atomic"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

// Action is a bit set of permissions.
type Action uint8

// These are the actions. Admin and Audit apply to the whole mesh, and the others to one repository.
const (
	Pull   Action = 1 << iota // read manifests, referrers and blobs
	Push                      // upload manifests and blobs, and move tags
	Delete                    // delete tags, manifests and blobs
	List                      // see the repository in the repository list, and list its tags
	Admin                     // use the admin API
	Audit                     // read through the admin API, except backups; Admin includes it
)

// actionNames are the names used in the access policy, in bit order.
var actionNames = [...]string{"pull", "push", "delete", "list", "admin", "audit"}

const repositoryActions = Pull | Push | Delete | List

func (act Action) includes(wanted Action) bool { return wanted != 0 && act&wanted == wanted }

// String returns the names of the actions, separated by commas.
func (act Action) String() string {
	var names []string
	for i, name := range actionNames {
		if act&(1<<i) != 0 {
			names = append(names, name)
		}
	}
	return strings.Join(names, ",")
}

// Principal is the authenticated sender of one request. The zero value is an anonymous client. Its
// permissions are those of the current settings at each check.
type Principal struct {
	name          string         // empty for an anonymous client
	generation    string         // the account's generation when the credentials were checked
	byCertificate bool           // authenticated by a client certificate
	isLocal       bool           // a client on this node's machine, in a mesh without accounts
	token         *verifiedToken // the mesh's access token; nil if none was used

	external *externalToken // set for a token of the external token server; name is then no account's
	workload *workloadLogin // nil unless the login began with a workload's token

	lastDecision *atomic.Pointer[policyDecision] // shared by the requests of a cached login; nil for others
}

// anonymousName stands for clients without an account. No account may have this name.
const anonymousName = "anonymous"

// Name returns the account's name, or "anonymous".
func (p Principal) Name() string {
	if p.name == "" {
		return anonymousName
	}
	return p.name
}

// Anonymous reports whether p has no account.
func (p Principal) Anonymous() bool { return p.name == "" }

// ByCertificate reports whether p was authenticated by a client certificate rather than a login.
func (p Principal) ByCertificate() bool { return p.byCertificate }

// maxBasicCredentialsLength limits the base64 text of Basic credentials. It leaves room for a name
// and a token of maxWorkloadTokenLength.
const maxBasicCredentialsLength = 12 << 10

// Identify authenticates a request by its Authorization header (RFC 7617, RFC 6750), or else by its
// client certificate. A request with neither is anonymous. Invalid credentials give ErrUnauthorized,
// and are never treated as anonymous. Identify returns ErrTooManyRequests if the password queue is
// full or the address has sent too many wrong passwords, and ErrUnavailable if it needs to reach the
// mesh and cannot.
//
// In a mesh without accounts, every client is anonymous.
func (a *Authority) Identify(r *http.Request) (Principal, error) {
	s, err := a.currentSnapshot()
	if err != nil {
		return Principal{}, err
	}
	if a.hasNoAccounts(s) {
		return identifyWithoutAccounts(r), nil
	}

	values := r.Header.Values("Authorization")
	if len(values) > 1 {
		return Principal{}, oci.ErrUnauthorized.Because("the request has more than one Authorization header")
	}
	if len(values) == 0 || values[0] == "" || values[0] == "Bearer "+certificateToken {
		return a.identifyCertificate(s, r)
	}
	if p, ok := a.findCachedLogin(s, values[0]); ok {
		return p, nil
	}
	p, err := a.identifyHeader(s, r, values[0])
	if err == nil {
		a.cacheLogin(s, values[0], p)
	}
	return p, err
}

// identifyHeader verifies the credentials in an Authorization header.
func (a *Authority) identifyHeader(s *snapshot, r *http.Request, header string) (Principal, error) {
	if strings.ContainsAny(header, "\r\n") { // base64 decoding would silently skip line breaks
		return Principal{}, oci.ErrUnauthorized.Because("the Authorization header has several lines")
	}
	scheme, credentials, _ := strings.Cut(header, " ")
	credentials = strings.Trim(credentials, " ")
	switch {
	case strings.EqualFold(scheme, "Bearer"):
		return a.identifyBearer(s, r, credentials)
	case strings.EqualFold(scheme, "Basic"):
		name, password, err := parseBasicCredentials(credentials)
		if err != nil {
			return Principal{}, err
		}
		if name == "" && password == "" { // sent by clients that have only a certificate; see InviteLogin
			if p, err := a.identifyCertificate(s, r); p.byCertificate || err != nil {
				return p, err
			}
		}
		return a.loginSiteOrAccount(r, name, password)
	}
	return Principal{}, oci.ErrUnauthorized.Because("the Authorization header must be Basic or Bearer")
}

// parseBasicCredentials decodes a name and password in the format of RFC 7617.
func parseBasicCredentials(credentials string) (name, password string, err error) {
	if len(credentials) > maxBasicCredentialsLength {
		return "", "", oci.ErrUnauthorized.Because("account name and password are too long")
	}
	b, err := base64.StdEncoding.Strict().DecodeString(credentials)
	if err != nil {
		return "", "", oci.ErrUnauthorized.Because("the Basic credentials are not valid base64")
	}
	name, password, ok := strings.Cut(string(b), ":")
	if !ok {
		return "", "", oci.ErrUnauthorized.Because("the Basic credentials have no colon between name and password")
	}
	return name, password, nil
}

func (a *Authority) identifyToken(ctx context.Context, token string) (Principal, error) {
	v, err := a.verifyToken(ctx, token, accessTokenType)
	if err != nil {
		return Principal{}, err
	}
	return a.confirmPrincipal(Principal{name: v.subject, generation: v.generation, token: v, workload: v.workload})
}

// confirmPrincipal returns the principal of a verified token, unless its login has been withdrawn since.
func (a *Authority) confirmPrincipal(p Principal) (Principal, error) {
	s, err := a.currentSnapshot()
	if err == nil {
		_, err = a.revalidatePrincipal(s, p)
	}
	if err != nil {
		return Principal{}, err
	}
	return p, nil
}

// lookupAccount finds an account in the mesh or in the htpasswd file. The mesh's account takes precedence,
// even if its record is broken. Single sign-on accounts are the exception: a login at a node without the
// htpasswd file must not displace an account in that file.
func (a *Authority) lookupAccount(s *snapshot, name string) (*account, bool) {
	acc, ok := s.accounts[name]
	if a.htpasswd != nil && (!ok || acc.kind == admin.SSOAccount) {
		if fromFile, isInFile := a.htpasswd.accounts(a.now())[name]; isInFile {
			return fromFile, true
		}
	}
	return acc, ok
}

// revalidatePrincipal checks that p's credentials are still valid for the account's current state,
// and reports whether the account is an administrator. It returns ErrUnauthorized if the name is blocked,
// or the account was changed, removed or has expired. Every kind of login passes it on every request.
func (a *Authority) revalidatePrincipal(s *snapshot, p Principal) (isAdmin bool, err error) {
	switch {
	case p.Anonymous():
		return false, nil
	case s.isBlocked(p.name), p.external != nil && s.isBlocked(p.external.content.Subject):
		return false, errBlocked
	case p.external != nil:
		return false, p.external.checkStillTrusted(s)
	}
	if _, isSite := p.SiteName(); isSite {
		_, err := a.revalidateSite(p)
		return false, err
	}
	if p.workload != nil && !s.trust.stillAllows(p.workload) {
		return false, errTrustWithdrawn
	}
	acc, ok := a.lookupAccount(s, p.name)
	switch {
	case (ok || p.byCertificate) && s.isEndedByRemoval(p.name, acc):
		return false, errAccountRemoved
	case !ok && p.byCertificate:
		return false, nil
	case !ok, !p.byCertificate && !a.isValidGeneration(acc, p.generation):
		return false, oci.ErrUnauthorized.Because("the account has changed since the login: log in again")
	}
	now := a.nowForAccountExpiry(acc)
	if err := acc.checkUsable(now); err != nil {
		return false, err
	}
	a.usage.noteUse(p.name, acc, now)
	return acc.isAdmin, nil
}

// checkUsable returns ErrUnauthorized if the account has expired, is unreadable, or is no longer admitted by
// the single sign-on settings.
func (acc *account) checkUsable(now time.Time) error {
	switch {
	case acc.isBroken:
		return oci.ErrUnauthorized.Because("this node cannot read the data of this account")
	case acc.refusal != nil:
		return acc.refusal
	case acc.kind == admin.SSOAccount && !now.Before(acc.expiresAt):
		return errSSOAccountExpired
	case !acc.expiresAt.IsZero() && !now.Before(acc.expiresAt):
		return oci.ErrUnauthorized.Because("the account has expired")
	}
	return nil
}

// Allow returns nil if p may perform act on repo, which must have passed oci.CheckName. It returns
// ErrUnauthorized if other credentials might help: the client is anonymous, has only a certificate,
// or has a token narrower than its account's rights. Otherwise it returns ErrDenied.
//
// Actions allowed to anonymous clients need no token, and a token never restricts them. Admin and
// Audit apply to the mesh, so repo is ignored, and a token never covers them.
func (a *Authority) Allow(p Principal, repo string, act Action) error {
	s, err := a.currentSnapshot()
	if err != nil {
		return err
	}
	if a.isOpenTo(s, p) && repositoryActions.includes(act) {
		return nil
	}
	isAdmin, err := a.revalidatePrincipal(s, p)
	if err != nil {
		return err
	}
	if p.external != nil {
		return p.external.allow(s, repo, act)
	}
	if !a.allowedActionsCached(s, p, isAdmin, repo).includes(act) {
		if p.Anonymous() && a.hasNoAccounts(s) && repositoryActions.includes(act) {
			return ErrNotOpen
		}
		if p.Anonymous() {
			return oci.ErrUnauthorized.Because("%s needs an account", act).Wrap(errInsufficientScope)
		}
		if act == Admin || act == Audit {
			return oci.ErrDenied.Because("%s is not an administrator", p.name)
		}
		if p.byCertificate { // the certificate identifies a machine; its user may have an account, but clients send that password only after a 401
			return oci.ErrUnauthorized.Because("%s, the account of the client certificate, may not %s %s; log in with another account", p.name, act, repo).Wrap(errInsufficientScope)
		}
		return oci.ErrDenied.Because("%s may not %s %s", p.name, act, repo)
	}
	if !repositoryActions.includes(act) && p.isLimitedToRepositories() {
		return errRepositoriesOnly
	}
	if p.token != nil && !p.token.grant.repositories[repo].includes(act) && !s.policy.allowedActions("", false, repo).includes(act) {
		return oci.ErrUnauthorized.Because("the token does not cover this request").Wrap(errInsufficientScope)
	}
	return nil
}

// IsPublic reports whether anonymous clients may pull and list repo. It returns false if the settings cannot be read.
func (a *Authority) IsPublic(repo string) bool {
	s, err := a.currentSnapshot()
	if err != nil {
		return false
	}
	return a.isOpenTo(s, Principal{}) || (len(s.policy.anonymous) > 0 && matchAny(s.policy.anonymous, oci.Components(repo)))
}

// Enter returns nil if p may access /v2/, where clients find out whether they must log in. That
// requires an account or a token, which may be an anonymous one. Without accounts nobody can log in, so
// a client enters if it may do anything at all.
func (a *Authority) Enter(p Principal) error {
	s, err := a.currentSnapshot()
	if err != nil || a.isOpenTo(s, p) {
		return err
	}
	if a.hasNoAccounts(s) && len(s.policy.anonymous) > 0 {
		return nil
	}
	if p.Anonymous() && p.token == nil {
		return a.refuseAnonymous(s, oci.ErrUnauthorized)
	}

	_, err = a.revalidatePrincipal(s, p)
	return err
}

// Catalog returns a filter for the repositories that p may see in the repository list. The filter
// uses one version of the policy throughout. Catalog returns ErrUnauthorized if p needs other
// credentials.
func (a *Authority) Catalog(p Principal) (sees func(repo string) bool, err error) {
	s, err := a.currentSnapshot()
	if err != nil {
		return nil, err
	}
	if a.isOpenTo(s, p) {
		return func(string) bool { return true }, nil
	}
	isAdmin, err := a.revalidatePrincipal(s, p)
	if err != nil {
		return nil, err
	}
	if p.external != nil {
		return p.external.catalogFilter(s)
	}
	if p.token != nil && !p.token.grant.coversCatalog {
		return nil, oci.ErrUnauthorized.Because("the token does not cover the repository list").Wrap(errInsufficientScope)
	}
	if p.Anonymous() && len(s.policy.anonymous) == 0 {
		refusal := oci.ErrUnauthorized.Because("the repository list needs an account").Wrap(errInsufficientScope)
		return nil, a.refuseAnonymous(s, refusal)
	}
	policy := s.policy.filterRulesFor(p.name)
	return func(repo string) bool { return a.allowedActions(policy, p, isAdmin, repo).includes(List) }, nil
}
