package auth

import (
	"context"
	"slices"
	"strconv"
	"strings"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

var errUnreadablePolicy = oci.ErrUnavailable.Because("this node cannot read the access policy; a newer version may have written it")

// PolicySection returns the access policy as a section of the configuration document. Its fields
// are replaced together.
func (a *Authority) PolicySection() settings.Section { return policySection{a} }

type policySection struct{ authority *Authority }

// Export implements settings.Section.
func (policySection) Export(p *settings.Plan) (settings.Content, error) {
	d, revision, err := loadPolicy(p)
	content := settings.Content{Value: d, Lines: d.linesForDiff(), Revision: strconv.FormatUint(revision, 10)}
	if len(d.Rules) == 0 {
		content.Marker = "rules: []\n"
	}
	return content, err
}

// NewDraft implements settings.Section.
func (s policySection) NewDraft() settings.Draft {
	var given, d Document // as decoded, and as staged
	fields := settings.FieldsOf(&given)
	delete(fields, "upstreams") // a section of its own
	return settings.Draft{
		Fields: fields,
		Needs:  "upstreams", // they decide what a pattern means
		Stage: func(_ context.Context, p *settings.Plan, src *settings.Source) ([]string, error) {
			if err := given.Normalize(src); err != nil {
				return nil, err
			}
			stored, _, err := loadPolicy(p)
			if err != nil {
				return nil, err
			}
			if d, err = s.authority.resolvePatterns(p, given, stored); err != nil {
				return nil, err
			}
			warnOfOmittedFields(p, src, stored)
			warnOfLiftedProtections(p, stored, d)
			return d.linesForDiff(), src.Locate("rules", s.stagePolicy(p, d))
		},
		Verify: func(p *settings.Plan, _ *settings.Source) error { return s.warnOfRules(p, d) },
	}
}

// warnOfOmittedFields warns of the access that ends because a document has only other fields of the policy.
func warnOfOmittedFields(p *settings.Plan, src *settings.Source, old Document) {
	const maxNamed = 5
	warn := func(field, what string) {
		if !src.Has(field) {
			p.Warnf("this removes %s, because the document omits %s and the access policy is replaced as a whole; "+
				"to change a part of it, edit and apply the output of flotilla get", what, field)
		}
	}
	var who []string
	for _, rule := range old.Rules {
		who = append(who, rule.Who...)
	}
	if len(who) > 0 {
		slices.Sort(who)
		warn("rules", "all access rules (for "+admin.AbbreviateNames(slices.Compact(who), maxNamed)+")")
	}
	if len(old.Anonymous.Pull) > 0 {
		warn("anonymous", "anonymous pulls of "+admin.AbbreviateNames(old.Anonymous.Pull, maxNamed))
	}
	if l := old.Limits; l.AccountRequests > defaultAccountRequests || l.AddressRequests > defaultAddressRequests ||
		l.WrongPasswords > defaultWrongPasswords || l.Uploads > defaultUploads {
		warn("limits", "the raised limits")
	}
}

// warnOfLiftedProtections warns of the immutable tags, the limits and the denials of old that next lacks. The fields of the
// policy are replaced together, so a document with only rules drops both.
func warnOfLiftedProtections(p *settings.Plan, old, next Document) {
	for _, im := range old.Immutable {
		if !im.isKeptBy(next.Immutable) {
			p.Warnf("this removes a protection: tags [%s] in [%s] are no longer all immutable, so clients and retention rules may move or delete them; "+
				"to keep it, repeat it under immutable", strings.Join(im.Tags, ", "), strings.Join(im.Repositories, ", "))
		}
	}
	switch {
	case next.AddUpRules && !old.AddUpRules && len(old.Rules) > 1:
		p.Warnf("this can widen access: with addUpRules, a rule that allows less no longer restricts later ones, unless it has allow: []")
	case old.AddUpRules && !next.AddUpRules:
		p.Warnf("the document omits addUpRules, so only the first matching rule counts, and allow: [] no longer overrides earlier rules")
	}
	warnOfLimit := func(name string, stored, given, fallback float64) {
		if stored != 0 && given == 0 && stored < fallback {
			p.Warnf("this removes a protection: limits.%s rises from %v to its default of %v, because the document omits it", name, stored, fallback)
		}
	}
	warnOfLimit("accountRequests", old.Limits.AccountRequests, next.Limits.AccountRequests, defaultAccountRequests)
	warnOfLimit("addressRequests", old.Limits.AddressRequests, next.Limits.AddressRequests, defaultAddressRequests)
	warnOfLimit("wrongPasswords", old.Limits.WrongPasswords, next.Limits.WrongPasswords, defaultWrongPasswords)
	warnOfLimit("uploads", float64(old.Limits.Uploads), float64(next.Limits.Uploads), defaultUploads)
}

// isKeptBy reports whether rules are certain to protect every tag that im protects.
func (im Immutable) isKeptBy(rules []Immutable) bool {
	var repositories []string // in which a rule protects all those tags
	for _, rule := range rules {
		if len(oci.UncoveredPatterns(im.Tags, rule.Tags))+len(oci.UncoveredPatterns(rule.Except, im.Except)) == 0 {
			repositories = append(repositories, rule.Repositories...)
		}
	}
	return len(oci.UncoveredPatterns(im.Repositories, repositories)) == 0
}

// warnOfRules adds warnings about the rules of d, checked against the accounts that will exist once the whole
// document is applied. Removing the last administrator's rule is only a warning here, because a mesh with
// htpasswd accounts may be managed with the mesh's secret alone. verifyAccountChanges refuses that removal if
// the document also has accounts.
func (s policySection) warnOfRules(p *settings.Plan, d Document) error {
	before, after, err := s.authority.snapshotsBeforeAndAfter(p)
	if err != nil {
		return err
	}
	for _, warning := range s.authority.adviseOnRules(after, d) {
		p.Warnf("%s", warning)
	}
	if s.authority.hasAdministrator(before) && !s.authority.hasAdministrator(after) {
		p.Warnf(noAdministratorWarning)
	}
	if len(after.teams) > 0 {
		warnOfDenialOfEverything(p, after)
	}
	return warnOfSecretsKnownToDenied(p, before, after)
}

func (s policySection) stagePolicy(p *settings.Plan, d Document) error {
	stored, revision, err := loadPolicy(p)
	if err != nil || slices.Equal(stored.linesForDiff(), d.linesForDiff()) {
		return err
	}
	change, err := d.toSettingsChange(revision)
	if err == nil {
		p.Stage(change)
	}
	return err
}

// IsPublicAfter reports whether anonymous clients may pull from repo once the plan is committed.
func (a *Authority) IsPublicAfter(p *settings.Plan, repo string) (bool, error) {
	_, after, err := a.snapshotsBeforeAndAfter(p)
	if err != nil {
		return false, err
	}
	return a.hasNoAccounts(after) || after.policy.allowedActions("", false, repo).includes(Pull), nil
}

// ImmutableTags returns Authority.Immutable for the policy in from, which may be a plan. The function
// reads no settings, so it may be called while the metadata is locked.
func ImmutableTags(from settings.Reader) (func(repo, tag string) bool, error) {
	records, err := from.List(policyKey)
	policy := &compiledPolicy{}
	if len(records) > 0 && records[0].Key == policyKey {
		_, policy, _ = parsePolicy(records[0].Value) // a policy that cannot be read makes all tags immutable
	}
	return policy.isTagImmutable, err
}

// DescribeImmutable returns one line for each rule that ImmutableTags rests on.
func DescribeImmutable(from settings.Reader) ([]string, error) {
	records, err := from.List(policyKey)
	if err != nil || len(records) == 0 || records[0].Key != policyKey {
		return nil, err
	}
	d, _, err := parsePolicy(records[0].Value)
	if err != nil {
		return []string{"immutable: all tags"}, nil
	}
	return Document{Immutable: d.Immutable}.linesForDiff(), nil
}

// loadPolicy returns the access policy and its revision. It reads the plan's snapshot, so that the commit and
// the If-Match check use the same revision.
func loadPolicy(p *settings.Plan) (d Document, revision uint64, err error) {
	records, err := p.List(policyKey)
	if err != nil || len(records) == 0 || records[0].Key != policyKey {
		return d, 0, err
	}
	if d, _, err = parsePolicy(records[0].Value); err != nil {
		return d, 0, errUnreadablePolicy
	}
	return d, records[0].Revision, nil
}
