package auth

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

// AccountSections returns the sections "accounts" and "robots" of the configuration document. They
// store the same records as AddUser and AddRobot. They neither list nor remove the robots of teams.
func (a *Authority) AccountSections() []settings.Section {
	users := accountList[admin.UserEntry]{a, admin.UserAccount, specOfUser, accountSpec.toUserEntry}
	robots := accountList[admin.RobotEntry]{a, admin.RobotAccount, specOfRobot, accountSpec.toRobotEntry}
	return []settings.Section{
		accountSection{settings.ListSection("accounts", users), a, "accounts"},
		accountSection{settings.ListSection("robots", robots), a, "robots"},
	}
}

// CheckAccountEntries returns the first mistake in the entries that shows without a mesh.
func CheckAccountEntries(src *settings.Source, users []admin.UserEntry, robots []admin.RobotEntry) error {
	for i, user := range users {
		if _, err := specOfUser(user).normalize(); err != nil {
			return src.Locate(fmt.Sprintf("accounts[%d]", i), err)
		}
	}
	for i, robot := range robots {
		if _, err := specOfRobot(robot).normalize(); err != nil {
			return src.Locate(fmt.Sprintf("robots[%d]", i), err)
		}
		if slices.ContainsFunc(users, func(user admin.UserEntry) bool { return user.Name == robot.Name }) {
			return src.Reject(settings.Problem{Path: fmt.Sprintf("robots[%d]", i), Text: robot.Name + " is also in accounts; choose another name"})
		}
	}
	return nil
}

// accountSection adds the checks of the whole plan to a list of accounts.
type accountSection struct {
	settings.Section
	authority *Authority
	field     string
}

// NewDraft implements settings.Section.
func (s accountSection) NewDraft() settings.Draft {
	draft := s.Section.NewDraft()
	draft.Verify = func(p *settings.Plan, src *settings.Source) error {
		return src.Locate(s.field, s.authority.verifyAccountChanges(p))
	}
	return draft
}

// accountSpec is an entry of either section.
type accountSpec struct {
	kind     admin.AccountKind
	name     string
	isAdmin  bool
	expires  string // see admin.RobotEntry; RFC 3339 in UTC once normalized
	groups   []string
	password string // empty keeps the stored hash
}

func specOfUser(e admin.UserEntry) accountSpec {
	return accountSpec{kind: admin.UserAccount, name: e.Name, isAdmin: e.Admin, groups: e.Groups, password: e.Password}
}

func specOfRobot(e admin.RobotEntry) accountSpec {
	return accountSpec{kind: admin.RobotAccount, name: e.Name, isAdmin: e.Admin, groups: e.Groups, expires: e.Expires, password: e.Secret}
}

func (s accountSpec) toUserEntry() admin.UserEntry {
	return admin.UserEntry{Name: s.name, Admin: s.isAdmin, Groups: s.groups, Password: s.password}
}

func (s accountSpec) toRobotEntry() admin.RobotEntry {
	return admin.RobotEntry{Name: s.name, Admin: s.isAdmin, Groups: s.groups, Expires: s.expires, Secret: s.password}
}

// passwordField returns the name of the field that holds the password.
func (s accountSpec) passwordField() string {
	if s.kind == admin.RobotAccount {
		return "secret"
	}
	return "password"
}

func (s accountSpec) normalize() (accountSpec, error) {
	if s.name == "" {
		return s, oci.ErrUnsupported.Because("the name is missing")
	}
	if team := TeamOfRobot(s.name); team != "" {
		return s, oci.ErrUnsupported.Because("%s is the name of a robot of the team %s, and those are not part of the document; use flotilla robot add", s.name, team)
	}
	groups, err := normalizeGroups(s.groups)
	if err := cmp.Or(CheckAccountName(s.name), err); err != nil {
		return s, err
	}
	s.groups = groups
	expires, err := parseExpiry(s.expires)
	s.expires = formatExpiry(expires)
	switch {
	case err != nil || s.password == "":
		return s, err
	case s.kind == admin.RobotAccount:
		return s, checkRobotSecret(s.password)
	}
	return s, checkNewPassword(s.password)
}

// parseExpiry returns the zero time for "".
func parseExpiry(text string) (time.Time, error) {
	if text == "" {
		return time.Time{}, nil
	}
	for _, layout := range []string{time.RFC3339, time.DateOnly} {
		if t, err := time.Parse(layout, text); err == nil && t.Unix() > 0 && t.UTC().Year() <= 9999 {
			return t.UTC(), nil
		}
	}
	return time.Time{}, oci.ErrUnsupported.Because("expires %.40q is not a date such as 2030-01-31 or a time such as 2030-01-31T12:00:00Z", text)
}

func formatExpiry(t time.Time) string {
	if t.IsZero() {
		return ""
	}
	return t.UTC().Format(time.RFC3339)
}

// accountList implements settings.Kind for the accounts of one kind, whose entries have the type T.
// It reads all records through the one prefix settingsPrefix, so that the accounts and the roster
// come from the same snapshot.
type accountList[T any] struct {
	authority *Authority
	kind      admin.AccountKind
	toSpec    func(T) accountSpec
	toEntry   func(accountSpec) T
}

// List implements settings.Kind. It omits broken accounts, so a document leaves them alone.
func (l accountList[T]) List(p *settings.Plan) (entries []T, err error) {
	records, err := p.List(settingsPrefix)
	for _, record := range records {
		name, isAccount := strings.CutPrefix(record.Key, accountPrefix)
		if !isAccount {
			continue
		}
		if acc, err := parseAccount(name, record); err == nil && acc.kind == l.kind && acc.team == "" {
			entries = append(entries, l.toEntry(accountSpec{name: name, isAdmin: acc.isAdmin, groups: acc.groups, expires: formatExpiry(acc.expiresAt)}))
		}
	}
	return entries, err
}

// Normalize implements settings.Kind. It drops a password that the account already has. Storing it
// again would change the hash, and end the account's tokens and sessions.
func (l accountList[T]) Normalize(p *settings.Plan, entry T) (T, error) {
	spec, err := l.toSpec(entry).normalize()
	if err != nil {
		return entry, err
	}
	if spec.password == "" {
		return l.toEntry(spec), nil
	}
	old, _, err := findAccount(p, spec.name)
	if old != nil && old.kind == l.kind && l.authority.passwords.isCurrentPassword(old, spec.name, spec.password) {
		spec.password = ""
	}
	return l.toEntry(spec), err
}

// Describe implements settings.Kind.
func (l accountList[T]) Describe(entry T) (id, line string) {
	spec := l.toSpec(entry)
	line = fmt.Sprintf("%s: %s", l.kind, spec.name)
	if spec.isAdmin {
		line += ", administrator"
	}
	if len(spec.groups) > 0 {
		line += ", groups " + formatList(spec.groups)
	}
	if spec.expires != "" {
		line += ", expires " + spec.expires
	}
	if spec.password != "" {
		line += ", with a new " + spec.passwordField()
	}
	return spec.name, line
}

// Put implements settings.Kind.
func (l accountList[T]) Put(ctx context.Context, p *settings.Plan, entry T) error {
	spec := l.toSpec(entry)
	now := l.authority.now()
	old, rosterRevision, err := findAccount(p, spec.name)
	if err != nil {
		return err
	}
	if old == nil && spec.password == "" && l.kind == admin.RobotAccount && isTrustedRobot(p, spec.name) {
		spec.password = generateRobotSecret() // nobody learns it, so only tokens can log in
	}
	if err := checkReplaceable(old, spec); err != nil {
		return err
	}
	if old == nil && isMeshActor(spec.name) {
		p.Warnf("the mesh records its own changes as %s, so the history and the logs call this account %s", spec.name, ActorName(spec.name))
	}
	rec := accountRecord{Kind: l.kind, Admin: spec.isAdmin, Groups: spec.groups, Made: now.UTC().Truncate(time.Second)}
	if rec.Expires, err = parseExpiry(spec.expires); err != nil {
		return err
	}
	if !rec.Expires.IsZero() && !now.Before(rec.Expires) { // not an error, or an old document could not set up a new mesh
		p.Warnf("the robot %s expired at %s, and cannot log in", spec.name, spec.expires)
	}
	if old != nil && !old.expiresAt.IsZero() && rec.Expires.IsZero() {
		p.Warnf("this removes a protection: the robot %s no longer expires, because the document omits its expires", spec.name)
	}
	if spec.password == "" {
		kept := old.recordWithTokensRevoked()
		if old.isAdmin == rec.Admin && old.expiresAt.Equal(rec.Expires) && !slices.Equal(old.groups, rec.Groups) { // as in SetGroups
			kept = old.recordKeepingTokens()
		}
		rec.Hash = kept.Hash
		rec.Made = kept.Made
		rec.Secrets = kept.Secrets
		rec.Generation = kept.Generation
	} else if err := ctx.Err(); err != nil { // hashing many passwords takes long
		return err
	} else if rec.Hash, err = l.authority.passwords.hashPassword(spec.password); err != nil {
		return err
	}
	return stageAccount(p, spec.name, old, rosterRevision, rec)
}

// checkReplaceable returns an error unless spec can take the place of old, which is nil for a new
// account.
func checkReplaceable(old *account, spec accountSpec) error {
	switch {
	case old == nil && spec.password == "":
		return oci.ErrUnsupported.Because("the %s %s is new, so it needs %[3]sFrom or %[3]s", spec.kind, spec.name, spec.passwordField())
	case old == nil:
	case old.isBroken:
		return oci.ErrConflict.Because("this node cannot read the account %s; a newer version may have written it", spec.name)
	case old.kind == admin.SSOAccount:
		return oci.ErrConflict.Because("%s is an account of the identity provider; choose another name, or remove that account first", spec.name)
	case old.kind != spec.kind:
		return oci.ErrConflict.Because("%s is the name of a %s; choose another name, or remove that account first", spec.name, old.kind)
	}
	return nil
}

// Delete implements settings.Kind.
func (l accountList[T]) Delete(_ context.Context, p *settings.Plan, entry T) error {
	name := l.toSpec(entry).name
	old, rosterRevision, err := findAccount(p, name)
	if err != nil {
		return err
	}
	if old == nil {
		return oci.ErrNotFound.Because("there is no account %.80q", name)
	}
	p.Stage(rosterChange(rosterRevision, name))
	return l.authority.stageAccountRemoval(p, name, old, ssoIdentity{})
}

// findAccount returns the named account with the plan's staged changes applied, or nil if there is none. It
// also returns the revision of the account roster.
func findAccount(p *settings.Plan, name string) (acc *account, rosterRevision uint64, err error) {
	records, err := p.List(settingsPrefix)
	key := accountPrefix + name
	for _, record := range records {
		switch record.Key {
		case key:
			acc, _ = parseAccount(name, record) // an error shows as isBroken
		case rosterKey:
			rosterRevision = record.Revision
		}
	}
	return acc, rosterRevision, err
}
