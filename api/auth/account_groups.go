package auth

import (
	"context"
	"crypto/sha256"
	"encoding/binary"
	"maps"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/textfile"
)

// These constants limit the groups of one account.
const (
	maxGroups          = 200
	maxGroupNameLength = 128  // in bytes
	maxProviderGroups  = 5000 // that an identity provider may send for one person; see selectGroups
)

// checkGroupName accepts the names that identity providers use, such as "Domain Admins",
// "/shop/admins" and "org:team". Names are case-sensitive. "*" is refused, because it would look like
// a pattern.
func checkGroupName(name string) error {
	if name == "" || len(name) > maxGroupNameLength || !utf8.ValidString(name) || name != strings.TrimSpace(name) ||
		strings.ContainsFunc(name, func(r rune) bool { return r == '*' || !textfile.IsPrint(r) }) {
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

// omittedGroups holds the fingerprints of the groups that a person is in, but that the account has no room
// for. A fingerprint is too short to prove membership, so it can only take rights away: a rule that comes to
// name such a group restricts the account at once, and grants from the next login on.
type omittedGroups []byte

// groupFingerprint is the start of the SHA-256 of a group's name.
type groupFingerprint uint32

const groupFingerprintSize = 4

func fingerprintGroup(name string) groupFingerprint {
	sum := sha256.Sum256([]byte(name))
	return groupFingerprint(binary.BigEndian.Uint32(sum[:]))
}

// toSet returns nil if no group was omitted.
func (o omittedGroups) toSet() map[groupFingerprint]bool {
	if len(o) == 0 {
		return nil
	}
	set := make(map[groupFingerprint]bool, len(o)/groupFingerprintSize)
	for ; len(o) >= groupFingerprintSize; o = o[groupFingerprintSize:] {
		set[groupFingerprint(binary.BigEndian.Uint32(o))] = true
	}
	return set
}

// selectGroups returns the stored form of the groups that the identity provider has sent. Of more than
// maxGroups, it keeps those that the settings name.
func (a *Authority) selectGroups(sent []string) (kept []string, omitted omittedGroups, err error) {
	// No rule can name a group with an invalid name, so dropping it changes no decision.
	rest := slices.DeleteFunc(slices.Compact(slices.Sorted(slices.Values(sent))), func(group string) bool { return checkGroupName(group) != nil })
	switch {
	case len(rest) <= maxGroups:
		return rest, nil, nil
	case len(rest) > maxProviderGroups:
		return nil, nil, oci.ErrDenied.Because("you are in %d groups, but an account can have at most %d; the identity provider must send only those of this application", len(rest), maxProviderGroups)
	}
	s, err := a.currentSnapshot()
	if err != nil {
		return nil, nil, err
	}
	for _, group := range s.listNamedGroups() {
		if i, isMember := slices.BinarySearch(rest, group); isMember && len(kept) < maxGroups {
			kept = append(kept, group)
			rest = slices.Delete(rest, i, i+1)
		}
	}
	for _, group := range rest {
		omitted = binary.BigEndian.AppendUint32(omitted, uint32(fingerprintGroup(group)))
	}
	slices.Sort(kept)
	return kept, omitted, nil
}

// listNamedGroups returns the groups that the section "login", the access policy and the teams name, in this
// order. A team therefore cannot displace a group that the mesh's administrators rely on.
func (s *snapshot) listNamedGroups() (groups []string) {
	add := func(entries []string) {
		for _, entry := range entries {
			if group, ok := strings.CutPrefix(entry, groupPrefix); ok {
				groups = append(groups, group)
			}
		}
	}
	if s.login != nil {
		groups = slices.Clone(s.login.Admins)
		add(s.login.Who)
	}
	for _, r := range s.document.Rules {
		add(r.Who)
	}
	for _, name := range slices.Sorted(maps.Keys(s.teams)) {
		add(s.teams[name].record.Admins)
		for _, r := range s.teams[name].record.Rules {
			add(r.Who)
		}
	}
	return groups
}

// setGroups replaces the groups of a user or robot. Its tokens and sessions stay valid, and get the
// new rights at once. A team's robot has no groups, because they would take it outside its folder.
func (a *Authority) setGroups(ctx context.Context, actor, name string, groups []string) (_ settings.Result, err error) {
	if groups, err = normalizeGroups(groups); err != nil {
		return settings.Result{}, err
	}
	return a.updatePlan(ctx, actor, func(p *settings.Plan, s *snapshot) error {
		acc := s.accounts[name]
		switch {
		case acc == nil || acc.isBroken:
			return oci.ErrNotFound.Because("there is no account %.80q", name)
		case acc.team != "":
			return oci.ErrUnsupported.Because("%s is a team's robot, so it cannot be in a group; name it in rules as %s%s", name, teamPrefix, acc.team)
		case acc.kind != admin.UserAccount && acc.kind != admin.RobotAccount:
			return oci.ErrUnsupported.Because("the identity provider decides the groups of %s", name)
		case slices.Equal(acc.groups, groups):
			return nil
		}
		rec := acc.recordKeepingTokens()
		rec.Groups = groups
		s.warnOfLiftedRestriction(p, name, rec)
		a.refuseNewUnsafe(p) // the rule for a group may precede a denial of the account
		return stageAccount(p, name, acc, s.rosterRevision, rec)
	})
}

// warnOfLiftedRestriction warns if the named account of s would be allowed more with the groups of next.
func (s *snapshot) warnOfLiftedRestriction(p *settings.Plan, name string, next accountRecord) {
	if rule, ok := s.findLiftedRestriction(name, next.Groups); ok && !next.Admin {
		p.Warnf("this widens access: %s leaves a group, so this rule no longer restricts it: %s; to deny it all access, use flotilla user block NAME", name, rule)
	}
}
