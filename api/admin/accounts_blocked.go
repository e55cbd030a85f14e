package admin

import "time"

// NewBlockedName is the request body of POST /flotilla/v1/blocked-names.
type NewBlockedName struct {
	// Name needs no account, and its letter case does not count. It also covers the token server's
	// subject of that name; token:SUBJECT covers only that subject.
	Name   string `json:"name"`
	Reason string `json:"reason,omitempty"`
	Last   bool   `json:"last,omitempty"` // block the name even if no other administrator can log in
}

// BlockedName is a name that cannot log in by any means.
type BlockedName struct {
	Name   string    `json:"name"` // in lower case
	Reason string    `json:"reason,omitempty"`
	By     string    `json:"by,omitempty"`
	Since  time.Time `json:"since,omitzero"`
}

// NameBlocked is the response of POST /flotilla/v1/blocked-names.
type NameBlocked struct {
	Blocked    BlockedName `json:"blocked"`
	Handover   Handover    `json:"handover"`
	Everywhere bool        `json:"everywhere"` // every live node has applied the change
	// Unconfirmed names the members that may still admit the name, such as those that are down or cut off.
	Unconfirmed []string `json:"unconfirmed,omitempty"`
	Warnings    []string `json:"warnings,omitempty"`
}

// Handover lists what keeps working after a name is blocked or its account is removed.
type Handover struct {
	// Accounts were added or got a secret from the name, or from another account of this list.
	Accounts []AuthoredAccount `json:"accounts,omitempty"`
	Teams    []string          `json:"teams,omitempty"` // the teams that the name administers
	// UnknownAuthors counts the other robots of whose secrets the mesh has no author on record.
	UnknownAuthors int `json:"unknownAuthors,omitempty"`
	// Grants were made by the name, or by one of Accounts.
	Grants []AuthoredGrant `json:"grants,omitempty"`
	// UnknownGrants counts the grants of which the mesh has no author on record.
	UnknownGrants int `json:"unknownGrants,omitempty"`
}

// GrantKind is a way to get images or events without an account.
type GrantKind string

// The kinds of grant.
const (
	GrantSiteToken   GrantKind = "siteToken"   // a reusable token that can enrol further sites
	GrantPendingSite GrantKind = "pendingSite" // a site whose own token is valid and unused
	GrantSite        GrantKind = "site"        // a site that has enrolled
	GrantWebhook     GrantKind = "webhook"
)

// AuthoredGrant is an entry of Handover.Grants.
type AuthoredGrant struct {
	Kind GrantKind `json:"kind"`
	Name string    `json:"name"`
	By   string    `json:"by"` // who made the token, or added the webhook or set its URL
}

// AuthoredAccount is an entry of Handover.Accounts.
type AuthoredAccount struct {
	Name  string      `json:"name"`
	Kind  AccountKind `json:"kind"`
	Admin bool        `json:"admin,omitempty"`
	By    string      `json:"by"`
	// KnowsSecret is true if By has set a password or secret that is still stored. Otherwise By has only added the account.
	KnowsSecret bool `json:"knowsSecret"`
}

// NameRelease is the request body of POST /flotilla/v1/released-names. It has either Name or All.
type NameRelease struct {
	Name string `json:"name,omitempty"`
	All  bool   `json:"all,omitempty"` // all accounts of the identity provider
}

// NamesReleased is the response of POST /flotilla/v1/released-names.
type NamesReleased struct {
	Names      []string `json:"names"`      // each goes to the next subject that logs in with it
	Everywhere bool     `json:"everywhere"` // every live node has applied the change
}
