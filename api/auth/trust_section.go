package auth

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

// TrustSection returns the section "trust" of the configuration document. It must come before the
// accounts, because a robot that it names needs no secret.
func (a *Authority) TrustSection() settings.Section {
	return trustSection{settings.ListSection("trust", trustList{a}), a}
}

// trustSection adds the checks of the whole list, and of the whole plan, to a trustList.
type trustSection struct {
	settings.Section
	authority *Authority
}

// NewDraft implements settings.Section.
func (s trustSection) NewDraft() settings.Draft {
	draft := s.Section.NewDraft()
	entries, stageEntries := draft.Fields["trust"].(*[]admin.TrustEntry), draft.Stage
	draft.Stage = func(ctx context.Context, p *settings.Plan, src *settings.Source) ([]string, error) {
		if err := CheckTrustEntries(src, *entries); err != nil {
			return nil, err
		}
		lines, err := stageEntries(ctx, p, src)
		if err != nil {
			return nil, err
		}
		warnOfSubjectsWithoutIDs(p, *entries)
		return lines, s.authority.stageKeyChanges(p)
	}
	draft.Verify = func(p *settings.Plan, src *settings.Source) error {
		return src.Locate("trust", s.authority.verifyTrustChanges(p))
	}
	return draft
}

// warnOfSubjectsWithoutIDs warns of subjects such as repo:acme/*. GitHub gives new, renamed and transferred
// repositories subjects such as repo:acme@1/app@2:ref:refs/heads/main, which they do not match.
func warnOfSubjectsWithoutIDs(p *settings.Plan, entries []admin.TrustEntry) {
	for i, e := range entries {
		j := slices.IndexFunc(e.Robots, func(r admin.TrustedRobot) bool {
			owner, _, hasRepository := strings.Cut(r.Claims["sub"], "/")
			return hasRepository && strings.HasPrefix(owner, "repo:") && !strings.Contains(owner, "@")
		})
		if e.Issuer == gitHubIssuer && j >= 0 {
			p.Warnf("trust[%d].robots[%d]: the subjects of new GitHub repositories contain IDs, as in repo:acme@1/app@2, and do not match %q; "+
				"use the claim repository_id or repository_owner_id", i, j, e.Robots[j].Claims["sub"])
		}
	}
}

// stageKeyChanges stages the removal of fetched keys that no entry needs any more, and schedules a key fetch
// for new or changed issuers after the commit.
func (a *Authority) stageKeyChanges(p *settings.Plan) error {
	before, after, err := a.snapshotsBeforeAndAfter(p)
	if err != nil {
		return err
	}
	unused := maps.Clone(after.trust.fetched)
	var changed []string
	for _, issuer := range after.trust.issuersWithFetchedKeys() {
		delete(unused, issuer.settingKey)
		if old := before.trust.issuers[issuer.name]; old == nil || !old.isFetched || old.ca != issuer.ca {
			changed = append(changed, issuer.name)
		}
	}
	for key := range unused {
		p.Stage(settings.Change{Key: key})
	}
	if len(changed) > 0 {
		p.AfterCommit(func(ctx context.Context, result *settings.Result) error {
			result.Warnings = append(result.Warnings, a.requestKeysOfNewIssuers(ctx, changed)...)
			return nil
		})
	}
	return nil
}

// verifyTrustChanges refuses a plan whose trust entries would open the mesh, or close it to everybody.
// A missing robot is only a warning, so that an export stays valid after a robot's removal.
func (a *Authority) verifyTrustChanges(p *settings.Plan) error {
	before, after, err := a.snapshotsBeforeAndAfter(p)
	switch {
	case err != nil:
		return err
	case before.trust.isConfigured && a.hasNoAccounts(after):
		return oci.ErrConflict.Because("the mesh has no account, so without trust entries anyone could do everything; add an account first")
	case a.hasNoAccounts(before) && after.trust.isConfigured && len(after.accounts) == 0:
		return oci.ErrConflict.Because("with trust entries every client must log in, but the mesh has no account; list the robots under robots")
	}
	for _, name := range after.trust.robotNames() {
		switch acc := after.accounts[name]; {
		case acc == nil && TeamOfRobot(name) != "":
			p.Warnf("trust names %s, but its team has no such robot", name)
		case acc == nil || acc.kind != admin.RobotAccount:
			p.Warnf("trust names %s, but there is no such robot; add it under robots, where it needs no secret", name)
		case acc.isAdmin:
			p.Warnf("the robot %s is an administrator, so the tokens that trust accepts for it may do everything", name)
		}
	}
	return nil
}

// isTrustedRobot reports whether a trust entry names the robot once the plan is committed.
func isTrustedRobot(p *settings.Plan, name string) bool {
	entries, _ := trustList{}.List(p) // after an error the robot needs a secret, like any other
	return slices.ContainsFunc(entries, func(e admin.TrustEntry) bool {
		return slices.ContainsFunc(e.Robots, func(r admin.TrustedRobot) bool { return r.Robot == name })
	})
}

// trustList implements settings.Kind for trust entries.
type trustList struct{ authority *Authority }

func trustTable() settings.Table[admin.TrustEntry] {
	return settings.Table[admin.TrustEntry]{Prefix: trustEntryPrefix, Noun: "trust entries", Max: maxTrustEntries}
}

// List implements settings.Kind.
func (trustList) List(p *settings.Plan) ([]admin.TrustEntry, error) {
	return settings.Compile(trustTable(), p, func(row settings.Row[admin.TrustEntry]) (admin.TrustEntry, error) { return row.Value, nil })
}

// Normalize implements settings.Kind.
func (trustList) Normalize(_ *settings.Plan, e admin.TrustEntry) (admin.TrustEntry, error) {
	return normalizeTrustEntry(e)
}

// Describe implements settings.Kind. The identity starts with the issuer, by which exports are sorted.
func (trustList) Describe(e admin.TrustEntry) (id, line string) {
	return e.Issuer + " " + trustEntryID(e), describeTrustEntry(e)
}

// Put implements settings.Kind.
func (l trustList) Put(_ context.Context, p *settings.Plan, e admin.TrustEntry) error {
	return trustTable().Put(p, trustEntryID(e), e)
}

// Delete implements settings.Kind.
func (trustList) Delete(_ context.Context, p *settings.Plan, e admin.TrustEntry) error {
	return trustTable().Delete(p, trustEntryID(e))
}

func describeTrustEntry(e admin.TrustEntry) string {
	var line strings.Builder
	fmt.Fprintf(&line, "trust: %s, audience %q", e.Issuer, e.Audience)
	if e.Keys != "" {
		line.WriteString(", keys " + shortHash(e.Keys)[:16])
	}
	if e.CA != "" {
		line.WriteString(", ca " + shortHash(e.CA)[:16])
	}
	if e.PasswordLifetime != "" {
		line.WriteString(", passwords for " + e.PasswordLifetime)
	}
	for _, r := range e.Robots {
		fmt.Fprintf(&line, "; robot %s if %s", r.Robot, describeClaims(r.Claims))
	}
	return line.String()
}

// describeClaims formats claims in sorted order. Different claims never give the same text, so the text can
// identify them.
func describeClaims(claims map[string]string) string {
	var parts []string
	for _, name := range slices.Sorted(maps.Keys(claims)) {
		parts = append(parts, fmt.Sprintf("%q is %q", name, claims[name]))
	}
	return strings.Join(parts, " and ")
}
