package auth

import (
	"slices"
	"strings"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/settings"
)

func (a *Authority) loadResolver(from settings.Reader) (settings.PatternResolver, error) {
	if a.newResolver == nil {
		return nil, nil
	}
	return a.newResolver(from)
}

// resolvePatterns returns a copy of d, in which the entries that stored lacks have the mesh's names for
// mirrored repositories.
func (a *Authority) resolvePatterns(p *settings.Plan, d, stored Document) (Document, error) {
	resolve, err := a.loadResolver(p)
	if err != nil {
		return d, err
	}
	d.Rules = slices.Clone(d.Rules)
	d.Immutable = slices.Clone(d.Immutable)
	d.Anonymous.Pull = slices.Clone(d.Anonymous.Pull)
	for i, r := range d.Rules {
		d.Rules[i].Repositories = resolve.ResolveRule(p, r.Repositories, slices.ContainsFunc(stored.Rules, r.equals))
	}
	for i, im := range d.Immutable {
		d.Immutable[i].Repositories = resolve.ResolveRule(p, im.Repositories, slices.ContainsFunc(stored.Immutable, im.equals))
	}
	for i, pattern := range d.Anonymous.Pull {
		d.Anonymous.Pull[i] = resolve.ResolveRule(p, []string{pattern}, slices.Contains(stored.Anonymous.Pull, pattern))[0]
	}
	return d, nil
}

func (r Rule) equals(other Rule) bool {
	return slices.Equal(r.Who, other.Who) && slices.Equal(r.Repositories, other.Repositories) && slices.Equal(r.Allow, other.Allow)
}

func (im Immutable) equals(other Immutable) bool {
	return slices.Equal(im.Repositories, other.Repositories) && slices.Equal(im.Tags, other.Tags) && slices.Equal(im.Except, other.Except)
}

// normalizeTeamRules resolves and validates the rules that replace those of t.
func (a *Authority) normalizeTeamRules(p *settings.Plan, t *team, rules []Rule) ([]Rule, error) {
	resolve, err := a.loadResolver(p)
	if err != nil {
		return nil, err
	}
	rules = slices.Clone(rules)
	for i, r := range rules {
		isStored := slices.ContainsFunc(t.record.Rules, r.equals)
		rules[i].Repositories = resolve.ResolveFolderRule(p, "", r.Repositories, isStored)
	}
	return rules, checkTeamRules(t.record.Folder, rules)
}

// belowFolder turns a team's folder into a pattern. As a name, the organization docker.io/acme would be
// taken for the official image docker.io/library/acme.
const belowFolder = "/**"

// resolveFolder returns the folder to store for a team.
func (a *Authority) resolveFolder(p *settings.Plan, e admin.TeamEntry) (string, error) {
	resolve, err := a.loadResolver(p)
	if err != nil || resolve == nil {
		return e.Folder, err
	}
	pattern := e.Folder + belowFolder
	if resolved, _ := resolve(pattern); resolved == pattern { // spares parsing all teams for each entry
		resolve.ResolveRule(p, []string{pattern}, false) // only for its warnings
		return e.Folder, nil
	}
	s, err := a.loadPlannedTeams(p)
	isStored := s.teams[e.Name] != nil && s.teams[e.Name].record.Folder == e.Folder
	return strings.TrimSuffix(resolve.ResolveRule(p, []string{pattern}, isStored)[0], belowFolder), err
}

func (d Document) listRepositoryPatterns() []string {
	patterns := slices.Clone(d.Anonymous.Pull)
	for _, r := range d.Rules {
		patterns = append(patterns, r.Repositories...)
	}
	for _, im := range d.Immutable {
		patterns = append(patterns, im.Repositories...)
	}
	return patterns
}

// listPatternWarnings returns the status warnings about patterns that miss mirrored repositories.
func (a *Authority) listPatternWarnings() []string {
	s, snapshotErr := a.currentSnapshot()
	resolve, err := a.loadResolver(a.settings)
	if snapshotErr != nil || err != nil {
		return nil
	}
	var ofTeams []string
	for _, t := range s.teams {
		ofTeams = append(ofTeams, t.record.Folder+belowFolder)
		ofTeams = append(ofTeams, Document{Rules: t.record.Rules}.listRepositoryPatterns()...)
	}
	return slices.Concat(
		resolve.DescribeUnresolved(s.document.listRepositoryPatterns(), "the access policy", "flotilla get"),
		resolve.DescribeUnresolved(ofTeams, "teams", "flotilla team list --json"),
	)
}
