package auth

import (
	"context"
	"slices"
	"strings"
	"unicode"
	"unicode/utf8"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/oci"
	"github.com/flotilla-registry/flotilla/api/settings"
)

// These constants limit the groups of one account.
const (
	maxGroups          = 200
	maxGroupNameLength = 128 // in bytes
)

// checkGroupName accepts the names that identity providers use, such as "Domain Admins",
// "/shop/admins" and "org:team". Names are case-sensitive. "*" is refused, because it would look like
// a pattern.
func checkGroupName(name string) error {
	if name == "" || len(name) > maxGroupNameLength || !utf8.ValidString(name) || name != strings.TrimSpace(name) ||
		strings.ContainsFunc(name, func(r rune) bool { return r == '*' || !unicode.IsPrint(r) }) {
		return oci.ErrUnsupported.Because("invalid group name %.80q: use 1 to %d printable characters other than *, without spaces at either end", name, maxGroupNameLength)
	}
	return nil
}

// normalizeGroups validates groups, and returns them in the stored form: sorted and without repeats.
func normalizeGroups(groups []string) ([]string, error) {
	groups = slices.Compact(slices.Sorted(slices.Values(groups)))
	if len(groups) > maxGroups {
		return nil, oci.ErrUnsupported.Because("%d groups, but an account can have at most %d", len(groups), maxGroups)
	}
	for _, group := range groups {
		if err := checkGroupName(group); err != nil {
			return nil, err
		}
	}
	return groups, nil
}

// SetGroups replaces the groups of a user or robot. Its tokens and sessions stay valid, and get the
// new rights at once. A team's robot has no groups, because they would take it outside its folder.
func (a *Authority) SetGroups(ctx context.Context, actor, name string, groups []string) (everywhere bool, err error) {
	if groups, err = normalizeGroups(groups); err != nil {
		return false, err
	}
	return a.updateSettings(ctx, actor, func(s *snapshot) ([]settings.Change, error) {
		acc := s.accounts[name]
		switch {
		case acc == nil || acc.isBroken:
			return nil, oci.ErrNotFound.Because("there is no account %.80q", name)
		case acc.team != "":
			return nil, oci.ErrUnsupported.Because("%s is a team's robot, so it cannot be in a group; name it in rules as %s%s", name, teamPrefix, acc.team)
		case acc.kind != admin.UserAccount && acc.kind != admin.RobotAccount:
			return nil, oci.ErrUnsupported.Because("the identity provider decides the groups of %s", name)
		case slices.Equal(acc.groups, groups):
			return nil, nil
		}
		rec := acc.recordKeepingTokens()
		rec.Groups = groups
		if err := a.checkRecordLevel(name, &rec); err != nil {
			return nil, err
		}
		return accountAndRosterChanges(s.rosterRevision, name, acc.revision, &rec)
	})
}
