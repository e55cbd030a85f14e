package auth

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"

	"github.com/flotilla-registry/flotilla/api/oci"
	"github.com/flotilla-registry/flotilla/api/settings"
)

// Document is the whole access policy of a mesh, which "flotilla policy apply" takes
// and "flotilla policy get" prints. It holds no secrets. The zero value allows nothing,
// except to administrators.
type Document struct {
	Rules     []Rule      `json:"rules,omitempty" yaml:"rules,omitempty"`
	Anonymous Anonymous   `json:"anonymous,omitzero" yaml:"anonymous,omitempty"`
	Immutable []Immutable `json:"immutable,omitempty" yaml:"immutable,omitempty"`
	Limits    Limits      `json:"limits,omitzero" yaml:"limits,omitempty"`

	Upstreams []Upstream `json:"-" yaml:"upstreams,omitempty"` // nil: the document does not say
}

// Rule says what some accounts may do to some repositories. The first rule that
// fits both decides, and what it does not allow is denied.
type Rule struct {
	Who          []string `json:"who" yaml:"who,flow"`                   // names of accounts; "*" is every account
	Repositories []string `json:"repositories" yaml:"repositories,flow"` // patterns: "*" within a component, "**" for any number of components
	Allow        []string `json:"allow" yaml:"allow,flow"`               // pull, push, delete, list; admin only with repository "**"
}

// everyone among those a rule is about stands for every account, but not for
// who has none.
const everyone = "*"

// Anonymous is what every client may do, whatever the rules say.
type Anonymous struct {
	Pull []string `json:"pull,omitempty" yaml:"pull,flow,omitempty"` // patterns of repositories to pull and list
}

// Immutable names tags that, once they are there, neither move nor go.
type Immutable struct {
	Repositories []string `json:"repositories" yaml:"repositories,flow"`
	Tags         []string `json:"tags" yaml:"tags,flow"` // patterns: "*" is any run of characters
	Except       []string `json:"except,omitempty" yaml:"except,flow,omitempty"`
}

// Limits bound what one client may ask for, at each node. 0 is the default.
type Limits struct {
	AccountRequests float64 `json:"accountRequests,omitempty" yaml:"accountRequests,omitempty"` // per second and account
	AddressRequests float64 `json:"addressRequests,omitempty" yaml:"addressRequests,omitempty"` // per second and address, of those without an account
	WrongPasswords  float64 `json:"wrongPasswords,omitempty" yaml:"wrongPasswords,omitempty"`   // per second and address; behind a proxy all clients share one
	Uploads         int     `json:"uploads,omitempty" yaml:"uploads,omitempty"`                 // blobs and manifests sent at once, per account
}

// What a document may hold. All patterns may be tried on every request.
const (
	maxEntries  = 1000 // rules, and entries of any list
	maxPatterns = 5000 // in the whole document
	minRate     = 0.01
	maxRate     = 1e6
	maxUploads  = 100_000
)

// Check returns an ErrUnsupported that lists every mistake in the document, or nil.
func (d Document) Check() error { return new(settings.Source).Reject(d.problems()...) }

// ParseDocument decodes and validates a document in YAML or JSON, by the rules of settings.Source.
// The error is an ErrUnsupported that lists every mistake with its line.
func ParseDocument(b []byte) (Document, error) {
	var d Document
	src, err := settings.Parse(b)
	if err == nil {
		err = src.Decode(settings.FieldsOf(&d))
	}
	if err == nil {
		err = d.normalize(src)
	}
	if err != nil {
		return Document{}, err
	}
	return d, nil
}

// normalize converts the actions of a document that was decoded from src to lower case, and
// validates the document.
func (d Document) normalize(src *settings.Source) error {
	for _, r := range d.Rules {
		for i, action := range r.Allow {
			r.Allow[i] = strings.ToLower(action)
		}
	}
	return src.Reject(d.problems()...)
}

func (d Document) problems() []settings.Problem {
	var c checker
	c.size("rules", len(d.Rules))
	for i, r := range d.Rules {
		c.rule(fmt.Sprintf("rules[%d]", i), r)
	}
	c.each("anonymous.pull", d.Anonymous.Pull, c.repository)
	c.size("immutable", len(d.Immutable))
	for i, im := range d.Immutable {
		at := fmt.Sprintf("immutable[%d]", i)
		c.some(at+".repositories", im.Repositories, c.repository)
		c.some(at+".tags", im.Tags, c.tag)
		c.each(at+".except", im.Except, c.tag)
	}
	c.rate("limits.accountRequests", d.Limits.AccountRequests)
	c.rate("limits.addressRequests", d.Limits.AddressRequests)
	c.rate("limits.wrongPasswords", d.Limits.WrongPasswords)
	if u := d.Limits.Uploads; u < 0 || u > maxUploads {
		c.add("limits.uploads", "%d must be from 0 to %d", u, maxUploads)
	}
	if c.patterns > maxPatterns {
		c.add("", "%d patterns, but at most %d are allowed", c.patterns, maxPatterns)
	}
	return c.found
}

// checker gathers what is wrong with a document.
type checker struct {
	found    []settings.Problem
	patterns int
}

func (c *checker) add(path, format string, args ...any) {
	c.found = append(c.found, settings.Problem{Path: path, Text: fmt.Sprintf(format, args...)})
}

func (c *checker) size(path string, n int) {
	if n > maxEntries {
		c.add(path, "%d entries, but at most %d are allowed", n, maxEntries)
	}
}

func (c *checker) each(path string, list []string, check func(string) error) {
	c.size(path, len(list))
	for i, text := range list {
		if err := check(text); err != nil {
			c.add(fmt.Sprintf("%s[%d]", path, i), "%.80q: %v", text, err)
		}
	}
}

// some is each for a list that may not be empty.
func (c *checker) some(path string, list []string, check func(string) error) {
	if len(list) == 0 {
		c.add(path, "is missing or empty")
	}
	c.each(path, list, check)
}

// BeyondAccounts returns the account names in the rules that only htpasswd files can
// have. Nodes of releases before feature level 5 cannot read a document with such a
// name, and then deny every request.
func (d Document) BeyondAccounts() (names []string) {
	for _, r := range d.Rules {
		for _, name := range r.Who {
			if name != everyone && CheckAccountName(name) != nil {
				names = append(names, name)
			}
		}
	}
	return names
}

func (c *checker) rule(at string, r Rule) {
	c.some(at+".who", r.Who, func(name string) error {
		if name == anonymousName {
			return errors.New("clients without an account have a section of their own, anonymous")
		}
		if name == everyone || validLogin(name) {
			return nil
		}
		return fmt.Errorf("invalid account name: %s", loginGrammar)
	})
	c.some(at+".repositories", r.Repositories, c.repository)
	if r.Allow == nil {
		c.add(at+".allow", "is missing; write [] to allow nothing")
	}
	c.each(at+".allow", r.Allow, func(name string) error {
		if !slices.Contains(actionNames[:], name) {
			return fmt.Errorf("must be one of %s", strings.Join(actionNames[:], ", "))
		}
		if name == Admin.String() && !slices.Contains(r.Repositories, "**") {
			return errors.New(`applies to the whole mesh: the rule must have the repository "**"`)
		}
		return nil
	})
}

func (c *checker) repository(text string) error {
	c.patterns++
	_, err := oci.ParsePattern(text)
	return err
}

func (c *checker) tag(text string) error {
	c.patterns++
	return oci.CheckTagPattern(text)
}

// rate takes no NaN: it compares with nothing.
func (c *checker) rate(path string, v float64) {
	if v != 0 && !(v >= minRate && v <= maxRate) {
		c.add(path, "%v must be 0, or from %v to %v", v, minRate, math.Trunc(maxRate))
	}
}

// RevisionComment begins the line above a document that a node gives out. Behind
// it is what If-Match takes when the document comes back.
const RevisionComment = "# revision "

// YAML returns the document as ParseDocument reads it.
func (d Document) YAML() ([]byte, error) { return settings.EncodeYAML(d) }

// Diff returns the changes from old to new, in the format of settings.Diff.
func Diff(old, new Document) string { return settings.Diff(old.lines(), new.lines()) }

// lines tells the document one entry to a line, for people; a checked one has
// some 3,000 at most.
func (d Document) lines() []string {
	list := func(texts []string) string { return "[" + strings.Join(texts, ", ") + "]" }
	var out []string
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
		out = append(out, u.String())
	}
	return out
}

// Document returns the policy in force here and its revision, 0 where there has
// been none. ErrUnavailable where this node cannot read it; the revision is told
// nevertheless, so that another document can be put in its place.
func (a *Authority) Document() (Document, uint64, error) {
	s, err := a.current()
	if err != nil {
		return Document{}, 0, err
	}
	if s.policy.broken {
		return Document{}, s.revision, errUnreadablePolicy
	}
	return s.document, s.revision, nil
}

// Apply puts d in force in place of the document of that revision, which the
// caller has seen. ErrUnsupported where d is not fit, ErrConflict where the
// document is of another revision by now. Everywhere says that every live node
// judges by d.
func (a *Authority) Apply(ctx context.Context, actor string, d Document, revision uint64) (everywhere bool, err error) {
	if err := d.Check(); err != nil {
		return false, err
	}
	change, err := d.asChange(revision)
	if err != nil {
		return false, err
	}
	return a.settings.Change(ctx, actor, change)
}

// asChange returns the change that stores the policy in place of the given revision.
func (d Document) asChange(revision uint64) (settings.Change, error) {
	b, err := json.Marshal(d)
	if err != nil {
		return settings.Change{}, fmt.Errorf("encode access policy: %w", err)
	}
	if len(b) > settings.MaxDocumentSize {
		return settings.Change{}, oci.ErrUnsupported.Because("the access policy is larger than %d KiB", settings.MaxDocumentSize>>10)
	}
	return settings.Change{Key: policyKey, Value: b, If: &revision}, nil
}
