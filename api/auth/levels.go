package auth

import (
	"fmt"
	"slices"
	"strings"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

// hasLevel reports whether all members support a feature level.
func (a *Authority) hasLevel(level uint32) bool {
	return a.featureLevel == nil || a.featureLevel() >= level
}

// checkIdentityLevel returns ErrUnsupported unless all members support the feature level admin.LevelZones.
// feature names the refused feature in the error message.
//
// An older node refuses the logins of an account that it cannot parse, and denies every request if it
// cannot parse the access policy.
func (a *Authority) checkIdentityLevel(feature string) error {
	return a.checkLevel(admin.LevelZones, feature)
}

func (a *Authority) checkLevel(level uint32, feature string) error {
	if !a.hasLevel(level) {
		return oci.ErrUnsupported.Because("%s can be used only once all members run %s", feature, oci.DescribeLevel(level))
	}
	return nil
}

// checkRecordLevel returns ErrUnsupported if some member could not read this account.
func (a *Authority) checkRecordLevel(name string, rec *accountRecord) error {
	switch {
	case TeamOfRobot(name) != "":
		return a.checkIdentityLevel("teams")
	case isExtendedAddress(name):
		return a.checkNameLevel(name)
	case !isPlainName(name):
		return a.checkIdentityLevel("e-mail addresses as account names")
	case len(rec.Groups) > 0:
		return a.checkIdentityLevel("groups")
	case len(rec.Secrets) > 0:
		return a.checkIdentityLevel("several secrets for one account")
	}
	return nil
}

// checkNameLevel returns ErrUnsupported if name is an e-mail address that some member would not accept.
func (a *Authority) checkNameLevel(name string) error {
	if !isExtendedAddress(name) {
		return nil
	}
	return a.checkLevel(admin.LevelLifecycle, fmt.Sprintf("the address %q", name))
}

// checkWhoLevel returns ErrUnsupported if some member could not read the addresses among the entries of
// Rule.Who, or the patterns of addresses.
func (a *Authority) checkWhoLevel(entries []string) error {
	for _, entry := range entries {
		if !strings.Contains(entry, ":") && !isHtpasswdName(strings.ReplaceAll(entry, "*", "x")) {
			return a.checkLevel(admin.LevelLifecycle, fmt.Sprintf("the address %.80q", entry))
		}
	}
	return nil
}

// checkPolicyLevel returns ErrUnsupported if some member could not read this access policy.
func (a *Authority) checkPolicyLevel(d Document) error {
	if d.AddUpRules {
		return a.checkLevel(admin.LevelLifecycle, "addUpRules")
	}
	return a.checkRulesLevel(d.Rules)
}

// checkRulesLevel returns ErrUnsupported if some member could not read these rules.
func (a *Authority) checkRulesLevel(rules []Rule) error {
	for _, r := range rules {
		if err := a.checkWhoLevel(r.Who); err != nil {
			return err
		}
	}
	for _, r := range rules {
		if i := slices.IndexFunc(r.Who, isSelector); i >= 0 {
			return a.checkIdentityLevel(fmt.Sprintf("groups, teams and name patterns, such as %.80q,", r.Who[i]))
		}
		if slices.Contains(r.Allow, Audit.String()) {
			return a.checkIdentityLevel("the action audit")
		}
	}
	return nil
}
