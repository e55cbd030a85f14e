package audit

import (
	"slices"
	"strings"

	"github.com/flotilla-registry/flotilla/api/admin"
)

// AccountPrefix starts the key of an account.
const AccountPrefix = "auth/account/"

const policyKey = "auth/policy"

// isBookkeeping reports whether key holds the mesh's own state, which a request changes only as a side effect.
func isBookkeeping(key string) bool {
	return hasAnyPrefix(key,
		"auth/roster", "auth/trust/keys/", "session/", "account-use/", "account-author/", "account-removed/",
		"apply/", "apply-unreadable/", "block-clock/", "retention-progress/", "running/", "running-days/", "~", "!survive-default",
		"!removed-nodes",
		"synced/", "followed/", "upstream-private/", "upstream-deleted/", "edge-usage/", "edge-cost/", "edge-ledger/", "site-pin-versions/",
		"edge-link/",                            // a timer renews it each minute
		"summary/", "sent/", "run/", "removed/", // site records
	)
}

// treatmentOfSetting returns the treatment of the whole value under key.
func treatmentOfSetting(key string) treatment {
	switch {
	case strings.HasPrefix(key, "account-released/"): // times by the names of accounts
		return showEntries
	case strings.HasPrefix(key, "block-lifted/"): // a digest
		return showText
	}
	return showFields
}

// rank orders the changes of a diff, so that a diff that is too long loses those that cannot widen access.
type rank int

const (
	rankAnonymous rank = iota // what needs no login
	rankPolicy                // rules grant access both by being added and by being removed
	rankIdentity              // accounts, teams and ways to log in
	rankOther                 // also every kind that this package does not know
	rankBulk                  // pins and removed accounts; their values may be cut
)

func rankOf(c admin.AuditChange) rank {
	switch {
	case c.Key == "!open", c.Key == policyKey && strings.HasPrefix(c.Field, "anonymous"):
		return rankAnonymous
	case c.Key == policyKey:
		return rankPolicy
	case hasAnyPrefix(c.Key, "pin/", "site-pin/"), strings.HasPrefix(c.Key, AccountPrefix) && c.Field == "" && c.After == "":
		return rankBulk
	case hasAnyPrefix(c.Key, "auth/", "account-"):
		return rankIdentity
	}
	return rankOther
}

func hasAnyPrefix(s string, prefixes ...string) bool {
	return slices.ContainsFunc(prefixes, func(prefix string) bool { return strings.HasPrefix(s, prefix) })
}
