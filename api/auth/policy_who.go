package auth

import (
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

// These are the entries of Rule.Who other than names and name patterns.
const (
	anyAccount  = "*"      // every account, but not anonymous clients
	groupPrefix = "group:" // followed by a group: its members
	teamPrefix  = "team:"  // followed by a team or a pattern of teams: their robots
)

// ruleSubject holds the attributes of an account that Rule.Who is matched against. The zero value is an
// anonymous client.
type ruleSubject struct {
	name   string
	groups []string
	team   string // the team whose robot this is, if any

	omittedGroups map[groupFingerprint]bool
}

// whoMatcher is a compiled Rule.Who.
type whoMatcher struct {
	matchesAnyAccount bool
	hasSelectors      bool // spares the common rule, which has only names, the other comparisons
	names, groups     map[string]bool
	namePatterns      []string
	teamPatterns      []string
	groupFingerprints []groupFingerprint
}

func compileWho(entries []string) whoMatcher {
	m := whoMatcher{names: map[string]bool{}, groups: map[string]bool{}, hasSelectors: slices.ContainsFunc(entries, isSelector)}
	for _, entry := range entries {
		if group, ok := strings.CutPrefix(entry, groupPrefix); ok {
			m.groups[group], m.groupFingerprints = true, append(m.groupFingerprints, fingerprintGroup(group))
		} else if team, ok := strings.CutPrefix(entry, teamPrefix); ok {
			m.teamPatterns = append(m.teamPatterns, team)
		} else if entry == anyAccount {
			m.matchesAnyAccount = true
		} else if strings.Contains(entry, "*") {
			m.namePatterns = append(m.namePatterns, entry)
		} else {
			m.names[entry] = true
		}
	}
	return m
}

// matches reports whether any entry matches an account.
func (m *whoMatcher) matches(who ruleSubject) bool {
	if who.name == "" {
		return false
	}
	if m.matchesAnyAccount || m.names[who.name] {
		return true
	}
	return m.hasSelectors && (matchAnyName(m.namePatterns, who.name) || m.matchesTeam(who) ||
		slices.ContainsFunc(who.groups, func(group string) bool { return m.groups[group] }))
}

// matchesOmittedGroup reports whether an entry may name one of the account's omittedGroups.
func (m *whoMatcher) matchesOmittedGroup(who ruleSubject) bool {
	return who.omittedGroups != nil && slices.ContainsFunc(m.groupFingerprints, func(f groupFingerprint) bool { return who.omittedGroups[f] })
}

// matchesTeam reports whether an entry with teamPrefix matches an account.
func (m *whoMatcher) matchesTeam(who ruleSubject) bool {
	return who.team != "" && matchAnyName(m.teamPatterns, who.team)
}

func matchAnyName(patterns []string, name string) bool {
	return slices.ContainsFunc(patterns, func(pattern string) bool { return oci.MatchTag(pattern, name) })
}

// isSelector reports whether an entry of Rule.Who is a group, a team or a name pattern.
func isSelector(entry string) bool { return entry != anyAccount && strings.ContainsAny(entry, ":*") }

// checkWhoEntry validates an entry of Rule.Who.
func checkWhoEntry(entry string) error {
	example := strings.ReplaceAll(entry, "*", "x") // a name that a pattern matches
	switch {
	case entry == anonymousName:
		return errors.New("clients without an account have a section of their own, anonymous")
	case strings.HasPrefix(entry, groupPrefix):
		if checkGroupName(entry[len(groupPrefix):]) != nil {
			return fmt.Errorf("a group name has 1 to %d printable characters other than *, without spaces at either end", maxGroupNameLength)
		}
	case strings.Contains(entry, "**"):
		return errors.New("use * for names; ** is for repositories")
	case strings.HasPrefix(entry, teamPrefix):
		if !isPlainName(example[len(teamPrefix):]) {
			return errors.New("a team name has only lower-case letters, digits, . _ and -")
		}
	case !isValidLoginName(example):
		return fmt.Errorf("invalid account name: %s", loginNameHint)
	}
	return nil
}

// isCapitalizedAddress reports whether an entry of Rule.Who is an e-mail address, or a pattern of them,
// with capital letters. Identity providers show addresses so, but the mesh stores them in lower case.
func isCapitalizedAddress(entry string) bool {
	return !strings.HasPrefix(entry, groupPrefix) && strings.Contains(entry, "@") && entry != toLowerASCII(entry)
}

func describeCapitalizedAddress(entry string) string {
	return fmt.Sprintf("%s has capital letters, so it matches only accounts of htpasswd files; for the mesh's accounts, write %s", entry, toLowerASCII(entry))
}

// formatList formats a list for one line of a diff. It quotes entries that contain commas, brackets or
// quotes. Different lists must give different lines, because applying a document skips a setting whose line
// is unchanged.
func formatList(entries []string) string {
	entries = slices.Clone(entries)
	for i, entry := range entries {
		if strings.ContainsAny(entry, `,[]"`) {
			entries[i] = strconv.Quote(entry)
		}
	}
	return "[" + strings.Join(entries, ", ") + "]"
}
