package auth

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"slices"
	"strconv"
	"sync/atomic"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

// robotSecretPrefix starts every generated secret, so that people and secret scanners can recognise one.
const robotSecretPrefix = "flr_"

// accountRecord is the stored JSON form of an account.
type accountRecord struct {
	Kind    admin.AccountKind `json:"kind"`
	Admin   bool              `json:"admin,omitempty"`
	Hash    string            `json:"hash"`
	Made    time.Time         `json:"made"`
	Expires time.Time         `json:"expires,omitzero"`

	Groups  []string       `json:"groups,omitempty"`  // see normalizeGroups
	Secrets []secretRecord `json:"secrets,omitempty"` // valid beside Hash
	// Generation keeps the tokens of an earlier revision valid. Empty means the record's own revision.
	Generation string      `json:"generation,omitempty"`
	SSO        ssoIdentity `json:"sso,omitzero"` // set for an admin.SSOAccount, which has no Hash

	OmittedGroups omittedGroups `json:"omittedGroups,omitempty"` // see selectGroups
}

// account is a parsed account, ready for password checks.
type account struct {
	kind                 admin.AccountKind
	isAdmin              bool
	hash                 []byte
	bcryptCost           int
	createdAt, expiresAt time.Time
	revision             uint64 // revision of the stored record; 0 for an htpasswd account
	generation           string // a change invalidates the tokens made from the password; contains no secret
	isBroken             bool   // the record cannot be parsed, so every login fails

	record   accountRecord // zero for an htpasswd account and for a broken one
	groups   []string
	size     int          // of the stored record, in bytes
	refusal  error        // why the section "login" shuts this account out; nil if it does not
	team     string       // the team whose robot this is, if any
	notedDay atomic.Int64 // the last day on which usageTracker saw this account

	omittedGroups map[groupFingerprint]bool // nil for most accounts
}

// parseAccount parses a stored account. If that fails, it returns a broken account along with the
// error, so that the name stays taken and its logins fail.
func parseAccount(name string, record settings.Record) (*account, error) {
	var rec accountRecord
	err := decodeStrictJSON(record.Value, &rec)
	if err == nil {
		err = checkNameForKind(name, rec.Kind)
	}
	if err == nil && rec.Kind != admin.UserAccount && rec.Kind != admin.RobotAccount && rec.Kind != admin.SSOAccount {
		err = fmt.Errorf("unknown kind of account %.20q", rec.Kind)
	}
	var cost, secretsCost int
	if err == nil && rec.Kind != admin.SSOAccount {
		cost, err = parseBcryptCost(rec.Hash)
	}
	if err == nil {
		secretsCost, err = highestSecretCost(rec.Secrets)
	}
	if err != nil {
		return &account{revision: record.Revision, isBroken: true}, err
	}
	return &account{
		kind: rec.Kind, isAdmin: rec.Admin, hash: []byte(rec.Hash), bcryptCost: max(cost, secretsCost), createdAt: rec.Made, expiresAt: rec.Expires,
		revision: record.Revision, generation: cmp.Or(rec.Generation, strconv.FormatUint(record.Revision, 10)),
		record: rec, groups: rec.Groups, team: TeamOfRobot(name), size: len(record.Value),
		omittedGroups: rec.OmittedGroups.toSet(),
	}, nil
}

func checkNameForKind(name string, kind admin.AccountKind) error {
	if kind == admin.RobotAccount {
		return CheckRobotName(name)
	}
	return CheckAccountName(name)
}

// Accounts returns the accounts of the mesh and of this node's htpasswd file, sorted by name.
func (a *Authority) Accounts() ([]admin.Account, error) {
	s, err := a.currentSnapshot()
	if err != nil {
		return nil, err
	}
	lastUse, err := a.loadLastUse(s)
	if err != nil {
		return nil, err
	}
	authors, err := authorsTable().load(a.settings)
	if err != nil {
		return nil, err
	}
	releases, err := releasesTable().load(a.settings)
	if err != nil {
		return nil, err
	}
	var all []admin.Account
	add := func(name string, acc *account) {
		_, isReleased := releases[name]
		all = append(all, admin.Account{
			Name: name, Kind: acc.kind, Admin: acc.isAdmin, Made: acc.createdAt, Expires: acc.expiresAt, Broken: acc.isBroken,
			Team: acc.team, LastUsed: lastUse[name].toTime(), OldSecretExpires: acc.record.oldSecretExpiry(a.now()),
			Blocked: s.isShutOut(name, acc), Released: isReleased,
			Added: authors[name].Added, AddedBy: authors[name].AddedBy, SecretSetBy: authors[name].Secrets[fingerprintHash(acc.record.Hash)],
		})
	}
	for name, acc := range s.accounts {
		add(name, acc)
	}
	if a.htpasswd != nil {
		for name, acc := range a.htpasswd.accounts(a.now()) {
			if _, hidden := s.accounts[name]; !hidden {
				add(name, acc)
			}
		}
	}
	slices.SortFunc(all, func(a, b admin.Account) int { return cmp.Compare(a.Name, b.Name) })
	return all, nil
}

// AddUser creates an account for a person. It returns ErrConflict if the name is taken, and ErrUnsupported for an
// invalid name or password. everywhere reports whether every live node has applied the change.
func (a *Authority) AddUser(ctx context.Context, actor, name, password string, isAdmin bool) (acc admin.Account, everywhere bool, err error) {
	if err := checkNewPassword(password); err != nil {
		return admin.Account{}, false, err
	}
	return a.addAccount(ctx, actor, name, password, accountRecord{Kind: admin.UserAccount, Admin: isAdmin})
}

// AddRobot creates an account for a program, and returns its generated secret. Only a hash of the
// secret is stored. A zero expires means never. Otherwise AddRobot behaves like AddUser.
func (a *Authority) AddRobot(ctx context.Context, actor, name string, expires time.Time, isAdmin bool) (acc admin.Account, secret string, everywhere bool, err error) {
	secret = generateRobotSecret()
	acc, everywhere, err = a.addAccount(ctx, actor, name, secret, accountRecord{Kind: admin.RobotAccount, Admin: isAdmin, Expires: expires})
	if err != nil {
		return admin.Account{}, "", false, err
	}
	return acc, secret, everywhere, nil
}

func generateRobotSecret() string {
	b := make([]byte, 32)
	rand.Read(b)
	return robotSecretPrefix + base64.RawURLEncoding.EncodeToString(b)
}

func (a *Authority) addAccount(ctx context.Context, actor, name, password string, rec accountRecord) (admin.Account, bool, error) {
	if err := checkNameForKind(name, rec.Kind); err != nil {
		return admin.Account{}, false, err
	}
	if !rec.Expires.IsZero() {
		if err := validateExpiry(rec.Expires, a.now()); err != nil {
			return admin.Account{}, false, err
		}
	}
	var err error
	if rec.Hash, err = a.passwords.hashPassword(password); err != nil {
		return admin.Account{}, false, err
	}
	rec.Made = a.now().UTC().Truncate(time.Second)
	rec.Expires = rec.Expires.UTC()
	isBlocked := false
	result, err := a.updatePlan(ctx, actor, func(p *settings.Plan, s *snapshot) error {
		if s.accounts[name] != nil {
			return oci.ErrConflict.Because("account %s already exists; rotate gives it a new secret", name)
		}
		if TeamOfRobot(name) != "" {
			if err := a.checkNewTeamRobot(s, name, &rec); err != nil {
				return err
			}
		}
		if len(rec.Groups) > 0 { // the rule for a group may precede a denial of the account
			a.refuseNewUnsafe(p)
		}
		isBlocked = s.isBlocked(name)
		return stageAccount(p, name, nil, s.rosterRevision, rec)
	})
	added := rec.toPublicAccount(name)
	added.Blocked = isBlocked
	return added, result.Everywhere, err
}

// stageAccount stages a user or robot in place of old, which is nil for a new account.
func stageAccount(p *settings.Plan, name string, old *account, rosterRevision uint64, rec accountRecord) (err error) {
	var revision uint64
	if old == nil {
		err = stageNewAccount(p, name, rec)
	} else if revision = old.revision; rec.Hash != old.record.Hash {
		err = stageAuthor(p, name, rec, old)
	}
	if err != nil {
		return err
	}
	changes, err := accountAndRosterChanges(rosterRevision, name, revision, &rec)
	p.Stage(changes...)
	return err
}

// toPublicAccount returns the account's description without its password hash.
func (rec accountRecord) toPublicAccount(name string) admin.Account {
	return admin.Account{Name: name, Kind: rec.Kind, Admin: rec.Admin, Made: rec.Made, Expires: rec.Expires, Team: TeamOfRobot(name), OldSecretExpires: rec.oldSecretExpiry(rec.Made)}
}

func validateExpiry(expires, now time.Time) error {
	if !now.Before(expires) || expires.UTC().Year() > 9999 {
		return oci.ErrUnsupported.Because("an account must expire after now and before the year 10000")
	}
	return nil
}

// SetPassword replaces a user's password, which invalidates the user's tokens. It returns
// ErrNotFound if the mesh has no such user.
func (a *Authority) SetPassword(ctx context.Context, actor, name, password string) (everywhere bool, err error) {
	if err := checkNewPassword(password); err != nil {
		return false, err
	}
	_, everywhere, err = a.replacePassword(ctx, actor, name, admin.UserAccount, password, admin.NewSecret{})
	return everywhere, err
}

func (a *Authority) rotateRobot(ctx context.Context, actor, name string, in admin.NewSecret) (made admin.MadeAccount, err error) {
	secret := generateRobotSecret()
	made.Account, made.Everywhere, err = a.replacePassword(ctx, actor, name, admin.RobotAccount, secret, in)
	if err != nil {
		return admin.MadeAccount{}, err
	}
	made.Secret = secret
	return made, nil
}

// replacePassword stores a new password hash for an account of the given kind, with the expiry that
// in requests. It ends the account's other secrets, unless in.KeepOld is set.
func (a *Authority) replacePassword(ctx context.Context, actor, name string, kind admin.AccountKind, password string, in admin.NewSecret) (admin.Account, bool, error) {
	hash, err := a.passwords.hashPassword(password)
	if err != nil {
		return admin.Account{}, false, err
	}
	var rec accountRecord
	result, err := a.updatePlan(ctx, actor, func(p *settings.Plan, s *snapshot) error {
		acc := s.accounts[name]
		if acc != nil && acc.kind == admin.SSOAccount {
			return oci.ErrUnsupported.Because("%s is an account of the identity provider, and creates its passwords on the web pages; flotilla user revoke revokes them", name)
		}
		if acc == nil || acc.isBroken || acc.kind != kind {
			return oci.ErrNotFound.Because("there is no %s %.80q", kind, name)
		}
		now := a.now().UTC().Truncate(time.Second)
		expires, err := expiryAfterRotation(in, acc, now)
		if err != nil {
			return err
		}
		rec = accountRecord{Kind: kind, Admin: acc.isAdmin, Hash: hash, Made: now, Expires: expires.UTC(), Groups: acc.groups}
		if rec.Secrets, err = secretsAfterRotation(name, acc, in.KeepOld, now); err != nil {
			return err
		}
		changes, err := replaceRecord(name, acc, rec)
		p.Stage(changes...)
		return cmp.Or(err, stageAuthor(p, name, rec, acc))
	})
	return rec.toPublicAccount(name), result.Everywhere, err
}

// expiryAfterRotation returns the expiry of an account whose secret is replaced now. Unless the request
// specifies an expiry, the new secret gets the same lifetime as the old secret. That lifetime is expiresAt
// minus createdAt, so callers must update both together.
func expiryAfterRotation(in admin.NewSecret, acc *account, now time.Time) (time.Time, error) {
	switch {
	case in.Forever && !in.Expires.IsZero():
		return time.Time{}, oci.ErrUnsupported.Because("an account cannot have both no expiry and an expiry date")
	case !in.Expires.IsZero():
		return in.Expires, validateExpiry(in.Expires, now)
	case in.Forever || acc.expiresAt.IsZero():
		return time.Time{}, nil
	}
	return now.Add(acc.expiresAt.Sub(acc.createdAt)), nil
}

// SetAdmin makes an account of the mesh an administrator, or an ordinary account. A change ends
// the account's tokens and sessions; its password stays valid. SetAdmin returns ErrNotFound for
// an unknown account, and ErrConflict if no other usable administrator would remain.
func (a *Authority) SetAdmin(ctx context.Context, actor, name string, isAdmin bool) (changed admin.Account, everywhere bool, err error) {
	var rec accountRecord
	everywhere, err = a.updateSettings(ctx, actor, func(s *snapshot) ([]settings.Change, error) {
		acc := s.accounts[name]
		if acc == nil || acc.isBroken {
			return nil, oci.ErrNotFound.Because("there is no account %.80q", name)
		}
		if acc.kind == admin.SSOAccount {
			return nil, oci.ErrUnsupported.Because("%s is an account of the identity provider; admins in the section login, or a rule, makes it an administrator", name)
		}
		if isAdmin && acc.team != "" {
			return nil, errTeamRobotAsAdmin
		}
		rec = acc.recordWithTokensRevoked()
		rec.Admin = isAdmin
		if acc.isAdmin == isAdmin {
			return nil, nil
		}
		if !isAdmin && !s.hasOtherAdmin(name, a.now()) {
			return nil, oci.ErrConflict.Because("%s is the last administrator; make another account an administrator first", name)
		}
		// Writing the roster makes concurrent demotions conflict, so they cannot both succeed.
		return accountAndRosterChanges(s.rosterRevision, name, acc.revision, &rec)
	})
	if err != nil {
		return admin.Account{}, false, err
	}
	return rec.toPublicAccount(name), everywhere, nil
}

// hasOtherAdmin reports whether an administrator other than name can log in.
func (s *snapshot) hasOtherAdmin(name string, now time.Time) bool {
	for other, acc := range s.accounts {
		if other != name && acc.isAdmin && acc.checkUsable(now) == nil && !s.isBlocked(other) {
			return true
		}
	}
	return false
}

// RemoveAccount removes an account of the mesh, which invalidates its password and tokens, and the client
// certificates and htpasswd lines of its name. It returns ErrNotFound if there is no such account. Removing
// the last account ends all logins of a mesh without external ones, so it then returns ErrConflict
// unless last is set.
func (a *Authority) RemoveAccount(ctx context.Context, actor, name string, last bool) (everywhere bool, err error) {
	done, err := a.removeAccount(ctx, actor, name, last)
	return done.Everywhere, err
}

func (a *Authority) removeAccount(ctx context.Context, actor, name string, last bool) (done admin.Done, err error) {
	result, err := a.updatePlan(ctx, actor, func(p *settings.Plan, s *snapshot) (err error) {
		if s.accounts[name] == nil {
			return oci.ErrNotFound.Because("there is no account %.80q", name)
		}
		if len(s.accounts) == 1 && !s.hasExternalLogin() {
			if !last {
				return oci.ErrConflict.Because("%s is the last account: %s", name, withoutAccounts)
			}
			// What was opened before the first account has not been meant for the images since then.
			if err := StageOpen(p, false); err != nil {
				return err
			}
		}
		if TeamOfRobot(name) == "" { // a team's robot makes nothing, and the team's administrators may not see other accounts
			if done.Handover, err = a.findHandover(s, name); err != nil {
				return err
			}
		}
		if s.accounts[name].kind == admin.SSOAccount && s.login != nil && !s.isBlocked(name) {
			p.Warnf("a login through the identity provider creates %s again; to deny the person all access, run flotilla user block NAME", name)
		}
		if len(s.accounts) > 1 && !s.hasAdminGroups() && a.hasAdministratorExcept(s, "") && !a.hasAdministratorExcept(s, name) {
			p.Warnf(noAdministratorWarning)
		}
		p.Stage(rosterChange(s.rosterRevision, name))
		return a.stageAccountRemoval(p, name, s.accounts[name], s.findOwnerToRemember(name))
	})
	done.Everywhere = result.Everywhere
	done.Warnings = result.Warnings
	if a.listUnconfirmed != nil && err == nil {
		done.Unconfirmed = a.listUnconfirmed(ctx)
	}
	return done, err
}

// replaceRecord returns the change that stores rec in place of old. It leaves the roster alone, so rec
// must have the role of old.
func replaceRecord(name string, old *account, rec accountRecord) ([]settings.Change, error) {
	value, err := json.Marshal(rec)
	return []settings.Change{{Key: accountPrefix + name, Value: value, If: &old.revision}}, err
}

// accountAndRosterChanges returns the changes that store rec, with a rosterChange.
func accountAndRosterChanges(rosterRevision uint64, name string, revision uint64, rec *accountRecord) ([]settings.Change, error) {
	value, err := json.Marshal(rec)
	if err != nil {
		return nil, fmt.Errorf("encode account: %w", err)
	}
	return []settings.Change{{Key: accountPrefix + name, Value: value, If: &revision}, rosterChange(rosterRevision, name)}, nil
}

// rosterChange returns a compare-and-set of rosterKey, so that concurrent additions, removals and blocks
// conflict. That keeps the checks for the last account and for the last administrator free of races.
func rosterChange(rosterRevision uint64, name string) settings.Change {
	return settings.Change{Key: rosterKey, Value: []byte(strconv.Quote(name)), If: &rosterRevision}
}

// updateSettings is updatePlan for a function that returns its changes.
func (a *Authority) updateSettings(ctx context.Context, actor string, planChanges func(*snapshot) ([]settings.Change, error)) (everywhere bool, err error) {
	result, err := a.updatePlan(ctx, actor, func(p *settings.Plan, s *snapshot) error {
		changes, err := planChanges(s)
		p.Stage(changes...)
		return err
	})
	return result.Everywhere, err
}

// updatePlan commits what stage adds to the plan. After a conflicting change, it calls stage again with a
// new snapshot.
func (a *Authority) updatePlan(ctx context.Context, actor string, stage func(*settings.Plan, *snapshot) error) (settings.Result, error) {
	return settings.Update(ctx, a.settings, actor, func(p *settings.Plan) error {
		s, err := a.currentSnapshot()
		if err != nil {
			return err
		}
		if err := s.checkAccountPrecondition(ctx); err != nil {
			return err
		}
		return stage(p, s)
	})
}
