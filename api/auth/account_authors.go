package auth

import (
	"crypto/sha256"
	"encoding/hex"
	"maps"
	"slices"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/settings"
)

// authorRecord tells who added a user or robot, and who set each of its stored secrets. Names are those of
// ActorName.
type authorRecord struct {
	AddedBy string    `json:"addedBy,omitempty"`
	Added   time.Time `json:"added,omitzero"` // see admin.Account.Added
	// Secrets has the fingerprints of hashes as keys, so that a secret that was stored without an update
	// of this record is not credited to the author of an earlier one.
	Secrets map[string]string `json:"secrets,omitempty"`
}

func authorsTable() nameTable[authorRecord] { return nameTable[authorRecord]{"account-author/"} }

func fingerprintHash(hash string) string {
	sum := sha256.Sum256([]byte(hash))
	return hex.EncodeToString(sum[:4])
}

// listFingerprints returns the fingerprints of the account's secrets, beginning with the current one.
func (rec accountRecord) listFingerprints() []string {
	all := []string{fingerprintHash(rec.Hash)}
	for _, secret := range rec.Secrets {
		all = append(all, fingerprintHash(secret.Hash))
	}
	return all
}

// stageAuthor records the plan's actor as the author of rec's current secret, and of the account if replaced is nil.
func stageAuthor(p *settings.Plan, name string, rec accountRecord, replaced *account) error {
	return authorsTable().edit(p, name, func(entries map[string]authorRecord) {
		old := entries[name]
		fingerprints := rec.listFingerprints()
		next := authorRecord{AddedBy: old.AddedBy, Added: old.Added, Secrets: map[string]string{fingerprints[0]: p.Actor()}}
		if replaced == nil {
			next.AddedBy = p.Actor()
			next.Added = time.Time{}
		} else if next.Added.IsZero() {
			next.Added = replaced.createdAt
		}
		for _, kept := range fingerprints[1:] {
			if by, ok := old.Secrets[kept]; ok {
				next.Secrets[kept] = by
			}
		}
		entries[name] = next
	})
}

// findHandover returns what keeps working without the accounts that have name in any letter case. It follows
// the accounts that name has made, because their secrets may have served to make further ones.
func (a *Authority) findHandover(s *snapshot, name string) (h admin.Handover, err error) {
	authors, err := authorsTable().load(a.settings)
	if err != nil {
		return h, err
	}
	name = toLowerASCII(name)
	others := slices.DeleteFunc(slices.Sorted(maps.Keys(s.accounts)), func(other string) bool { return other == name || authors[other].Secrets == nil })
	for suspects := []string{name}; len(suspects) > 0; suspects = suspects[1:] {
		isSuspect := func(actor string) bool { return toLowerASCII(actor) == ActorName(suspects[0]) }
		var reached []string
		for _, other := range others {
			acc, by := s.accounts[other], authors[other]
			knowsSecret := slices.ContainsFunc(acc.record.listFingerprints(), func(f string) bool { return isSuspect(by.Secrets[f]) })
			if !knowsSecret && !isSuspect(by.AddedBy) {
				continue
			}
			entry := admin.AuthoredAccount{Name: other, Kind: acc.kind, Admin: acc.isAdmin || s.policy.adminActionFromRules(other) != 0, By: suspects[0], KnowsSecret: knowsSecret}
			h.Accounts = append(h.Accounts, entry)
			reached = append(reached, other)
			if acc.team == "" { // a team's robot makes no accounts
				suspects = append(suspects, other)
			}
		}
		others = slices.DeleteFunc(others, func(other string) bool { _, ok := slices.BinarySearch(reached, other); return ok })
	}
	for other, acc := range s.accounts {
		if other != name && acc.kind == admin.RobotAccount && authors[other].Secrets[fingerprintHash(acc.record.Hash)] == "" {
			h.UnknownAuthors++
		}
	}
	for _, teamName := range slices.Sorted(maps.Keys(s.teams)) {
		t := s.teams[teamName]
		if t.isAdministeredBy(s.policy.subjectOf(name)) || slices.ContainsFunc(t.record.Admins, func(entry string) bool { return toLowerASCII(entry) == name }) {
			h.Teams = append(h.Teams, teamName)
		}
	}
	if a.listGrants == nil {
		return h, nil
	}
	grants, err := a.listGrants()
	addGrants(&h, name, grants)
	return h, err
}

// addGrants adds the grants that name or the accounts of h have made. The entries of one grant must be adjacent.
func addGrants(h *admin.Handover, name string, grants []admin.AuthoredGrant) {
	isSuspect := map[string]bool{ActorName(name): true}
	for _, acc := range h.Accounts {
		isSuspect[ActorName(acc.Name)] = true
	}
	for _, grant := range grants {
		if grant.By == "" {
			h.UnknownGrants++
		} else if isSuspect[toLowerASCII(grant.By)] {
			h.Grants = append(h.Grants, grant)
		}
	}
	h.Grants = slices.CompactFunc(h.Grants, func(a, b admin.AuthoredGrant) bool { return a.Kind == b.Kind && a.Name == b.Name })
}
