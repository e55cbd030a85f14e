package auth

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"slices"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

// compiledPolicy is a Document prepared for evaluating requests. The zero value allows nothing,
// except to administrators.
type compiledPolicy struct {
	rules     []compiledRule
	addsUp    bool // see Document.AddUpRules
	anonymous []oci.Pattern
	immutable []immutableRule
	isBroken  bool // the stored document cannot be parsed

	lookupAccount func(name string) (*account, bool) // gives the groups and team of the account that logs in with a name
	teamsByFolder map[string]*team
}

type compiledRule struct {
	who            whoMatcher
	team           string // the team that has the rule; empty in the access policy
	repositories   []oci.Pattern
	allow          Action
	coversAllRepos bool // the rule has the pattern "**", so it can grant Admin and Audit
}

type immutableRule struct {
	repositories []oci.Pattern
	tags, except []string
}

// parsePolicy parses the stored access policy. If that fails, for example because a newer version
// wrote it, the returned policy allows nothing and makes every tag immutable.
func parsePolicy(value []byte) (Document, *compiledPolicy, error) {
	var d Document
	err := decodeStrictJSON(value, &d)
	if err == nil {
		err = d.Check()
	}
	if err != nil {
		return Document{}, &compiledPolicy{isBroken: true}, err
	}
	return d, compilePolicy(d), nil
}

// decodeStrictJSON decodes exactly one JSON value, and rejects unknown fields.
func decodeStrictJSON(b []byte, into any) error {
	dec := json.NewDecoder(bytes.NewReader(b))
	dec.DisallowUnknownFields()
	if err := dec.Decode(into); err != nil {
		return fmt.Errorf("decode: %w", err)
	}
	if _, err := dec.Token(); !errors.Is(err, io.EOF) {
		return errors.New("decode: more than one value")
	}
	return nil
}

// compilePolicy prepares a document that has passed Check.
func compilePolicy(d Document) *compiledPolicy {
	p := &compiledPolicy{rules: compileRules("", d.Rules), addsUp: d.AddUpRules, anonymous: parsePatterns(d.Anonymous.Pull)}
	for _, im := range d.Immutable {
		p.immutable = append(p.immutable, immutableRule{parsePatterns(im.Repositories), im.Tags, im.Except})
	}
	return p
}

// compileRules prepares the valid rules of a team, or those of the access policy if team is empty.
func compileRules(team string, rules []Rule) (compiled []compiledRule) {
	for _, r := range rules {
		c := compiledRule{who: compileWho(r.Who), team: team, repositories: parsePatterns(r.Repositories), coversAllRepos: slices.Contains(r.Repositories, "**")}
		for _, name := range r.Allow {
			c.allow |= 1 << slices.Index(actionNames[:], name)
		}
		compiled = append(compiled, c)
	}
	return compiled
}

// attachAccountsAndTeams gives the policy access to the accounts and teams of the same snapshot. If the
// policy is unreadable, teams grant nothing, because the policy may have rules that override theirs.
func (p *compiledPolicy) attachAccountsAndTeams(lookupAccount func(name string) (*account, bool), teams map[string]*team) {
	p.lookupAccount = lookupAccount
	p.teamsByFolder = map[string]*team{}
	for _, t := range teams {
		if !t.isBroken && !p.isBroken {
			p.teamsByFolder[t.record.Folder] = t
		}
	}
}

// subjectOf returns the attributes by which rules match the named account: its name, groups and team.
func (p *compiledPolicy) subjectOf(name string) ruleSubject {
	if acc, ok := p.lookupAccount(name); ok {
		return ruleSubject{name: name, groups: acc.groups, team: acc.team, omittedGroups: acc.omittedGroups}
	}
	return ruleSubject{name: name}
}

func parsePatterns(texts []string) []oci.Pattern {
	var out []oci.Pattern
	for _, text := range texts {
		if p, err := oci.ParsePattern(text); err == nil { // Check has already rejected invalid patterns
			out = append(out, p)
		}
	}
	return out
}

// matchAny reports whether any of the patterns matches a name that was split with oci.Components.
func matchAny(patterns []oci.Pattern, name []string) bool {
	return slices.ContainsFunc(patterns, func(p oci.Pattern) bool { return p.Match(name) })
}

// matchesAccount reports whether the rule applies to an account. A team's administrators choose the names of
// its robots, so rules from outside the team grant such a robot rights only through a teamPrefix entry, never
// by name or "*". A rule that allows nothing matches by any kind of entry, and by an omitted group.
func (r *compiledRule) matchesAccount(who ruleSubject) bool {
	if who.team != "" && who.team != r.team && r.allow != 0 {
		return r.who.matchesTeam(who)
	}
	return r.who.matches(who) || (r.allow == 0 && r.who.matchesOmittedGroup(who))
}

// filterRulesFor returns a copy of the policy with only the rules that can affect the account.
func (p *compiledPolicy) filterRulesFor(name string) *compiledPolicy {
	filtered := *p
	who := p.subjectOf(name)
	filtered.rules = slices.DeleteFunc(slices.Clone(p.rules), func(r compiledRule) bool { return !r.matchesAccount(who) && !r.who.matchesOmittedGroup(who) })
	return &filtered
}

// allowedActions returns the actions that an account may perform on a repository, plus Admin and Audit
// if it has them. An empty name means an anonymous client.
func (p *compiledPolicy) allowedActions(name string, isAdmin bool, repo string) Action {
	if isAdmin {
		return repositoryActions | Admin | Audit
	}
	return p.evaluate(name, repo).actions()
}

// evaluation holds the sources of an account's rights in a repository. Requests and the access check
// use the same evaluation, so they cannot disagree. The index of a rule is -1 if none matches.
type evaluation struct {
	meshRule     int // the rule of the access policy that decides; see applyRules
	fromMeshRule Action

	meshWideRule int    // likewise, among the rules for "**"
	meshWide     Action // Admin and Audit, as those rules grant them

	team             *team // the team that has the repository; may be nil
	teamRule         int   // its first matching rule; -1 for its administrators
	fromTeam         Action
	isTeamOverridden bool // meshRule allows nothing, so the team grants nothing either

	fromAnonymous Action
}

// fromAuditRule returns List if the account is an auditor, because auditors may list every repository.
// Otherwise it returns 0.
func (e evaluation) fromAuditRule() Action {
	if e.meshWide.includes(Audit) {
		return List
	}
	return 0
}

func (e evaluation) actions() Action {
	act := e.fromMeshRule | e.meshWide | e.fromTeam | e.fromAnonymous | e.fromAuditRule()
	if act.includes(Admin) {
		act |= Audit
	}
	return act
}

// evaluate finds the rules that apply to the named account on repo, and the actions that each of them grants.
// It ignores the account's admin flag, which the caller must check. An empty name means an anonymous client.
func (p *compiledPolicy) evaluate(name, repo string) evaluation {
	e := evaluation{meshRule: -1, meshWideRule: -1, teamRule: -1}
	parts := oci.Components(repo)
	if matchAny(p.anonymous, parts) {
		e.fromAnonymous = Pull | List
	}
	if name == "" {
		return e
	}
	who := p.subjectOf(name)
	e.meshWideRule, e.meshWide = p.findMeshWideRule(who)
	coversRepo := func(r *compiledRule) bool { return matchAny(r.repositories, parts) }
	e.meshRule, e.fromMeshRule = applyRules(p.rules, p.addsUp, who, coversRepo)
	e.fromMeshRule &= repositoryActions
	e.team = p.findTeamOf(repo)
	switch {
	case e.team == nil || parts == nil:
	case e.meshRule >= 0 && p.rules[e.meshRule].allow == 0:
		e.isTeamOverridden = true
	case e.team.isAdministeredBy(who):
		e.fromTeam = repositoryActions
	default:
		e.teamRule, e.fromTeam = applyRules(e.team.rules, false, who, coversRepo)
		e.fromTeam &= repositoryActions
	}
	return e
}

// applyRules returns what the rules for which isRelevant is true allow an account, and the index of the first
// that matches it, or -1. That rule alone decides, unless addsUp is set. Then all matching rules count, and the
// index is that of a rule that allows nothing, if there is one.
func applyRules(rules []compiledRule, addsUp bool, who ruleSubject, isRelevant func(*compiledRule) bool) (index int, allow Action) {
	index = -1
	limit := ^Action(0) // what the earlier rules for omitted groups allow, any of which may be the first match
	for i := range rules {
		r := &rules[i]
		isMatch := r.matchesAccount(who)
		switch {
		case !isMatch && !r.who.matchesOmittedGroup(who), !isRelevant(r):
		case !isMatch:
			limit &= r.allow
		case !addsUp, r.allow == 0:
			return i, r.allow & limit
		case index < 0:
			index, allow = i, r.allow
		default:
			allow |= r.allow
		}
	}
	return index, allow
}

// findMeshWideRule applies the rules for the repository pattern "**", and returns which of Admin and Audit
// they allow. A team's robot never gets either.
func (p *compiledPolicy) findMeshWideRule(who ruleSubject) (int, Action) {
	if who.team != "" {
		return -1, 0
	}
	index, allow := applyRules(p.rules, p.addsUp, who, func(r *compiledRule) bool { return r.coversAllRepos })
	return index, allow & (Admin | Audit)
}

// adminActionFromRules returns Admin if the account's rules for "**" allow it, and 0 otherwise.
func (p *compiledPolicy) adminActionFromRules(name string) Action {
	_, act := p.findMeshWideRule(p.subjectOf(name))
	return act & Admin
}

// Immutable reports whether the tag may be neither moved nor deleted once it exists. It returns true
// if the policy cannot be read.
func (a *Authority) Immutable(repo, tag string) bool {
	s, err := a.currentSnapshot()
	return err != nil || s.policy.isTagImmutable(repo, tag)
}

// HasImmutable reports whether any immutability rule applies to the repository. It returns true if
// the policy cannot be read.
func (a *Authority) HasImmutable(repo string) bool {
	s, err := a.currentSnapshot()
	if err != nil || s.policy.isBroken {
		return true
	}
	parts := oci.Components(repo)
	return parts == nil || slices.ContainsFunc(s.policy.immutable, func(im immutableRule) bool { return matchAny(im.repositories, parts) })
}

func (p *compiledPolicy) isTagImmutable(repo, tag string) bool {
	parts := oci.Components(repo)
	if p.isBroken || parts == nil {
		return true
	}
	matches := func(pattern string) bool { return oci.MatchTag(pattern, tag) }
	for _, im := range p.immutable {
		if matchAny(im.repositories, parts) && slices.ContainsFunc(im.tags, matches) && !slices.ContainsFunc(im.except, matches) {
			return true
		}
	}
	return false
}
