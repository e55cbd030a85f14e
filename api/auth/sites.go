package auth

import (
	"crypto/subtle"
	"net/http"
	"strings"

	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

// sitePrefix starts the name of a site's principal. No account's name has a colon.
const sitePrefix = "site:"

// Site is the credential and the rights of an enrolled site. A site is not an account: no rule of the
// access policy applies to it, not even those for every account or for anonymous clients.
type Site struct {
	SecretHash string        // see sitelist.HashSecret
	Allow      []oci.Pattern // repositories that the site may pull and list
}

// generation changes with the site's secret, which ends the tokens made from the old one.
func (s Site) generation() string { return s.SecretHash[:min(len(s.SecretHash), 16)] }

var errUnknownSite = oci.ErrUnauthorized.Because("the centre does not know this site, or its credential was revoked")

// SiteName returns the name of the site that p is. ok is false for everyone else.
func (p Principal) SiteName() (name string, ok bool) {
	if name, ok = strings.CutPrefix(p.name, sitePrefix); !ok || p.byCertificate {
		return "", false
	}
	return name, true
}

// loginSiteOrAccount authenticates a site or an account by name and password. The web login does not call it,
// so a site cannot get a web session.
func (a *Authority) loginSiteOrAccount(r *http.Request, username, password string) (Principal, error) {
	name, secret, isSite := sitelist.ParseCredentials(username, password)
	if !isSite {
		return a.loginAndCountRefusal(r, username, password)
	}
	// A secret has 256 random bits, so failures need no limit for guessing. They do not count as wrong
	// passwords, or revoked sites behind a proxy would lock out its other clients.
	p, err := a.identifySite(name, secret)
	if err != errUnknownSite {
		return p, err
	}
	// A site takes a refusal for its revocation, so this node must not refuse from a stale replica.
	if !a.unknownSiteSyncs.AllowN(a.now(), 1) {
		return Principal{}, oci.ErrTooManyRequests.Because("too many requests of unknown sites")
	}
	if err := a.settings.Sync(r.Context()); err != nil {
		return Principal{}, err
	}
	return a.identifySite(name, secret)
}

func (a *Authority) identifySite(name, secret string) (Principal, error) {
	site, err := a.findSite(name)
	if err != nil {
		return Principal{}, err
	}
	if subtle.ConstantTimeCompare([]byte(site.SecretHash), []byte(sitelist.HashSecret(secret))) != 1 {
		return Principal{}, errUnknownSite
	}
	return Principal{name: sitePrefix + name, generation: site.generation()}, nil
}

func (a *Authority) findSite(name string) (Site, error) {
	if a.lookupSite == nil {
		return Site{}, errUnknownSite
	}
	site, ok, err := a.lookupSite(name)
	if err == nil && !ok {
		err = errUnknownSite
	}
	return site, err
}

// revalidateSite returns the current rights of the site p, unless its credential was revoked.
func (a *Authority) revalidateSite(p Principal) (Site, error) {
	name, _ := p.SiteName()
	site, err := a.findSite(name)
	if err == nil && site.generation() != p.generation {
		return Site{}, errUnknownSite
	}
	return site, err
}

// allowedActions returns what p may do in repo: by its own rights if it is a site, and otherwise by
// the policy.
func (a *Authority) allowedActions(policy *compiledPolicy, p Principal, isAdmin bool, repo string) Action {
	if _, isSite := p.SiteName(); !isSite {
		return policy.allowedActions(p.name, isAdmin, repo)
	}
	if site, err := a.revalidateSite(p); err == nil && matchAny(site.Allow, oci.Components(repo)) {
		return Pull | List
	}
	return 0
}
