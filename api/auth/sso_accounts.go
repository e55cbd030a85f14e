package auth

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"slices"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/idp"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

// The record of an account of the provider expires ssoAccountTTL after its last login, whatever
// login.lifetime says, so that a new lifetime applies to existing accounts at once. An account is kept for
// ssoAccountRetention after its expiry, so that a late login revives its passwords.
const (
	ssoAccountTTL       = 30 * 24 * time.Hour
	ssoAccountRetention = 30 * 24 * time.Hour

	minSSOLifetime = time.Hour
	maxSSOLifetime = 365 * 24 * time.Hour
)

// accountLifetime returns how long an account is valid after a login. l may be nil.
func (l *loginSettings) accountLifetime() time.Duration {
	if l == nil || l.Lifetime == 0 {
		return ssoAccountTTL
	}
	return l.Lifetime
}

// The provider's accounts get half of the settings that a mesh can hold, so that logins never use up
// the room for policies and token keys.
const (
	maxSSOAccounts      = 5000
	maxSSOAccountBytes  = 8 << 20
	maxSSOSubjectLength = 255 // OpenID Connect Core, section 2
)

// ssoIdentity identifies the owner of an account at the provider. Unlike a name, it is never reassigned.
type ssoIdentity struct {
	Issuer  string `json:"issuer"`
	Subject string `json:"subject"`
}

var (
	errSSOAccountExpired = oci.ErrUnauthorized.Because("the account has expired: log in on the registry's web pages, which renews it and its passwords")
	errOtherIssuer       = oci.ErrUnauthorized.Because("the account belongs to an identity provider that this registry does not use any more")
	errNotAdmitted       = oci.ErrUnauthorized.Because("the account may not use this registry any more")
)

// applyLoginRulesToSSOAccounts marks each single sign-on account as refused or as an administrator, and sets
// its expiry, according to the section "login". It runs whenever a snapshot is built, so a change of the
// section takes effect without new logins.
func (s *snapshot) applyLoginRulesToSSOAccounts() {
	for name, acc := range s.accounts {
		if acc.kind != admin.SSOAccount {
			continue
		}
		acc.expiresAt = acc.record.Expires.Add(s.login.accountLifetime() - ssoAccountTTL)
		switch {
		case s.login == nil || s.login.Issuer != acc.record.SSO.Issuer:
			acc.refusal = errOtherIssuer
		case !s.login.allowsLogin(name, acc.groups):
			acc.refusal = errNotAdmitted
		default:
			acc.isAdmin = slices.ContainsFunc(acc.groups, func(group string) bool { return slices.Contains(s.login.Admins, group) })
		}
	}
}

// ssoUsage is the number and the stored size of the single sign-on accounts.
type ssoUsage struct{ count, bytes int }

func (u ssoUsage) isOverLimit() bool { return u.count > maxSSOAccounts || u.bytes > maxSSOAccountBytes }

func (s *snapshot) measureSSOAccounts() (used ssoUsage) {
	for _, acc := range s.accounts {
		if acc.kind == admin.SSOAccount {
			used.count, used.bytes = used.count+1, used.bytes+acc.size
		}
	}
	return used
}

func (a *Authority) toAccountName(claim string) (string, error) {
	name := toLowerASCII(claim)
	if err := cmp.Or(CheckAccountName(name), checkNotReserved(name)); err != nil {
		return "", oci.ErrDenied.Because("your name at the identity provider cannot be used here: %v", err)
	}
	return name, nil
}

// storeSSOAccount creates or renews a person's single sign-on account. If it refuses the login, an existing
// account keeps its passwords, but no right that the provider has stopped vouching for.
func (a *Authority) storeSSOAccount(ctx context.Context, issuer string, person idp.Person, attempt loginAttempt) (Principal, error) {
	p, refusal := a.admitPerson(ctx, issuer, person, attempt)
	if errors.Is(refusal, oci.ErrDenied) || errors.Is(refusal, oci.ErrTooManyRequests) {
		// The person must not keep old rights by closing the browser.
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), refusalStoreTimeout)
		defer cancel()
		if err := a.storeRefusedPerson(ctx, issuer, person); err != nil {
			a.log.Warn("cannot store the groups of a refused login, so its account keeps the earlier ones", "subject", person.Subject, "error", err)
		}
	}
	return p, refusal
}

const refusalStoreTimeout = 10 * time.Second

// admitPerson stores the account of a login. The same commit marks the login attempt as used, so that it
// cannot be replayed.
func (a *Authority) admitPerson(ctx context.Context, issuer string, person idp.Person, attempt loginAttempt) (Principal, error) {
	name, err := a.toAccountName(person.Name)
	if err != nil {
		return Principal{}, err
	}
	if len(person.Subject) > maxSSOSubjectLength {
		return Principal{}, oci.ErrDenied.Because("the token's subject is longer than %d bytes", maxSSOSubjectLength)
	}
	groups, omitted, err := a.selectGroups(person.Groups)
	if err != nil {
		return Principal{}, err
	}
	rec := accountRecord{Kind: admin.SSOAccount, Groups: groups, OmittedGroups: omitted, SSO: ssoIdentity{issuer, person.Subject}}
	var generation string
	_, err = a.updatePlan(ctx, name, func(p *settings.Plan, s *snapshot) (err error) {
		switch {
		case s.login == nil || s.login.Issuer != issuer:
			return oci.ErrDenied.Because("the identity provider has changed meanwhile: log in again")
		case s.isBlocked(name), s.isOwnerBlocked(rec.SSO):
			return oci.ErrDenied.Because("%s is blocked; ask an administrator of the registry", name)
		case !s.login.allowsLogin(name, rec.Groups):
			return oci.ErrDenied.Because("%s may not use this registry; ask its administrators", name)
		}
		if err := a.stageUsedState(p, name, attempt); err != nil {
			return err
		}
		if err := a.claimName(p, s, name, rec.SSO); err != nil {
			return err
		}
		generation, err = a.stageSSOAccount(p, s, name, rec)
		return err
	})
	if err != nil {
		return Principal{}, err
	}
	return Principal{name: name, generation: generation}, nil
}

// storeRefusedPerson gives the person's account, if there is one, the groups that the provider has just
// verified. It does not renew the account, and lets it expire if the person no longer has its name.
func (a *Authority) storeRefusedPerson(ctx context.Context, issuer string, person idp.Person) error {
	_, err := a.updatePlan(ctx, "", func(p *settings.Plan, s *snapshot) error {
		for name, acc := range s.accounts {
			if acc.kind != admin.SSOAccount || acc.record.SSO != (ssoIdentity{issuer, person.Subject}) {
				continue
			}
			rec := acc.recordKeepingTokens()
			now := a.now().UTC().Truncate(time.Second)
			var err error
			if rec.Groups, rec.OmittedGroups, err = a.selectGroups(person.Groups); err != nil || s.measureSSOAccounts().isOverLimit() {
				rec.OmittedGroups = acc.record.OmittedGroups // they grant nothing
				rec.Groups = slices.DeleteFunc(slices.Clone(acc.groups), func(group string) bool { return !slices.Contains(person.Groups, group) })
			}
			if name != toLowerASCII(person.Name) && now.Before(acc.expiresAt) {
				rec.Expires = rec.Expires.Add(now.Sub(acc.expiresAt))
			} else if slices.Equal(rec.Groups, acc.groups) && slices.Equal(rec.OmittedGroups, acc.record.OmittedGroups) {
				continue
			}
			changes, err := replaceRecord(name, acc, rec)
			if err != nil {
				return err
			}
			p.Stage(changes...)
		}
		return nil
	})
	return err
}

// claimName returns ErrDenied unless the subject owner may have an account of this name. It uses up a release.
func (a *Authority) claimName(p *settings.Plan, s *snapshot, name string, owner ssoIdentity) error {
	if old, exists := a.lookupAccount(s, name); exists && old.kind != admin.SSOAccount {
		return oci.ErrDenied.Because("the name %s belongs to another account of this registry; an administrator can remove that account", name)
	}
	releases, err := releasesTable().load(p)
	if err != nil {
		return err
	}
	if s.isHeldForAnother(name, owner, releases, a.now()) {
		a.refusedSubjects.note(name, owner, a.now())
		a.log.Warn("a login is refused, because another subject of the identity provider holds its name", "name", name, "subject", owner.Subject)
		return oci.ErrDenied.Because("the name %s belongs to another account of the identity provider; an administrator can release the name", name)
	}
	return releasesTable().remove(p, name)
}

// stageSSOAccount stages rec, keeping the passwords of an account that claimName has granted. It also removes
// the person's account under a former name, and accounts that expired long ago. This cleanup runs at login,
// because the provider's token has just confirmed this node's clock.
func (a *Authority) stageSSOAccount(p *settings.Plan, s *snapshot, name string, rec accountRecord) (generation string, err error) {
	now := a.now().UTC().Truncate(time.Second)
	rec.Made, rec.Expires, rec.Generation = now, now.Add(ssoAccountTTL), rand.Text()
	change := settings.Change{Key: accountPrefix + name, If: new(uint64)}
	used := s.measureSSOAccounts()
	old := s.accounts[name]
	if old != nil {
		if !old.isAbandoned(now) {
			rec.Made = old.createdAt
			rec.Secrets = old.record.Secrets
			if old.record.SSO == rec.SSO { // the sessions of a former subject could create passwords
				rec.Generation = old.generation
			}
		}
		change.If = &old.revision
		used = ssoUsage{used.count - 1, used.bytes - old.size}
	}
	if change.Value, err = json.Marshal(rec); err != nil {
		return "", err
	}
	used = ssoUsage{used.count + 1, used.bytes + len(change.Value)}
	for other, acc := range s.accounts {
		if acc.kind == admin.SSOAccount && other != name && (acc.record.SSO == rec.SSO || acc.isAbandoned(now) || (used.isOverLimit() && !now.Before(acc.expiresAt))) {
			used = ssoUsage{used.count - 1, used.bytes - acc.size}
			if err := a.stageAccountRemoval(p, other, acc, s.findOwnerToRemember(other)); err != nil {
				return "", err
			}
		}
	}
	// A renewal that needs no more room always succeeds.
	if used.isOverLimit() && (old == nil || len(change.Value) > old.size) {
		return "", errSSOAccountsFull
	}
	p.Stage(change)
	return rec.Generation, nil
}

var errSSOAccountsFull = oci.ErrDenied.Because("this registry has reached its limit of single sign-on accounts; an administrator can remove some")
