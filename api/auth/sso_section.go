package auth

import (
	"cmp"
	"context"
	"crypto/sha256"
	"crypto/subtle"
	"encoding/json"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"strings"
	"time"
	"unicode"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/idp"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

// loginKey is the setting that holds a loginRecord.
const loginKey = settingsPrefix + "login"

// These constants limit the fields of the section "login".
const (
	maxLoginFieldLength = 512
	maxLoginScopes      = 32
)

// providerCheckTimeout limits how long applying a document waits for the provider.
const providerCheckTimeout = 3 * time.Second

var errUnreadableClientSecret = oci.ErrUnavailable.Because("the client secret for the identity provider was encrypted with another secret of the mesh: apply the section login again with its secret")

// loginRecord is the stored form of the section "login". Its Secret is empty.
type loginRecord struct {
	admin.Login
	SealedSecret []byte `json:"sealedSecret,omitempty"`
}

// secretPurpose binds the encrypted secret to its client, so that it never reaches another provider.
func (rec loginRecord) secretPurpose() string {
	return fmt.Sprintf("login secret %q %q", rec.Issuer, rec.Client)
}

// loginSettings is the parsed setting loginKey. It is immutable.
type loginSettings struct {
	loginRecord
	who      whoMatcher
	revision uint64
	isBroken bool // the record cannot be parsed; the mesh stays closed, and the provider's accounts are refused
}

func parseLoginSettings(record settings.Record) (*loginSettings, error) {
	l := &loginSettings{revision: record.Revision}
	if err := decodeStrictJSON(record.Value, &l.loginRecord); err != nil {
		return &loginSettings{revision: record.Revision, isBroken: true}, err
	}
	l.who = compileWho(l.Who)
	return l, nil
}

// allowsLogin reports whether the field "who" lets a person use the mesh.
func (l *loginSettings) allowsLogin(name string, groups []string) bool {
	return len(l.Who) == 0 || l.who.matches(ruleSubject{name: name, groups: groups})
}

// findUnrestrictedLogin returns the section "login" if it has no field "who". Each rule that grants something to
// every account is an entry too, because a new one gives more to the strangers whom such a section admits.
func (s *snapshot) findUnrestrictedLogin() []settings.UnsafeEntry {
	if s.login == nil || s.login.isBroken || len(s.login.Who) > 0 {
		return nil
	}

	entry := settings.UnsafeEntry{
		Identity: strings.Join(describeLogin(s.login.Login), "\n"),
		Path:     "login",
		Message: `login.who is missing, so everyone whom the identity provider accepts gets an account: ` +
			`list who may log in, such as ["group:staff"] or ["*@example.com"], or write ["*"] for everyone`,
	}
	entries := []settings.UnsafeEntry{entry}

	for _, r := range s.document.Rules {
		if len(r.Allow) > 0 && slices.Contains(r.Who, anyAccount) {
			entry.Identity = "login: " + r.String()
			entries = append(entries, entry)
		}
	}
	return entries
}

const privateGoogleAccountsWarning = `login.who admits by the pattern of an address, but a private Google account can have an address of your domain, ` +
	`and keep it after its owner has left; set groups: hd, and write who: ["group:DOMAIN"] instead`

// admitsPrivateGoogleAccounts reports whether the field "who" takes an address at a domain for proof that the
// domain's owner manages a Google account. Only the claim hd proves that. l may be nil.
func (l *loginSettings) admitsPrivateGoogleAccounts() bool {
	return l != nil && l.Issuer == "https://accounts.google.com" && len(l.who.namePatterns) > 0
}

// CheckLogin returns the mistakes in the section "login" that show without a mesh.
func CheckLogin(src *settings.Source, l admin.Login) error {
	if reflect.ValueOf(l).IsZero() {
		return nil
	}
	var c policyValidator
	if err := idp.CheckURL(l.Issuer); err != nil {
		c.addProblem("login.issuer", "%v", err)
	} else if strings.Contains(l.Issuer, "?") || strings.Contains(l.Issuer, "/.well-known/") {
		c.addProblem("login.issuer", "must be the issuer itself, without a query or /.well-known/openid-configuration")
	}
	if l.Client == "" {
		c.addProblem("login.client", "is missing; it is the client ID that the provider has for this registry")
	}
	for _, field := range [][2]string{{"client", l.Client}, {"secret", l.Secret}, {"name", l.Name}, {"groups", l.Groups}} {
		if len(field[1]) > maxLoginFieldLength || strings.ContainsFunc(field[1], unicode.IsControl) {
			c.addProblem("login."+field[0], "must be one line of at most %d bytes", maxLoginFieldLength)
		}
	}
	if l.CA != "" {
		if _, err := idp.NewClient(idp.ClientOptions{CA: l.CA}); err != nil {
			c.addProblem("login.ca", "%v", err)
		}
	}
	if len(l.Scopes) > maxLoginScopes {
		c.addProblem("login.scopes", "%d entries, but at most %d are allowed", len(l.Scopes), maxLoginScopes)
	}
	c.checkEach("login.scopes", l.Scopes, checkOAuthScope)
	c.checkEach("login.who", l.Who, func(entry string) error { return checkAdmissionEntry(entry, l.Name) })
	if l.Who != nil && len(l.Who) == 0 {
		c.addProblem("login.who", `is empty; write ["*"] to admit everyone whom the provider accepts`)
	}
	c.checkEach("login.admins", l.Admins, func(group string) error {
		if strings.HasPrefix(group, groupPrefix) {
			return fmt.Errorf("omit %q before the name of the group", groupPrefix)
		}
		return checkGroupName(group)
	})
	if l.Lifetime != 0 && (l.Lifetime < minSSOLifetime || l.Lifetime > maxSSOLifetime) {
		c.addProblem("login.lifetime", "must be from 1h to %s", settings.FormatDuration(maxSSOLifetime))
	}
	namesGroup := func(entry string) bool { return strings.HasPrefix(entry, groupPrefix) }
	if l.Groups == "" && (len(l.Admins) > 0 || slices.ContainsFunc(l.Who, namesGroup)) {
		c.addProblem("login.groups", "is missing, but admins or who names a group; it is the claim that lists groups, usually groups")
	}
	return src.Reject(c.problems...)
}

// checkAdmissionEntry validates an entry of login.who, where nameClaim is login.name. It refuses entries
// that no person can match, because they would lock out the people whom they are meant to admit.
func checkAdmissionEntry(entry, nameClaim string) error {
	if err := checkWhoEntry(entry); err != nil || strings.HasPrefix(entry, groupPrefix) {
		return err
	}
	switch {
	case strings.HasPrefix(entry, teamPrefix):
		return errors.New("the robots of teams do not log in through the provider")
	case cmp.Or(nameClaim, "email") == "email" && !strings.ContainsAny(entry, "@*"):
		return fmt.Errorf("names are e-mail addresses; write %s%s for a group, or %q for a domain", groupPrefix, entry, "*@"+toLowerASCII(entry))
	case entry != toLowerASCII(entry):
		return fmt.Errorf("names are in lower case; write %s", toLowerASCII(entry))
	}
	return nil
}

func checkOAuthScope(scope string) error {
	if scope == "" || len(scope) > maxLoginFieldLength || strings.ContainsFunc(scope, func(r rune) bool { return r <= ' ' || r > '~' }) {
		return errors.New("a scope is one word in ASCII")
	}
	return nil
}

// LoginSection returns the section "login" of the configuration document.
func (a *Authority) LoginSection() settings.Section { return loginSection{a} }

type loginSection struct{ authority *Authority }

// loadLoginSettings returns nil if the plan has no section "login".
func loadLoginSettings(p *settings.Plan) (*loginSettings, error) {
	records, err := p.List(settingsPrefix)
	i := slices.IndexFunc(records, func(r settings.Record) bool { return r.Key == loginKey })
	if i < 0 {
		return nil, err
	}
	l, _ := parseLoginSettings(records[i]) // an error shows as isBroken
	return l, nil
}

// Export implements settings.Section.
func (loginSection) Export(p *settings.Plan) (settings.Content, error) {
	l, err := loadLoginSettings(p)
	if l == nil || l.isBroken {
		return settings.Content{}, err
	}
	lines := describeLogin(l.Login)
	return settings.Content{Value: map[string]admin.Login{"login": l.Login}, Lines: lines, Revision: settings.RevisionOf(lines)}, nil
}

// describeLogin formats the single sign-on settings as lines for a diff. The lines cover every field, but
// never show the client secret.
func describeLogin(l admin.Login) []string {
	lines := []string{fmt.Sprintf("login: issuer %s, client %q", l.Issuer, l.Client)}
	add := func(isSet bool, format string, value any) {
		if isSet {
			lines = append(lines, "login: "+fmt.Sprintf(format, value))
		}
	}
	add(l.Secret != "", "%s", "new secret")
	add(l.CA != "", "ca %.6x", sha256.Sum256([]byte(l.CA)))
	add(l.Name != "", "name from the claim %q", l.Name)
	add(l.TrustNames, "%s", "names are trusted without email_verified")
	add(l.Groups != "", "groups from the claim %q", l.Groups)
	add(len(l.Scopes) > 0, "scopes %s", formatList(l.Scopes))
	add(len(l.Who) > 0, "who %s", formatList(l.Who))
	add(len(l.Admins) > 0, "admins %s", formatList(l.Admins))
	add(l.Lifetime != 0, "lifetime %s", settings.FormatDuration(l.Lifetime))
	return lines
}

// NewDraft implements settings.Section.
func (s loginSection) NewDraft() settings.Draft {
	var wanted admin.Login
	return settings.Draft{
		Fields: map[string]any{"login": &wanted},
		Stage: func(_ context.Context, p *settings.Plan, src *settings.Source) ([]string, error) {
			if err := CheckLogin(src, wanted); err != nil {
				return nil, err
			}
			lines, err := s.authority.stageLogin(p, wanted)
			return lines, src.Locate("login", err)
		},
		Verify: func(p *settings.Plan, src *settings.Source) error {
			return src.Locate("login", s.authority.verifyLoginChanges(p))
		},
	}
}

func (a *Authority) stageLogin(p *settings.Plan, wanted admin.Login) (lines []string, err error) {
	old, err := loadLoginSettings(p)
	if err != nil || (old == nil && wanted.Issuer == "") {
		return nil, err
	}
	old = cmp.Or(old, &loginSettings{})
	if wanted.Issuer == "" {
		p.Stage(settings.Change{Key: loginKey, If: &old.revision})
		return nil, nil
	}
	rec := loginRecord{Login: wanted}
	if old.secretPurpose() == rec.secretPurpose() {
		rec.SealedSecret = old.SealedSecret
		if stored, err := a.unsealClientSecret(old.loginRecord); err == nil && subtle.ConstantTimeCompare([]byte(stored), []byte(rec.Secret)) == 1 {
			rec.Secret = ""
		}
	} else if old.SealedSecret != nil && rec.Secret == "" {
		p.Warnf("the stored client secret is dropped, because the issuer or the client changes: give the secret again")
	}
	lines = describeLogin(rec.Login)
	if slices.Equal(lines, describeLogin(old.Login)) {
		return lines, nil
	}
	if rec.TrustNames && !old.TrustNames {
		p.Warnf("with trustNames, users who can change their claim %s at the provider can take any unused name, and its rules", cmp.Or(rec.Name, "email"))
	}
	if rec.Secret != "" && a.sso.sealer != nil { // a dry run without a mesh has no sealer
		if rec.SealedSecret, err = a.sso.sealer.Seal(rec.secretPurpose(), rec.Secret); err != nil {
			return nil, err
		}
	}
	rec.Secret = ""
	if rec.Issuer != old.Issuer || rec.CA != old.CA {
		p.AfterCommit(a.warnIfProviderFails)
	}
	return lines, stageLoginRecord(p, rec, old.revision)
}

func stageLoginRecord(p *settings.Plan, rec loginRecord, revision uint64) error {
	value, err := json.Marshal(rec)
	p.Stage(settings.Change{Key: loginKey, Value: value, If: &revision})
	return err
}

func (a *Authority) unsealClientSecret(rec loginRecord) (string, error) {
	if rec.SealedSecret == nil {
		return "", nil
	}
	if a.sso.sealer != nil {
		if secret, _, err := a.sso.sealer.Unseal(rec.secretPurpose(), rec.SealedSecret); err == nil {
			return secret, nil
		}
	}
	return "", errUnreadableClientSecret
}

// warnIfProviderFails contacts the identity provider and adds a warning to result if that fails, so that the
// operator sees a wrong issuer before the first user does. It never returns an error, because a document must
// apply even while the provider is down.
func (a *Authority) warnIfProviderFails(ctx context.Context, result *settings.Result) error {
	ctx, cancel := context.WithTimeout(ctx, providerCheckTimeout)
	defer cancel()
	flow, _, err := a.currentCodeFlow()
	if err == nil {
		_, _, err = flow.Begin(ctx, "")
	}
	if err != nil {
		result.Warnings = append(result.Warnings, fmt.Sprintf("nobody can log in with single sign-on yet: %v", err))
	}
	return nil
}

// verifyLoginChanges refuses a plan that would open the mesh, and warns if it locks accounts out.
func (a *Authority) verifyLoginChanges(p *settings.Plan) error {
	before, after, err := a.snapshotsBeforeAndAfter(p)
	if err != nil {
		return err
	}
	if before.login != nil && a.hasNoAccounts(after) {
		return oci.ErrConflict.Because("the mesh has no account, so without this section anyone could do everything; add an account first")
	}
	if a.hasNoAccounts(before) && after.login != nil {
		p.Warnf("from now on clients must log in, and may do only what the access policy allows")
	}
	shutOut := 0
	for name, acc := range after.accounts {
		if old := before.accounts[name]; acc.refusal != nil && old != nil && old.refusal == nil {
			shutOut++
		}
	}
	if shutOut > 0 {
		p.Warnf("accounts of the identity provider whose passwords and sessions stop working: %d; they stay stored, and work again if you undo this", shutOut)
	}
	if after.login.admitsPrivateGoogleAccounts() {
		p.Warnf(privateGoogleAccountsWarning)
	}
	if (before.login != nil || after.login != nil) && !a.hasAdministrator(after) {
		p.Warnf(noAdministratorWarning)
	}
	return nil
}
