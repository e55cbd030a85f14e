package auth

import (
	"maps"
	"slices"
)

// ExternalLogins names the servers outside the mesh that can let a client in. A setting that this node
// cannot read is omitted.
type ExternalLogins struct {
	Provider    string   // the issuer of single sign-on, or ""
	Trusted     []string // the issuers whose tokens can log in as robots, sorted
	TokenServer string   // the issuer of the token server's tokens, or ""
}

// DescribeExternalLogins returns part of the configuration, so only administrators and auditors may see it.
func (a *Authority) DescribeExternalLogins() (logins ExternalLogins, err error) {
	s, err := a.currentSnapshot()
	if err != nil {
		return logins, err
	}
	logins.Trusted = slices.Sorted(maps.Keys(s.trust.issuers))
	if s.login != nil {
		logins.Provider = s.login.Issuer
	}
	if s.tokenServer != nil {
		logins.TokenServer = s.tokenServer.config.Issuer
	}
	return logins, nil
}

// hasExternalLogin reports whether the mesh has single sign-on, trusted issuers or a token server. Each of
// them keeps it closed, even without accounts.
func (s *snapshot) hasExternalLogin() bool {
	return s.login != nil || s.trust.isConfigured || s.tokenServer != nil
}
