package auth

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"slices"

	"github.com/flotilla-registry/flotilla/api/oci"
)

// compiledPolicy is a Document prepared for evaluating requests. The zero value allows nothing,
// except to administrators.
type compiledPolicy struct {
	rules     []compiledRule
	anonymous []oci.Pattern
	immutable []immutableRule
	isBroken  bool // the stored document cannot be parsed
}

type compiledRule struct {
	matchesAnyAccount bool
	accounts          map[string]bool
	repositories      []oci.Pattern
	allow             Action
	coversAllRepos    bool // the rule has the pattern "**", so it can grant Admin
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
	p := &compiledPolicy{anonymous: parsePatterns(d.Anonymous.Pull)}
	for _, r := range d.Rules {
		c := compiledRule{
			matchesAnyAccount: slices.Contains(r.Who, anyAccount),
			accounts:          map[string]bool{},
			repositories:      parsePatterns(r.Repositories),
			coversAllRepos:    slices.Contains(r.Repositories, "**"),
		}
		for _, name := range r.Who {
			c.accounts[name] = true
		}
		for _, name := range r.Allow {
			c.allow |= 1 << slices.Index(actionNames[:], name)
		}
		p.rules = append(p.rules, c)
	}
	for _, im := range d.Immutable {
		p.immutable = append(p.immutable, immutableRule{parsePatterns(im.Repositories), im.Tags, im.Except})
	}
	return p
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

func (r *compiledRule) matchesAccount(name string) bool {
	return r.matchesAnyAccount || r.accounts[name]
}

// filterRulesFor returns a copy of the policy with only the rules that match the account.
func (p *compiledPolicy) filterRulesFor(name string) *compiledPolicy {
	filtered := *p
	filtered.rules = slices.DeleteFunc(slices.Clone(p.rules), func(r compiledRule) bool { return !r.matchesAccount(name) })
	return &filtered
}

// allowedActions returns the actions that an account may perform on a repository, plus Admin if it
// may administer the mesh. An empty name means an anonymous client.
func (p *compiledPolicy) allowedActions(name string, isAdmin bool, repo string) Action {
	if isAdmin {
		return repositoryActions | Admin
	}
	parts := oci.Components(repo)
	var act Action
	if name != "" {
		act = p.actionsFromFirstMatchingRule(name, parts) | p.adminActionFromRules(name)
	}
	if matchAny(p.anonymous, parts) {
		act |= Pull | List
	}
	return act
}

// actionsFromFirstMatchingRule returns the repository actions of the first rule that matches the
// account and the repository.
func (p *compiledPolicy) actionsFromFirstMatchingRule(name string, repo []string) Action {
	for _, r := range p.rules {
		if r.matchesAccount(name) && matchAny(r.repositories, repo) {
			return r.allow & repositoryActions
		}
	}
	return 0
}

// adminActionFromRules returns Admin if the account's first rule for "**" allows it, and 0
// otherwise.
func (p *compiledPolicy) adminActionFromRules(name string) Action {
	for _, r := range p.rules {
		if r.coversAllRepos && r.matchesAccount(name) {
			return r.allow & Admin
		}
	}
	return 0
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
