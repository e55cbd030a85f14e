package auth

import (
	"context"
	"errors"
	"slices"
	"strconv"
	"strings"

	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

var errUnreadablePolicy = oci.ErrUnavailable.Because("this node cannot read the access policy; a newer version may have written it")

// PolicySection returns the access policy as a section of the configuration document. Each of its
// fields stays as it is stored, unless a document gives it a value.
func (a *Authority) PolicySection() settings.Section { return policySection{a} }

type policySection struct{ authority *Authority }

// Export implements settings.Section.
func (policySection) Export(p *settings.Plan) (settings.Content, error) {
	d, revision, err := loadPolicy(p)
	return settings.Content{
		Value:    d.WithAllFields(),
		Lines:    d.linesForDiff(),
		Revision: strconv.FormatUint(revision, 10),
	}, err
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

			d, err = s.authority.resolvePatterns(p, keepOmittedFields(p, src, given, stored), stored)
			if err != nil {
				return nil, err
			}
			// The limit on patterns applies to the given and the kept fields together.
			if err := d.Check(); err != nil {
				return nil, err
			}

			warnOfLiftedProtections(p, stored, d)
			return d.linesForDiff(), src.Locate("rules", s.stagePolicy(p, d))
		},
		Verify: func(p *settings.Plan, _ *settings.Source) error { return s.warnOfRules(p, d) },
		Review: func(_ context.Context, p *settings.Plan) error { return p.RefuseNewUnsafe(s.authority.FindUnsafe) },
	}
}

// keepOmittedFields returns given with the stored value of each field to which src gives none. It names those that
// are not empty, because a kept field can leave access open.
func keepOmittedFields(p *settings.Plan, src *settings.Source, given, stored Document) Document {
	var kept, emptied []string
	keeps := func(field, empty string, isSet bool) bool {
		if src.Has(field) || !isSet {
			return false
		}
		kept = append(kept, field)
		emptied = append(emptied, field+": "+empty)
		return true
	}

	if keeps("rules", "[]", len(stored.Rules) > 0) {
		given.Rules = stored.Rules
	}
	if keeps("addUpRules", "false", stored.AddUpRules) {
		given.AddUpRules = true
	}
	if keeps("anonymous", "{}", len(stored.Anonymous.Pull) > 0) {
		given.Anonymous = stored.Anonymous
	}
	if keeps("immutable", "[]", len(stored.Immutable) > 0) {
		given.Immutable = stored.Immutable
	}
	if keeps("limits", "{}", stored.Limits != Limits{}) {
		given.Limits = stored.Limits
	}

	if len(kept) > 0 {
		p.Warnf("kept from the stored access policy: %s; to clear, write %s",
			strings.Join(kept, ", "), strings.Join(emptied, ", "))
	}
	return given
}

// warnOfLiftedProtections warns of the immutable tags and the restrictions of old that next lacks.
func warnOfLiftedProtections(p *settings.Plan, old, next Document) {
	for _, im := range old.Immutable {
		if !im.isKeptBy(next.Immutable) {
			p.Warnf("this removes a protection: tags [%s] in [%s] are no longer all immutable, "+
				"so clients and retention rules may move or delete them",
				strings.Join(im.Tags, ", "), strings.Join(im.Repositories, ", "))
		}
	}

	switch {
	case next.AddUpRules && !old.AddUpRules && len(old.Rules) > 1:
		p.Warnf("this can widen access: with addUpRules, a rule that allows less no longer restricts later ones, " +
			"unless it has allow: []")
	case old.AddUpRules && !next.AddUpRules && len(next.Rules) > 1:
		p.Warnf("this can widen access: without addUpRules, allow: [] no longer overrides earlier rules")
	}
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

// AnonymousPatterns returns anonymous.pull of the policy in from, which may be a plan.
func AnonymousPatterns(from settings.Reader) ([]string, error) {
	d, _, err := loadPolicy(from)
	if errors.Is(err, errUnreadablePolicy) { // such a policy allows nothing
		return nil, nil
	}
	return d.Anonymous.Pull, err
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

// loadPolicy returns the access policy and its revision. With a plan as from, the commit and
// the If-Match check use the same revision.
func loadPolicy(from settings.Reader) (d Document, revision uint64, err error) {
	records, err := from.List(policyKey)
	if err != nil || len(records) == 0 || records[0].Key != policyKey {
		return d, 0, err
	}
	if d, _, err = parsePolicy(records[0].Value); err != nil {
		return d, 0, errUnreadablePolicy
	}
	return d, records[0].Revision, nil
}
