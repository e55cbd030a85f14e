package auth

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

// An account can be all that restricts other credentials of its name. It gives a client certificate its
// groups and its expiry, and it hides a line of an htpasswd file. Its removal is therefore remembered,
// and ends those credentials too.

// maxRemovalsPerShard lets the mesh remember 6,400 removed names.
const maxRemovalsPerShard = 100

// removalRecord is the record that the mesh keeps of a removed account.
type removalRecord struct {
	At              time.Time `json:"at"`
	EndsCertificate bool      `json:"certificate,omitempty"`
	EndsHtpasswd    bool      `json:"htpasswd,omitempty"`
	// Owner is set if the account was one of the identity provider, and was named as an administrator.
	Owner ssoIdentity `json:"owner,omitzero"`
}

func removalsTable() nameTable[removalRecord] { return nameTable[removalRecord]{"account-removed/"} }

// removalMarker returns a write of an empty shard of removalsTable, to which no name belongs. Its revision dates a
// removal that leaves no record, for WithdrawalRevision.
func removalMarker() settings.Change {
	return settings.Change{Key: removalsTable().prefix + "latest", Value: []byte("{}")}
}

var errAccountRemoved = oci.ErrUnauthorized.Because("the account of this name was removed; an administrator can add it again, or allow the name with flotilla user unblock NAME")

// isEndedByRemoval reports whether name belonged to a removed account, and must therefore not log in as
// acc. acc is nil for a client certificate that has no account.
func (s *snapshot) isEndedByRemoval(name string, acc *account) bool {
	if acc == nil {
		return s.removals[name].EndsCertificate
	}
	return acc.kind == admin.FileAccount && s.removals[name].EndsHtpasswd
}

// stageAccountRemoval stages the removal of an account, with all that is stored about it. It leaves the
// roster to the caller. owner is the result of findOwnerToRemember, which is zero for users and robots.
func (a *Authority) stageAccountRemoval(p *settings.Plan, name string, acc *account, owner ssoIdentity) error {
	p.Stage(settings.Change{Key: accountPrefix + name, If: &acc.revision})
	rec := removalRecord{At: a.now().UTC().Truncate(time.Second), EndsCertificate: isPlainName(name), Owner: owner}
	switch {
	case acc.kind == admin.SSOAccount: // it hides no line of an htpasswd file
	case TeamOfRobot(name) == "":
		rec.EndsHtpasswd = true
	case a.htpasswd != nil: // a record for every robot would let a team push out all other records
		_, rec.EndsHtpasswd = a.htpasswd.accounts(a.now())[name]
	}
	if rec.isEmpty() {
		p.Stage(removalMarker())
	}
	return cmp.Or(authorsTable().remove(p, name), releasesTable().remove(p, name), removalsTable().edit(p, name, func(entries map[string]removalRecord) {
		rec.EndsHtpasswd = rec.EndsHtpasswd || entries[name].EndsHtpasswd
		delete(entries, name)
		if rec.isEmpty() {
			return
		}
		if len(entries) >= maxRemovalsPerShard {
			delete(entries, slices.MinFunc(slices.Sorted(maps.Keys(entries)), func(x, y string) int { return entries[x].compareWorth(entries[y]) }))
		}
		entries[name] = rec
	}))
}

func (r removalRecord) isEmpty() bool {
	return !r.EndsCertificate && !r.EndsHtpasswd && r.Owner == ssoIdentity{}
}

// compareWorth orders records by how much depends on them. Those that any user of the identity provider
// can cause, by taking another name, count least.
func (r removalRecord) compareWorth(other removalRecord) int {
	rank := func(r removalRecord) int {
		switch {
		case r.Owner != ssoIdentity{}:
			return 2
		case r.EndsHtpasswd:
			return 1
		}
		return 0
	}
	return cmp.Or(rank(r)-rank(other), r.At.Compare(other.At))
}

// editRemoval changes the record of a removed name, and deletes it once it is empty.
func editRemoval(p *settings.Plan, name string, change func(*removalRecord)) error {
	return removalsTable().edit(p, name, func(entries map[string]removalRecord) {
		rec := entries[name]
		change(&rec)
		entries[name] = rec
		if rec.isEmpty() {
			delete(entries, name)
		}
	})
}

// stageNewAccount stages the changes that accompany a new user or robot. A removalRecord of its name
// stays, and has no effect while the account exists.
func stageNewAccount(p *settings.Plan, name string, rec accountRecord) error {
	reset, err := changesToResetLastUse(p, name)
	p.Stage(reset...)
	return cmp.Or(err, stageAuthor(p, name, rec, nil))
}

// findOwnerToRemember returns the removalRecord.Owner for an account of s.
func (s *snapshot) findOwnerToRemember(name string) ssoIdentity {
	if !s.isNamedAsAdministrator(name) {
		return ssoIdentity{}
	}
	return s.accounts[name].record.SSO
}

// isNamedAsAdministrator reports whether the name alone, without a group, lets its account administer a
// team, or administer or audit the mesh.
func (s *snapshot) isNamedAsAdministrator(name string) bool {
	for _, t := range s.teams {
		if t.admins.names[name] {
			return true
		}
	}
	return slices.ContainsFunc(s.policy.rules, func(r compiledRule) bool { return r.allow&(Admin|Audit) != 0 && r.who.names[name] })
}
