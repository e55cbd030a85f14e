package admin

import "time"

// Login is the section "login" of the configuration document: the OpenID Connect provider through
// which people log in. The zero value turns single sign-on off.
type Login struct {
	Issuer string `json:"issuer,omitempty" yaml:"issuer,omitempty"`
	Client string `json:"client,omitempty" yaml:"client,omitempty"`
	Secret string `json:"secret,omitempty" yaml:"secret,omitempty"` // empty keeps the stored secret; never exported
	CA     string `json:"ca,omitempty" yaml:"ca,omitempty"`         // certificates in PEM to trust in addition to the system's

	Name   string   `json:"name,omitempty" yaml:"name,omitempty"`     // the claim with the account's name; empty means email
	Groups string   `json:"groups,omitempty" yaml:"groups,omitempty"` // the claim with its groups; empty for none
	Scopes []string `json:"scopes,omitempty" yaml:"scopes,flow,omitempty"`
	// TrustNames accepts an address as a name although the provider does not call it verified.
	TrustNames bool `json:"trustNames,omitempty" yaml:"trustNames,omitempty"`

	Who    []string `json:"who,omitempty" yaml:"who,flow,omitempty"`       // who may log in, as in a rule; empty means everyone
	Admins []string `json:"admins,omitempty" yaml:"admins,flow,omitempty"` // groups whose members are administrators

	// Lifetime is how long an account and its passwords are valid after a login. Zero means 30 days.
	Lifetime time.Duration `json:"lifetime,omitempty" yaml:"lifetime,omitempty"`
}
