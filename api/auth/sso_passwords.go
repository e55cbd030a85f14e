package auth

import (
	"context"
	"crypto/rand"
	"slices"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

// issuedPasswordPrefix lets people and secret scanners recognise a password from IssuePassword.
const issuedPasswordPrefix = "flp_"

// limitedGenerationPrefix starts the generation of a password that is for repositories only. Tokens and
// sessions carry the generation, so they have the same limit. No other generation has a dot.
const limitedGenerationPrefix = "r."

var errRepositoriesOnly = oci.ErrDenied.Because("this password is for repositories only; to manage the registry, log in through the identity provider, or create a password with all rights")

func (p Principal) isLimitedToRepositories() bool {
	return strings.HasPrefix(p.generation, limitedGenerationPrefix)
}

// These constants limit the passwords of one account of the provider.
const (
	maxIssuedPasswords     = 10
	maxPasswordLabelLength = 40 // in characters
)

// Each new password and each revocation makes every node parse the settings again. Only new passwords are
// rate-limited, which bounds revocations too.
const (
	issuedPasswordsPerSecond = 0.1
	issuedPasswordBurst      = 2 * maxIssuedPasswords
)

// IssuedPassword describes a password from IssuePassword.
type IssuedPassword struct {
	Label        string
	Made         time.Time
	HasAllRights bool // it is not for repositories only
}

// SSOAccountDetails holds the groups and issued passwords of a single sign-on account, for its account page.
type SSOAccountDetails struct {
	Groups    []string
	Passwords []IssuedPassword
	CanIssue  bool          // the session began at the provider
	Lifetime  time.Duration // of the account, after each login
}

// DescribeSSOAccount returns the details of p's account, or nil if that is not a single sign-on account.
func (a *Authority) DescribeSSOAccount(p Principal) *SSOAccountDetails {
	s, err := a.currentSnapshot()
	if err != nil {
		return nil
	}
	acc, err := a.findOwnSSOAccount(s, p)
	if err != nil {
		return nil
	}
	details := &SSOAccountDetails{Groups: acc.groups, CanIssue: p.generation == acc.generation, Lifetime: s.login.accountLifetime()}
	for _, secret := range acc.record.Secrets {
		details.Passwords = append(details.Passwords, IssuedPassword{secret.Label, secret.Made, !strings.HasPrefix(secret.Generation, limitedGenerationPrefix)})
	}
	return details
}

// findOwnSSOAccount returns the single sign-on account of p. p must have logged in through the provider or
// with a password, not with a client certificate or an access token.
func (a *Authority) findOwnSSOAccount(s *snapshot, p Principal) (*account, error) {
	if _, err := a.revalidatePrincipal(s, p); err != nil {
		return nil, err
	}
	acc, exists := a.lookupAccount(s, p.name)
	if !exists || acc.kind != admin.SSOAccount || p.byCertificate || p.token != nil {
		return nil, oci.ErrDenied.Because("only single sign-on users can have these passwords")
	}
	return acc, nil
}

// IssuePassword adds a password to p's account, which is valid as long as the account. Only its hash is
// stored. p must have logged in at the provider, or a stolen password could outlive its revocation.
// The password has the account's rights in repositories, and manages neither the mesh nor a team.
func (a *Authority) IssuePassword(ctx context.Context, p Principal, label string) (password string, everywhere bool, err error) {
	return a.issuePassword(ctx, p, label, limitedGenerationPrefix+rand.Text())
}

// IssuePasswordWithAllRights is like IssuePassword, but the password may do all that the account may.
func (a *Authority) IssuePasswordWithAllRights(ctx context.Context, p Principal, label string) (password string, everywhere bool, err error) {
	return a.issuePassword(ctx, p, label, rand.Text())
}

func (a *Authority) issuePassword(ctx context.Context, p Principal, label, generation string) (password string, everywhere bool, err error) {
	label = strings.TrimSpace(label)
	if label == "" || !isPrintable(label) || utf8.RuneCountInString(label) > maxPasswordLabelLength {
		return "", false, oci.ErrUnsupported.Because("the name of a password has 1 to %d printable characters", maxPasswordLabelLength)
	}
	if _, err := a.sso.issueRates.takeToken(p.name, issuedPasswordsPerSecond, issuedPasswordBurst, a.now()); err != nil {
		return "", false, err
	}
	password = issuedPasswordPrefix + rand.Text()
	everywhere, err = a.updateSettings(ctx, ActorName(p.name), func(s *snapshot) ([]settings.Change, error) {
		acc, err := a.findOwnSSOAccount(s, p)
		switch {
		case err != nil:
			return nil, err
		case p.generation != acc.generation:
			return nil, oci.ErrDenied.Because("a password cannot create another one: log in through the identity provider")
		case len(acc.record.Secrets) >= maxIssuedPasswords:
			return nil, oci.ErrConflict.Because("an account can have %d passwords; revoke one first", maxIssuedPasswords)
		case slices.ContainsFunc(acc.record.Secrets, func(s secretRecord) bool { return s.Label == label }):
			return nil, oci.ErrConflict.Because("you already have a password named %q; revoke it, or choose another name", label)
		case s.measureSSOAccounts().bytes > maxSSOAccountBytes:
			return nil, errSSOAccountsFull
		}
		rec := acc.recordKeepingTokens()
		rec.Secrets = append(rec.Secrets, secretRecord{Label: label, Hash: hashRandomSecret(password), Generation: generation, Made: a.now().UTC().Truncate(time.Second)})
		return replaceRecord(p.name, acc, rec)
	})
	if err != nil {
		return "", false, err
	}
	return password, everywhere, nil
}

// RevokePassword ends one password of p's account, with the tokens and sessions that were made from it.
func (a *Authority) RevokePassword(ctx context.Context, p Principal, label string) (everywhere bool, err error) {
	return a.updateSettings(ctx, ActorName(p.name), func(s *snapshot) ([]settings.Change, error) {
		acc, err := a.findOwnSSOAccount(s, p)
		if err != nil {
			return nil, err
		}
		rec := acc.recordKeepingTokens()
		rec.Secrets = slices.DeleteFunc(rec.Secrets, func(s secretRecord) bool { return s.Label == label })
		if len(rec.Secrets) == len(acc.record.Secrets) {
			return nil, oci.ErrNotFound.Because("you have no password named %.80q", label)
		}
		return replaceRecord(p.name, acc, rec)
	})
}

// RevokeAllPasswords ends all passwords, tokens and sessions of an account of the provider. Its user can
// log in again there.
func (a *Authority) RevokeAllPasswords(ctx context.Context, actor, name string) (everywhere bool, err error) {
	return a.updateSettings(ctx, actor, func(s *snapshot) ([]settings.Change, error) {
		acc := s.accounts[name]
		if acc == nil {
			return nil, oci.ErrNotFound.Because("there is no account %.80q", name)
		}
		if acc.kind != admin.SSOAccount {
			return nil, oci.ErrUnsupported.Because("%s is not an account of the identity provider; rotate replaces its password or secret", name)
		}
		rec := acc.record
		rec.Secrets = nil
		rec.Generation = rand.Text()
		return replaceRecord(name, acc, rec)
	})
}
