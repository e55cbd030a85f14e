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
	"strings"
	"time"

	"github.com/flotilla-registry/flotilla/api/oci"
	"github.com/flotilla-registry/flotilla/api/settings"
)

// robotPrefix marks secrets of robots, so that people and scanners know them.
const robotPrefix = "flr_"

// OperatorName stands for holders of the mesh's secret in the history and the audit log. No
// new account may have this name. One that already has it keeps working.
const OperatorName = "operator"

// maxAccountName bounds the name of an account, in bytes.
const maxAccountName = 64

// CheckAccountName returns ErrUnsupported unless name can be an account's: 1 to
// 64 lower-case letters, digits, ".", "_" and "-", of which the first is a
// letter or a digit; not "anonymous".
func CheckAccountName(name string) error {
	fit := name != "" && len(name) <= maxAccountName && name != anonymousName
	for i, r := range name {
		fit = fit && nameRune(r) && (i > 0 || r != '.' && r != '_' && r != '-')
	}
	if !fit {
		return oci.ErrUnsupported.Because("invalid account name %.80q: use 1 to %d lower-case letters, digits, . _ and -, starting with a letter or digit", name, maxAccountName)
	}
	return nil
}

// loginGrammar says which names validLogin takes.
const loginGrammar = "use 1 to 64 of the characters A-Z a-z 0-9 . _ - @ + $, starting with a letter or digit"

// validLogin reports whether a htpasswd file may have an account of that name.
// These are the names that people bring from elsewhere, such as Jenkins or
// joe@example.org: more than CheckAccountName takes. Names are compared byte by
// byte, so Jenkins is not jenkins.
func validLogin(name string) bool {
	fit := name != "" && len(name) <= maxAccountName && name != anonymousName
	for i, r := range name {
		capital := r >= 'A' && r <= 'Z'
		fit = fit && (nameRune(r) || capital || strings.ContainsRune("@+$", r)) && (i > 0 || !strings.ContainsRune("._-@+$", r))
	}
	return fit
}

func nameRune(r rune) bool {
	return r >= 'a' && r <= 'z' || r >= '0' && r <= '9' || r == '.' || r == '_' || r == '-'
}

// accountRecord is an account as the mesh keeps it.
type accountRecord struct {
	Kind    Kind      `json:"kind"`
	Admin   bool      `json:"admin,omitempty"`
	Hash    string    `json:"hash"`
	Made    time.Time `json:"made"`
	Expires time.Time `json:"expires,omitzero"`
}

// account is an account made ready to be compared with.
type account struct {
	kind          Kind
	admin         bool
	hash          []byte
	cost          int
	made, expires time.Time
	revision      uint64 // of the record; 0 for one of the file
	generation    string // another one after each change; names no secret
	broken        bool   // not understood: every login fails
}

// readAccount reads a record. One that is not understood is still an account: every
// login with its name fails.
func readAccount(name string, set Setting) (*account, error) {
	var rec accountRecord
	err := decodeStrict(set.Value, &rec)
	if err == nil {
		err = CheckAccountName(name)
	}
	if err == nil && rec.Kind != User && rec.Kind != Robot {
		err = fmt.Errorf("unknown kind of account %.20q", rec.Kind)
	}
	var cost int
	if err == nil {
		cost, err = hashCost(rec.Hash)
	}
	if err != nil {
		return &account{revision: set.Revision, broken: true}, err
	}
	return &account{
		kind: rec.Kind, admin: rec.Admin, hash: []byte(rec.Hash), cost: cost, made: rec.Made, expires: rec.Expires,
		revision: set.Revision, generation: strconv.FormatUint(set.Revision, 10),
	}, nil
}

// Accounts lists all accounts of the mesh and of this node's file, by name.
func (a *Authority) Accounts() ([]Account, error) {
	s, err := a.current()
	if err != nil {
		return nil, err
	}
	var all []Account
	add := func(name string, acc *account) {
		all = append(all, Account{Name: name, Kind: acc.kind, Admin: acc.admin, Made: acc.made, Expires: acc.expires, Broken: acc.broken})
	}
	for name, acc := range s.accounts {
		add(name, acc)
	}
	if a.file != nil {
		for name, acc := range a.file.accounts(a.now()) {
			if _, hidden := s.accounts[name]; !hidden {
				add(name, acc)
			}
		}
	}
	slices.SortFunc(all, func(a, b Account) int { return cmp.Compare(a.Name, b.Name) })
	return all, nil
}

// AddUser makes an account for a person. The first account of a mesh is an
// administrator whatever admin says. ErrConflict where there is one of that
// name, ErrUnsupported where name or password is not fit. Everywhere says that
// every live node knows it.
func (a *Authority) AddUser(ctx context.Context, actor, name, password string, admin bool) (acc Account, everywhere bool, err error) {
	if err := checkNewPassword(password); err != nil {
		return Account{}, false, err
	}
	return a.addAccount(ctx, actor, name, password, accountRecord{Kind: User, Admin: admin})
}

// AddRobot makes an account for a machine, and the secret that it logs in with,
// which is kept nowhere. It is as AddUser otherwise; a zero expires is never.
func (a *Authority) AddRobot(ctx context.Context, actor, name string, expires time.Time, admin bool) (acc Account, secret string, everywhere bool, err error) {
	secret = newSecret()
	acc, everywhere, err = a.addAccount(ctx, actor, name, secret, accountRecord{Kind: Robot, Admin: admin, Expires: expires})
	if err != nil {
		return Account{}, "", false, err
	}
	return acc, secret, everywhere, nil
}

func newSecret() string {
	b := make([]byte, 32)
	rand.Read(b)
	return robotPrefix + base64.RawURLEncoding.EncodeToString(b)
}

func (a *Authority) addAccount(ctx context.Context, actor, name, password string, rec accountRecord) (Account, bool, error) {
	if err := CheckAccountName(name); err != nil {
		return Account{}, false, err
	}
	if name == OperatorName {
		return Account{}, false, oci.ErrUnsupported.Because("the account name %s is reserved: the history and the audit log use it for the mesh's secret", name)
	}
	if !rec.Expires.IsZero() {
		if err := checkEnd(rec.Expires, a.now()); err != nil {
			return Account{}, false, err
		}
	}
	var err error
	if rec.Hash, err = a.passwords.hash(password); err != nil {
		return Account{}, false, err
	}
	rec.Made = a.now().UTC().Truncate(time.Second)
	rec.Expires = rec.Expires.UTC()
	asked := rec.Admin
	everywhere, err := a.change(ctx, actor, func(s *state) ([]Change, error) {
		if s.accounts[name] != nil {
			return nil, oci.ErrConflict.Because("account %s already exists; rotate gives it a new secret", name)
		}
		rec.Admin = asked || len(s.accounts) == 0
		return withRoster(s, name, 0, &rec)
	})
	return rec.account(name), everywhere, err
}

// account returns what may be told of it.
func (rec accountRecord) account(name string) Account {
	return Account{Name: name, Kind: rec.Kind, Admin: rec.Admin, Made: rec.Made, Expires: rec.Expires}
}

func checkEnd(expires, now time.Time) error {
	if !now.Before(expires) || expires.UTC().Year() > 9999 {
		return oci.ErrUnsupported.Because("an account must expire after now and before the year 10000")
	}
	return nil
}

// SetPassword gives a user another password, which ends all its tokens.
// ErrNotFound where there is no such user in the mesh.
func (a *Authority) SetPassword(ctx context.Context, actor, name, password string) (everywhere bool, err error) {
	if err := checkNewPassword(password); err != nil {
		return false, err
	}
	_, everywhere, err = a.rehash(ctx, actor, name, User, password, NewSecret{})
	return everywhere, err
}

// RotateRobot gives a robot another secret and returns it; the former one, and
// all tokens, end. It is good for as long as the former one was meant to be.
// ErrNotFound where there is no such robot.
func (a *Authority) RotateRobot(ctx context.Context, actor, name string) (secret string, everywhere bool, err error) {
	made, err := a.rotateRobot(ctx, actor, name, NewSecret{})
	return made.Secret, made.Everywhere, err
}

func (a *Authority) rotateRobot(ctx context.Context, actor, name string, in NewSecret) (made MadeAccount, err error) {
	secret := newSecret()
	made.Account, made.Everywhere, err = a.rehash(ctx, actor, name, Robot, secret, in)
	if err != nil {
		return MadeAccount{}, err
	}
	made.Secret = secret
	return made, nil
}

// rehash gives an account another password, and the end that in says.
func (a *Authority) rehash(ctx context.Context, actor, name string, kind Kind, password string, in NewSecret) (Account, bool, error) {
	hash, err := a.passwords.hash(password)
	if err != nil {
		return Account{}, false, err
	}
	var rec accountRecord
	everywhere, err := a.change(ctx, actor, func(s *state) ([]Change, error) {
		acc := s.accounts[name]
		if acc == nil || acc.broken || acc.kind != kind {
			return nil, oci.ErrNotFound.Because("there is no %s %.80q", kind, name)
		}
		now := a.now().UTC().Truncate(time.Second)
		expires, err := rotatedExpiry(in, acc, now)
		if err != nil {
			return nil, err
		}
		rec = accountRecord{Kind: kind, Admin: acc.admin, Hash: hash, Made: now, Expires: expires.UTC()}
		b, err := json.Marshal(rec)
		return []Change{{Key: accountPrefix + name, Value: b, If: &acc.revision}}, err
	})
	return rec.account(name), everywhere, err
}

// rotatedExpiry returns when an account ends that gets another secret now: unless in says
// so, after the span that the former secret had. That is from when it was made,
// so both change together.
func rotatedExpiry(in NewSecret, acc *account, now time.Time) (time.Time, error) {
	switch {
	case in.Forever && !in.Expires.IsZero():
		return time.Time{}, oci.ErrUnsupported.Because("an account that is to last forever cannot have an expiry date")
	case !in.Expires.IsZero():
		return in.Expires, checkEnd(in.Expires, now)
	case in.Forever || acc.expires.IsZero():
		return time.Time{}, nil
	}
	return now.Add(acc.expires.Sub(acc.made)), nil
}

// SetAdmin makes an account of the mesh an administrator, or an ordinary account. A change ends
// the account's tokens and sessions; its password stays valid. SetAdmin returns ErrNotFound for
// an unknown account, and ErrConflict if no other usable administrator would remain.
func (a *Authority) SetAdmin(ctx context.Context, actor, name string, isAdmin bool) (changed Account, everywhere bool, err error) {
	var rec accountRecord
	everywhere, err = a.change(ctx, actor, func(s *state) ([]Change, error) {
		acc := s.accounts[name]
		if acc == nil || acc.broken {
			return nil, oci.ErrNotFound.Because("there is no account %.80q", name)
		}
		rec = accountRecord{Kind: acc.kind, Admin: isAdmin, Hash: string(acc.hash), Made: acc.made, Expires: acc.expires}
		if acc.admin == isAdmin {
			return nil, nil
		}
		if !isAdmin && !s.hasOtherAdmin(name, a.now()) {
			return nil, oci.ErrConflict.Because("%s is the last administrator; make another account an administrator first", name)
		}
		// Writing the roster makes concurrent demotions conflict, so they cannot both succeed.
		return withRoster(s, name, acc.revision, &rec)
	})
	if err != nil {
		return Account{}, false, err
	}
	return rec.account(name), everywhere, nil
}

// hasOtherAdmin reports whether an administrator other than name can log in.
func (s *state) hasOtherAdmin(name string, now time.Time) bool {
	for other, acc := range s.accounts {
		if other != name && acc.admin && acc.usable(now) == nil {
			return true
		}
	}
	return false
}

// RemoveAccount removes an account of the mesh; its password and tokens are refused
// from then on. ErrNotFound if there is none. The last account is removed only with
// last, since the mesh may then be open to every client: ErrConflict otherwise.
func (a *Authority) RemoveAccount(ctx context.Context, actor, name string, last bool) (everywhere bool, err error) {
	return a.change(ctx, actor, func(s *state) ([]Change, error) {
		acc := s.accounts[name]
		if acc == nil {
			return nil, oci.ErrNotFound.Because("there is no account %.80q", name)
		}
		if len(s.accounts) == 1 && !last {
			return nil, oci.ErrConflict.Because("%s is the last account: without accounts, anyone may do everything", name)
		}
		return withRoster(s, name, acc.revision, nil)
	})
}

// withRoster returns the changes that make an account rec, or remove it where
// rec is nil. They change the roster too, on which all who add and remove
// accounts meet: so exactly one account is the first, and one the last.
func withRoster(s *state, name string, revision uint64, rec *accountRecord) ([]Change, error) {
	account := Change{Key: accountPrefix + name, If: &revision}
	if rec != nil {
		var err error
		if account.Value, err = json.Marshal(rec); err != nil {
			return nil, fmt.Errorf("encode account: %w", err)
		}
	}
	return []Change{account, {Key: rosterKey, Value: []byte(strconv.Quote(name)), If: &s.roster}}, nil
}

// change commits the changes that decide returns. After a concurrent change, decide runs again
// with the new state.
func (a *Authority) change(ctx context.Context, actor string, decide func(*state) ([]Change, error)) (everywhere bool, err error) {
	result, err := settings.Update(ctx, a.settings, actor, func(p *settings.Plan) error {
		s, err := a.current()
		if err != nil {
			return err
		}
		changes, err := decide(s)
		p.Stage(changes...)
		return err
	})
	return result.Everywhere, err
}
