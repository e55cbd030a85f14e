package auth

import (
	"cmp"
	"context"
	"net/http"
	"strings"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

// Upstream is an entry of Document.Upstreams. It converts to and from admin.Upstream.
type Upstream admin.Upstream

// String returns the upstream's line in a Diff.
func (u Upstream) String() string { return admin.Upstream(u).Describe() }

// YAML encodes the document in the format that ParseDocument reads.
//
// Deprecated: use settings.EncodeYAML.
func (d Document) YAML() ([]byte, error) { return settings.EncodeYAML(d) }

// Apply replaces the access policy with d, provided that the stored policy still has the given
// revision. It returns ErrUnsupported for an invalid document, and ErrConflict for another revision.
// everywhere reports whether every live node has applied d.
//
// Deprecated: apply the document that api.Document returns, which has all sections.
func (a *Authority) Apply(ctx context.Context, actor string, d Document, revision uint64) (everywhere bool, err error) {
	if err := cmp.Or(d.Check(), a.checkPolicyLevel(d)); err != nil {
		return false, err
	}
	change, err := d.toSettingsChange(revision)
	if err != nil {
		return false, err
	}
	return a.settings.Change(ctx, actor, change)
}

// Advise returns warnings about likely mistakes in a valid document: unknown accounts, and rules
// that have no effect or an unexpected one.
//
// Deprecated: a dry run of settings.Document.Apply returns these warnings.
func (a *Authority) Advise(d Document) (warnings []string) {
	s, err := a.currentSnapshot()
	if err != nil {
		return nil
	}
	return a.adviseOnRules(s, d)
}

// Decision explains what an account may do to a repository.
//
// Deprecated: use admin.AccessCheck.
type Decision struct {
	Allow []string // names of the allowed actions
	Admin bool     // the account is an administrator, so it may do everything
	Rule  int      // index of the first matching rule of the access policy, or -1; a team may allow more
}

// Decide evaluates the access policy for an account and a repository. An empty name means an
// anonymous client. An unknown name is not an error, because it may belong to a client certificate.
//
// Deprecated: use Manager.CheckAccess, which also explains the rules of teams.
func (a *Authority) Decide(name, repo string) (d Decision, err error) {
	if err := oci.CheckName(repo); err != nil {
		return d, err
	}
	s, err := a.currentSnapshot()
	if err != nil {
		return d, err
	}
	if acc, ok := a.lookupAccount(s, name); ok {
		d.Admin = acc.isAdmin
		if err := acc.checkUsable(a.nowForAccountExpiry(acc)); err != nil {
			return Decision{Rule: -1}, err
		}
	}
	if allow := s.policy.allowedActions(name, d.Admin, repo) & repositoryActions; allow != 0 {
		d.Allow = strings.Split(allow.String(), ",")
	}
	d.Rule = s.policy.evaluate(name, repo).meshRule
	return d, nil
}

// ResealClientSecret encrypts the client secret with this node's first secret if it depends on the second.
//
// Deprecated: use settings.Reseal with ListClientSecret.
func (a *Authority) ResealClientSecret(ctx context.Context) error {
	if a.sso.sealer == nil {
		return nil
	}
	return settings.Reseal(ctx, a.settings, ListClientSecret, a.sso.sealer.Seal, a.sso.sealer.Unseal)
}

// TokenIf is ServeToken with a resolver that knows only the registries that were taken over.
//
// Deprecated: use ServeToken.
func (a *Authority) TokenIf(w http.ResponseWriter, r *http.Request, admit func(Principal) error) (Principal, error) {
	resolve := func(service, name string) string {
		for _, host := range []string{service, r.Host} {
			if a.isTakenOver(host) {
				repo, _ := a.takenOverName(host, name)
				return repo
			}
		}
		return name
	}
	return a.ServeToken(w, r, resolve, admit)
}

// Token serves the token endpoint for every sender.
//
// Deprecated: use ServeToken.
func (a *Authority) Token(w http.ResponseWriter, r *http.Request) (Principal, error) {
	return a.TokenIf(w, r, func(Principal) error { return nil })
}

// RotateRobot replaces a robot's secret and returns the new one, which has the same lifetime as the
// old one. The old secret and all tokens become invalid. It returns ErrNotFound if there is no such
// robot.
//
// Deprecated: use Rotate.
func (a *Authority) RotateRobot(ctx context.Context, actor, name string) (secret string, everywhere bool, err error) {
	made, err := a.rotateRobot(ctx, actor, name, admin.NewSecret{})
	return made.Secret, made.Everywhere, err
}
