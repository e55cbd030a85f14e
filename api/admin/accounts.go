package admin

import (
	"regexp"
	"time"
)

// AccountKind tells how an account is created and how it authenticates.
type AccountKind string

// The kinds of account.
const (
	UserAccount  AccountKind = "user"  // a person, who chooses a password
	RobotAccount AccountKind = "robot" // a program; its secret is random, and may expire
	FileAccount  AccountKind = "file"  // an entry in a node's htpasswd file
	SSOAccount   AccountKind = "sso"   // a person who logs in through the identity provider
)

// Account describes an account. It contains no secrets.
type Account struct {
	Name    string      `json:"name"`
	Kind    AccountKind `json:"kind"`
	Admin   bool        `json:"admin"`            // the account may do everything, regardless of the access policy
	Made    time.Time   `json:"made,omitzero"`    // when the password or secret was set, by the clock of the node that set it
	Expires time.Time   `json:"expires,omitzero"` // zero means never
	Broken  bool        `json:"broken,omitempty"` // the responding node cannot parse the account and refuses its logins

	Team string `json:"team,omitempty"` // the team whose robot this is; its name is then TEAM+NAME
	// LastUsed is the start of the last day, in UTC, on which the account was used. It is zero if no use
	// is recorded. A use at another node shows after about ten minutes.
	LastUsed time.Time `json:"lastUsed,omitzero"`
	// OldSecretExpires is when the secret that a rotation has kept stops working. It is zero if none is valid.
	OldSecretExpires time.Time `json:"oldSecretExpires,omitzero"`

	// Blocked is true if the name cannot log in: it is blocked, or is that of an htpasswd line and of a removed account.
	Blocked  bool `json:"blocked,omitempty"`
	Released bool `json:"released,omitempty"` // the account goes to the next subject of the identity provider that has its name
	// Added is Made of the earliest password or secret on record. Only lists have it, and only once that one was replaced.
	Added time.Time `json:"added,omitzero"`
	// AddedBy and SecretSetBy name who added the account, and who set its current password or secret. They are
	// empty if that is not on record.
	AddedBy     string `json:"addedBy,omitempty"`
	SecretSetBy string `json:"secretSetBy,omitempty"`
}

// expiryWarningWindow is how long before and after its expiry an account is reported.
const expiryWarningWindow = 7 * 24 * time.Hour

// Ending reports whether now is within a week of the account's expiry, before or after it.
// For a secret that is valid for less than four weeks, the window is a quarter of its lifetime.
// An account of the identity provider needs no operator, since a login renews it.
func (acc Account) Ending(now time.Time) bool {
	return acc.Kind != SSOAccount && !acc.Expires.IsZero() && acc.Expires.Sub(now).Abs() < min(expiryWarningWindow, acc.Expires.Sub(acc.Made)/4)
}

// AccountList is the response of GET /flotilla/v1/accounts.
type AccountList struct {
	Accounts []Account           `json:"accounts"`
	Groups   map[string][]string `json:"groups,omitempty"`  // by account name, for the accounts that are in groups
	Blocked  []BlockedName       `json:"blocked,omitempty"` // also names without an account; not for the administrators of teams
}

// AccountGroups is the request body of PUT /flotilla/v1/accounts/NAME/groups.
type AccountGroups struct {
	Groups []string `json:"groups"` // replaces the account's groups
}

// PasswordChange is the request body of POST /flotilla/v1/password, with which users change their own password.
type PasswordChange struct {
	Old string `json:"old"`
	New string `json:"new"`
}

// NewAccount is the request body of POST /flotilla/v1/accounts.
type NewAccount struct {
	Name     string      `json:"name"`
	Kind     AccountKind `json:"kind"`               // UserAccount or RobotAccount
	Password string      `json:"password,omitempty"` // for a robot, its secret; if empty, the registry generates one
	Admin    bool        `json:"admin,omitempty"`
	Expires  time.Time   `json:"expires,omitzero"` // robots only; zero means never
}

// NewSecret is the request body of POST /flotilla/v1/accounts/NAME/secret, which replaces
// a user's password or a robot's secret.
type NewSecret struct {
	Password string      `json:"password,omitempty"` // if empty, the registry generates a robot's secret
	Kind     AccountKind `json:"kind,omitempty"`     // RobotAccount if Password is a robot's secret
	Expires  time.Time   `json:"expires,omitzero"`   // robots only; zero gives the new secret the lifetime of the old one
	Forever  bool        `json:"forever,omitempty"`  // robots only; the new secret never expires
	// KeepOld is how long a robot's old secret stays valid, up to 90 days.
	KeepOld time.Duration `json:"keepOld,omitempty"`
}

// MadeAccount is the response to creating an account, replacing its secret or changing its role.
type MadeAccount struct {
	Account    Account `json:"account,omitzero"`
	Secret     string  `json:"secret,omitempty"` // a robot's secret, which is never shown again
	Everywhere bool    `json:"everywhere"`       // every live node has applied the change
	// Rules lists the rules of the access policy that already named the new account.
	Rules []string `json:"rules,omitempty"`
}

// Done is the response to a change of accounts or tokens that returns no other data.
type Done struct {
	Everywhere bool `json:"everywhere"` // every live node has applied the change
	// Unconfirmed names the members that may still admit a removed account.
	Unconfirmed []string `json:"unconfirmed,omitempty"`
	// Rules lists the rules of the access policy that still name a removed account.
	Rules    []string `json:"rules,omitempty"`
	Handover Handover `json:"handover,omitzero"` // of a removed account
	Warnings []string `json:"warnings,omitempty"`
}

// Applied is the response of PUT /flotilla/v1/policy, which applies a configuration document.
type Applied struct {
	Changes    string `json:"changes"`    // the difference from the previous configuration, as text
	Everywhere bool   `json:"everywhere"` // every live node has applied the document
	// Warnings point out parts of the document that may not have the intended effect.
	Warnings []string `json:"warnings,omitempty"`
}

// DryRunPrefix takes the place of /flotilla/v1 in the path of a change that is only to be checked. A node without
// dry runs refuses such a path, whereas it would ignore a parameter and make the change.
const DryRunPrefix = "/flotilla/v1/dry-run"

var lossWarning = regexp.MustCompile(`^this (removes|replaces|lifts|widens) |^the stored .* is dropped`)

// IsLossWarning reports whether the warning of a change says that it takes away a stored value or a protection.
func IsLossWarning(warning string) bool { return lossWarning.MatchString(warning) }

// RevisionComment starts the first line of an exported document. The rest of the line is the value
// for If-Match when the document is applied again.
const RevisionComment = "# revision "
