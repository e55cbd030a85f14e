package auth

import "github.com/flotilla-registry/flotilla/api/oci"

// levelIdentity is the feature level that added teams, groups, auditors, name patterns, e-mail
// addresses as names, and several secrets for one account. An older node refuses the logins of an
// account that it cannot parse, and denies every request if it cannot parse the access policy.
const levelIdentity = 7

// checkIdentityLevel returns ErrUnsupported unless all members have levelIdentity. feature is the
// subject of the message.
func (a *Authority) checkIdentityLevel(feature string) error {
	if a.featureLevel == nil {
		return nil
	}
	return checkLevelForIdentity(a.featureLevel(), feature)
}

func checkLevelForIdentity(level uint32, feature string) error {
	if level < levelIdentity {
		return oci.ErrUnsupported.Because("%s can be used only once all members run this release", feature)
	}
	return nil
}

// checkRecordLevel returns ErrUnsupported if some member could not read this account.
func (a *Authority) checkRecordLevel(name string, rec *accountRecord) error {
	switch {
	case TeamOfRobot(name) != "":
		return a.checkIdentityLevel("teams")
	case !isPlainName(name):
		return a.checkIdentityLevel("e-mail addresses as account names")
	case len(rec.Groups) > 0:
		return a.checkIdentityLevel("groups")
	case len(rec.Secrets) > 0:
		return a.checkIdentityLevel("several secrets for one account")
	}
	return nil
}
