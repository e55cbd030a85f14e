package auth

import (
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

// Document is the access policy of a mesh, as "flotilla apply" reads it and "flotilla get" prints
// it. It contains no secrets. The zero value allows nothing, except to administrators.
type Document struct {
	Rules     []Rule      `json:"rules,omitempty" yaml:"rules,omitempty"`
	Anonymous Anonymous   `json:"anonymous,omitzero" yaml:"anonymous,omitempty"`
	Immutable []Immutable `json:"immutable,omitempty" yaml:"immutable,omitempty"`
	Limits    Limits      `json:"limits,omitzero" yaml:"limits,omitempty"`

	// AddUpRules gives an account what all its matching rules allow, unless one of them allows nothing.
	// The order of the rules then has no effect. The rules of teams do not add up.
	AddUpRules bool `json:"addUpRules,omitempty" yaml:"addUpRules,omitempty"`

	Upstreams []admin.Upstream `json:"-" yaml:"upstreams,omitempty"` // nil if the document has no upstreams section
}

// FullPolicy is the access policy in a form that encodes its empty fields too. Applying it restores exactly
// that policy, whereas an omitted field would keep its stored value.
type FullPolicy struct {
	Rules      []Rule      `json:"rules" yaml:"rules"`
	AddUpRules bool        `json:"addUpRules" yaml:"addUpRules"`
	Anonymous  Anonymous   `json:"anonymous" yaml:"anonymous"`
	Immutable  []Immutable `json:"immutable" yaml:"immutable"`
	Limits     Limits      `json:"limits" yaml:"limits"`
}

// WithAllFields returns the access policy for an export. Its lists are not nil, because null is no value.
func (d Document) WithAllFields() FullPolicy {
	return FullPolicy{
		Rules:      append([]Rule{}, d.Rules...),
		AddUpRules: d.AddUpRules,
		Anonymous:  d.Anonymous,
		Immutable:  append([]Immutable{}, d.Immutable...),
		Limits:     d.Limits,
	}
}

// Rule grants actions on repositories to accounts. The first rule that matches both the account and
// the repository decides, and denies whatever it does not allow; but see Document.AddUpRules.
type Rule struct {
	Who          []string `json:"who" yaml:"who,flow"`                   // account names, name patterns, group:NAME and team:NAME; "*" matches every account
	Repositories []string `json:"repositories" yaml:"repositories,flow"` // repository patterns; see oci.Pattern
	Allow        []string `json:"allow" yaml:"allow,flow"`               // pull, push, delete, list; admin and audit require the repository pattern "**"
}

// Anonymous lists what every client may do, regardless of the rules.
type Anonymous struct {
	Pull []string `json:"pull,omitempty" yaml:"pull,flow,omitempty"` // patterns of the repositories that anyone may pull and list
}

// Immutable selects tags that can be neither moved nor deleted once they exist.
type Immutable struct {
	Repositories []string `json:"repositories" yaml:"repositories,flow"`
	Tags         []string `json:"tags" yaml:"tags,flow"` // tag patterns, in which "*" matches any characters
	Except       []string `json:"except,omitempty" yaml:"except,flow,omitempty"`
}

// Limits are the per-client limits, which each node applies separately. Zero selects the default.
type Limits struct {
	AccountRequests float64 `json:"accountRequests,omitempty" yaml:"accountRequests,omitempty"` // requests per second, per account
	AddressRequests float64 `json:"addressRequests,omitempty" yaml:"addressRequests,omitempty"` // anonymous requests per second, per address
	WrongPasswords  float64 `json:"wrongPasswords,omitempty" yaml:"wrongPasswords,omitempty"`   // failed logins per second, per address; clients behind an untrusted proxy share one address
	Uploads         int     `json:"uploads,omitempty" yaml:"uploads,omitempty"`                 // concurrent blob and manifest uploads, per account
}

// These constants limit the size of a document, because a request may be matched against all of its
// patterns.
const (
	maxEntries  = 1000 // maximum number of rules, and of entries in any list
	maxPatterns = 5000 // maximum number of patterns in the whole document
	minRate     = 0.01
	maxRate     = 1e6
	maxUploads  = 100_000
)

// Check returns an ErrUnsupported that lists every mistake in the document, or nil.
func (d Document) Check() error { return new(settings.Source).Reject(d.findProblems()...) }

// ParseDocument decodes and validates a document in YAML or JSON, by the rules of settings.Source.
// The error is an ErrUnsupported that lists every mistake with its line.
func ParseDocument(b []byte) (Document, error) {
	var d Document
	src, err := settings.Parse(b)
	if err == nil {
		err = src.Decode(settings.FieldsOf(&d))
	}
	if err == nil {
		err = d.Normalize(src)
	}
	if err != nil {
		return Document{}, err
	}
	return d, nil
}

// Normalize converts the actions of a document that was decoded from src to lower case, and
// validates the document.
func (d Document) Normalize(src *settings.Source) error {
	for _, r := range d.Rules {
		for i, action := range r.Allow {
			r.Allow[i] = strings.ToLower(action)
		}
	}
	return src.Reject(d.findProblems()...)
}

func (d Document) findProblems() []settings.Problem {
	var c policyValidator
	c.checkListLength("rules", len(d.Rules))
	for i, r := range d.Rules {
		c.checkRule(fmt.Sprintf("rules[%d]", i), r)
	}
	c.checkEach("anonymous.pull", d.Anonymous.Pull, c.checkRepositoryPattern)
	c.checkListLength("immutable", len(d.Immutable))
	for i, im := range d.Immutable {
		at := fmt.Sprintf("immutable[%d]", i)
		c.checkEachRequired(at+".repositories", im.Repositories, c.checkRepositoryPattern)
		c.checkEachRequired(at+".tags", im.Tags, c.checkTagPattern)
		c.checkEach(at+".except", im.Except, c.checkTagPattern)
	}
	c.checkRateLimit("limits.accountRequests", d.Limits.AccountRequests)
	c.checkRateLimit("limits.addressRequests", d.Limits.AddressRequests)
	c.checkRateLimit("limits.wrongPasswords", d.Limits.WrongPasswords)
	if u := d.Limits.Uploads; u < 0 || u > maxUploads {
		c.addProblem("limits.uploads", "%d must be from 0 to %d", u, maxUploads)
	}
	if c.patternCount > maxPatterns {
		c.addProblem("", "%d patterns, but at most %d are allowed", c.patternCount, maxPatterns)
	}
	return c.problems
}

// policyValidator collects the problems of a document.
type policyValidator struct {
	problems     []settings.Problem
	patternCount int
}

func (c *policyValidator) addProblem(path, format string, args ...any) {
	c.problems = append(c.problems, settings.Problem{Path: path, Text: fmt.Sprintf(format, args...)})
}

func (c *policyValidator) checkListLength(path string, n int) {
	if n > maxEntries {
		c.addProblem(path, "%d entries, but at most %d are allowed", n, maxEntries)
	}
}

func (c *policyValidator) checkEach(path string, list []string, check func(string) error) {
	c.checkListLength(path, len(list))
	for i, text := range list {
		if err := check(text); err != nil {
			c.addProblem(fmt.Sprintf("%s[%d]", path, i), "%.80q: %v", text, err)
		}
	}
}

// checkEachRequired is like checkEach, but also rejects an empty list.
func (c *policyValidator) checkEachRequired(path string, list []string, check func(string) error) {
	if len(list) == 0 {
		c.addProblem(path, "is missing or empty")
	}
	c.checkEach(path, list, check)
}

func (c *policyValidator) checkRule(path string, r Rule) {
	c.checkEachRequired(path+".who", r.Who, func(name string) error {
		if isSelector(name) && strings.Contains(name, "*") {
			c.patternCount++
		}
		return checkWhoEntry(name)
	})
	c.checkEachRequired(path+".repositories", r.Repositories, c.checkRepositoryPattern)
	if r.Allow == nil {
		c.addProblem(path+".allow", "is missing; write [] to allow nothing")
	}
	c.checkEach(path+".allow", r.Allow, func(name string) error {
		if !slices.Contains(actionNames[:], name) {
			return fmt.Errorf("must be one of %s", strings.Join(actionNames[:], ", "))
		}
		if isMeshAction(name) && !slices.Contains(r.Repositories, "**") {
			return errors.New(`applies to the whole mesh: the rule must have the repository "**"`)
		}
		return nil
	})
}

func isMeshAction(name string) bool { return name == Admin.String() || name == Audit.String() }

func (c *policyValidator) checkRepositoryPattern(text string) error {
	c.patternCount++
	_, err := oci.ParsePattern(text)
	return err
}

func (c *policyValidator) checkTagPattern(text string) error {
	c.patternCount++
	return oci.CheckTagPattern(text)
}

// checkRateLimit accepts zero or a rate within the limits. The negated comparison also rejects NaN.
func (c *policyValidator) checkRateLimit(path string, v float64) {
	if v != 0 && !(v >= minRate && v <= maxRate) {
		c.addProblem(path, "%v must be 0, or from %v to %v", v, minRate, math.Trunc(maxRate))
	}
}

// RevisionComment starts the first line of an exported document.
const RevisionComment = admin.RevisionComment

// Diff returns the changes from old to new, in the format of settings.Diff.
func Diff(old, new Document) string { return settings.Diff(old.linesForDiff(), new.linesForDiff()) }

// linesForDiff formats the document with one entry per line, for Diff. A valid document has at most
// about 3,000 lines.
func (d Document) linesForDiff() []string {
	list := func(texts []string) string { return "[" + strings.Join(texts, ", ") + "]" }
	var out []string
	if d.AddUpRules {
		out = append(out, "rules add up")
	}
	for _, r := range d.Rules {
		out = append(out, "rule: "+r.String())
	}
	for _, text := range d.Anonymous.Pull {
		out = append(out, "anonymous: pull "+text)
	}
	for _, im := range d.Immutable {
		line := fmt.Sprintf("immutable: repositories %s, tags %s", list(im.Repositories), list(im.Tags))
		if len(im.Except) > 0 {
			line += ", except " + list(im.Except)
		}
		out = append(out, line)
	}
	limit := func(name string, v float64) {
		if v != 0 {
			out = append(out, fmt.Sprintf("limit: %s %v", name, v))
		}
	}
	limit("accountRequests", d.Limits.AccountRequests)
	limit("addressRequests", d.Limits.AddressRequests)
	limit("wrongPasswords", d.Limits.WrongPasswords)
	limit("uploads", float64(d.Limits.Uploads))
	for _, u := range d.Upstreams {
		out = append(out, u.Describe())
	}
	return out
}

// Document returns this node's current access policy and its revision, which is 0 if none was ever
// stored. If the policy cannot be parsed, it returns ErrUnavailable together with the revision, so
// that the caller can replace the policy.
func (a *Authority) Document() (Document, uint64, error) {
	s, err := a.currentSnapshot()
	if err != nil {
		return Document{}, 0, err
	}
	if s.policy.isBroken {
		return Document{}, s.policyRevision, errUnreadablePolicy
	}
	return s.document, s.policyRevision, nil
}

// toSettingsChange returns the change that stores the policy in place of the given revision.
func (d Document) toSettingsChange(revision uint64) (settings.Change, error) {
	b, err := json.Marshal(d)
	if err != nil {
		return settings.Change{}, fmt.Errorf("encode access policy: %w", err)
	}
	if len(b) > settings.MaxDocumentSize {
		return settings.Change{}, oci.ErrUnsupported.Because("the access policy is larger than %d KiB", settings.MaxDocumentSize>>10)
	}
	return settings.Change{Key: policyKey, Value: b, If: &revision}, nil
}
