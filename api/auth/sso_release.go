package auth

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

// releasesTable has the accounts that go to the next subject that logs in with their name, with the time
// of the release. Any login of the account ends its release.
func releasesTable() nameTable[time.Time] { return nameTable[time.Time]{"account-released/"} }

// isAbandoned reports whether a single sign-on account has expired so long ago that it may be removed.
func (acc *account) isAbandoned(now time.Time) bool {
	// A short login.lifetime must not destroy passwords earlier.
	return acc.kind == admin.SSOAccount && now.Sub(acc.expiresAt) >= ssoAccountRetention && now.Sub(acc.record.Expires) >= ssoAccountRetention
}

// isHeldForAnother reports whether only a release can give name to the subject owner. That is so while
// another subject has the account, or was the last to have a name that makes an administrator.
func (s *snapshot) isHeldForAnother(name string, owner ssoIdentity, releases map[string]time.Time, now time.Time) bool {
	acc := s.accounts[name]
	if acc == nil {
		former := s.removals[name].Owner
		return former != ssoIdentity{} && former != owner && s.isNamedAsAdministrator(name)
	}
	_, isReleased := releases[name]
	return acc.kind == admin.SSOAccount && acc.record.SSO != owner && !isReleased && (!acc.isAbandoned(now) || s.isNamedAsAdministrator(name))
}

// Release gives each chosen name to the next subject of the identity provider that logs in with it. An
// account keeps its passwords. A name whose account was removed is released only if in.Name names it.
func (m Manager) Release(ctx context.Context, in admin.NameRelease) (out admin.NamesReleased, err error) {
	a := m.authority
	name := toLowerASCII(in.Name)
	if err := m.AllowTeam(Admin, ""); err != nil {
		return out, err
	}
	if in.All == (name != "") {
		return out, oci.ErrUnsupported.Because("give either a name, or all")
	}
	result, err := a.updatePlan(ctx, m.actorName(), func(p *settings.Plan, s *snapshot) error {
		out.Names = []string{}
		if s.accounts[name] == nil && s.removals[name].Owner != (ssoIdentity{}) {
			out.Names = append(out.Names, name)
			return editRemoval(p, name, func(r *removalRecord) { r.Owner = ssoIdentity{} })
		}
		byShard := map[string][]string{}
		for _, other := range slices.Sorted(maps.Keys(s.accounts)) {
			if s.accounts[other].kind == admin.SSOAccount && (other == name || (in.All && !s.isBlocked(other))) {
				shard := usageShardOf(other)
				out.Names, byShard[shard] = append(out.Names, other), append(byShard[shard], other)
			}
		}
		if len(out.Names) == 0 && !in.All {
			return oci.ErrNotFound.Because("no subject of the identity provider holds the name %.80q", name)
		}
		for _, names := range byShard {
			err := releasesTable().edit(p, names[0], func(entries map[string]time.Time) {
				for _, name := range names {
					entries[name] = a.now().UTC().Truncate(time.Second)
				}
			})
			if err != nil {
				return err
			}
		}
		return nil
	})
	if err != nil {
		return admin.NamesReleased{}, err
	}
	out.Everywhere = result.Everywhere
	return out, nil
}

// The status reports a refused subject for refusedSubjectTTL. A node remembers maxRefusedSubjects names.
const (
	refusedSubjectTTL  = 24 * time.Hour
	maxRefusedSubjects = 100
)

// refusedSubjects holds the logins that this node has refused because another subject holds their name.
type refusedSubjects struct {
	mu     sync.Mutex
	byName map[string]refusedSubject
}

type refusedSubject struct {
	owner ssoIdentity
	at    time.Time
}

func (r *refusedSubjects) note(name string, owner ssoIdentity, now time.Time) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.byName == nil {
		r.byName = map[string]refusedSubject{}
	}
	delete(r.byName, name)
	if len(r.byName) >= maxRefusedSubjects {
		delete(r.byName, slices.MinFunc(slices.Collect(maps.Keys(r.byName)), func(x, y string) int { return r.byName[x].at.Compare(r.byName[y].at) }))
	}
	r.byName[name] = refusedSubject{owner, now}
}

func (r *refusedSubjects) listRecent(now time.Time) map[string]refusedSubject {
	r.mu.Lock()
	defer r.mu.Unlock()
	maps.DeleteFunc(r.byName, func(_ string, s refusedSubject) bool { return now.Sub(s.at).Abs() >= refusedSubjectTTL })
	return maps.Clone(r.byName)
}

// listRefusedSubjectWarnings returns a warning while a login that this node has refused would be refused again.
func (a *Authority) listRefusedSubjectWarnings() []string {
	refused := a.refusedSubjects.listRecent(a.now())
	s, err := a.currentSnapshot()
	if err != nil || len(refused) == 0 {
		return nil
	}
	releases, _ := releasesTable().load(a.settings) // after an error, the warning stays
	maps.DeleteFunc(refused, func(name string, r refusedSubject) bool {
		return s.isBlocked(name) || !s.isHeldForAnother(name, r.owner, releases, a.now())
	})
	if len(refused) == 0 {
		return nil
	}
	return []string{fmt.Sprintf("names whose login was refused because another subject of the identity provider holds them: %d; "+
		"the node's log has them; if the provider has changed its subjects, run flotilla user release", len(refused))}
}
