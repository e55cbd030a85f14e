package settings

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

// Section is a part of the configuration document that has a revision of its own.
type Section interface {
	// Export returns the section's current settings.
	Export(p *Plan) (Content, error)
	// NewDraft returns empty fields for the decoder to fill from one document.
	NewDraft() Draft
}

// Content is the current state of a Section.
type Content struct {
	Value    any      // encodes as a YAML mapping of the section's fields; nil if there are none
	Lines    []string // one line for each entry, for Diff
	Revision string   // changes with the content; has no hyphens or quotes
}

// Draft is a Section as a submitted document gives it.
type Draft struct {
	// Fields maps the section's top-level fields to pointers, which Source.Decode fills.
	Fields map[string]any
	// Stage validates the decoded fields, stages the changes, and returns the new Content.Lines.
	Stage func(ctx context.Context, p *Plan, src *Source) (lines []string, err error)
	// Verify, if set, checks the plan after all sections of the document are staged.
	Verify func(p *Plan, src *Source) error
	// Review, if set, looks at the plan of every document, also of one without this section.
	Review func(ctx context.Context, p *Plan) error
	// Needs, if set, is a field of a later section that must be staged before this one.
	Needs string
	// KeepsOmitted is set for a section that is merged with the stored one, and so cannot be emptied.
	KeepsOmitted bool
}

// Document reads and replaces several sections of the settings at once.
type Document struct {
	Store Store
	// Sections are staged in order, so a section can depend on the ones before it. Revisions are
	// compared by position, so released sections keep their places. A document without any field
	// is staged as the first section.
	Sections []Section
}

// Export returns the settings as YAML, and their revision as an HTTP entity tag.
func (d Document) Export() (text []byte, etag string, err error) {
	p := NewPlan(d.Store)
	var revisions []string
	for _, section := range d.Sections {
		content, err := section.Export(p)
		if err != nil {
			return nil, "", err
		}
		revisions = append(revisions, content.Revision)
		if content.Value == nil {
			continue
		}
		encoded, err := EncodeYAML(content.Value)
		if err != nil {
			return nil, "", err
		}
		if string(encoded) != emptyDocument {
			text = append(text, encoded...)
		}
	}
	if text == nil {
		text = []byte(emptyDocument)
	}
	return text, `"` + strings.TrimRight(strings.Join(revisions, "-"), "-") + `"`, nil
}

const emptyDocument = "{}\n"

// EncodeYAML returns value in the layout of an exported document.
func EncodeYAML(value any) ([]byte, error) {
	var b bytes.Buffer
	enc := yaml.NewEncoder(&b)
	enc.SetIndent(2)
	if err := errors.Join(enc.Encode(value), enc.Close()); err != nil {
		return nil, fmt.Errorf("encode settings: %w", err)
	}
	return b.Bytes(), nil
}

// ApplyOptions modify Document.Apply.
type ApplyOptions struct {
	Actor   string // account that makes the change, for the history
	IfMatch string // entity tag from Export; "" and "*" match any revision
	DryRun  bool   // make the plan and report it, without committing it

	// ConfirmedDeletions is the number of tags whose removal by retention rules the operator has confirmed.
	ConfirmedDeletions int
	// AcceptedMissing is the number of saved blobs that the operator gives up with a change of the bucket.
	AcceptedMissing int
	// IsUnattended is set if no operator can confirm a change. A section must then not ask for confirmation.
	IsUnattended bool
}

// Apply replaces the sections that text contains, in one atomic commit, and leaves the others
// alone. It returns the changes in the format of Diff. The error is ErrOutdated if the document
// would change a section that no longer has the revision in IfMatch.
func (d Document) Apply(ctx context.Context, text []byte, opts ApplyOptions) (changes string, result Result, err error) {
	src, err := Parse(text)
	if err != nil {
		return "", result, err
	}
	drafts, fields := d.newDrafts()
	if err := src.Decode(fields); err != nil {
		return "", result, err
	}
	stage := func(p *Plan) (err error) {
		p.options = opts
		p.source = src
		changes, err = d.stageDrafts(ctx, p, src, drafts, opts.IfMatch)
		return err
	}
	if !opts.DryRun {
		result, err = Update(ctx, d.Store, opts.Actor, stage)
		return changes, result, err
	}
	if err := d.Store.Sync(ctx); err != nil {
		return "", result, err
	}
	p := NewPlan(d.Store)
	p.actor = opts.Actor
	err = p.stageAndReview(stage)
	return changes, Result{Everywhere: true, Warnings: p.warnings}, err
}

// Fields returns the top-level fields of all sections, as Source.Decode takes them.
func (d Document) Fields() map[string]any {
	_, fields := d.newDrafts()
	return fields
}

func (d Document) newDrafts() (drafts []Draft, fields map[string]any) {
	fields = map[string]any{}
	for _, section := range d.Sections {
		draft := section.NewDraft()
		drafts = append(drafts, draft)
		maps.Copy(fields, draft.Fields)
	}
	return drafts, fields
}

// stageDrafts stages and verifies the sections that src contains, and returns the changes.
func (d Document) stageDrafts(ctx context.Context, p *Plan, src *Source, drafts []Draft, ifMatch string) (changes string, err error) {
	var verifiers []func(*Plan, *Source) error
	diffs := make([]string, len(drafts))
	for _, i := range orderDrafts(drafts) {
		draft := drafts[i]
		if !src.hasSection(draft.Fields, i == 0) {
			warnOfMissingValue(p, src, d.Sections[i], draft)
			continue
		}
		current, err := d.Sections[i].Export(p)
		if err != nil {
			return "", err
		}
		lines, err := draft.Stage(ctx, p, src)
		// A section without changes overwrites nothing, so its revision does not matter.
		if (err != nil || !slices.Equal(current.Lines, lines)) && !matchesRevision(ifMatch, i, current.Revision) {
			return "", oci.ErrOutdated.Because("the settings have changed since you read revision %.100s, or you did not read all the sections that the document replaces; read them again with flotilla get --all, or delete the line with the revision", ifMatch)
		}
		if err != nil {
			return "", err
		}
		diffs[i] = Diff(current.Lines, lines)
		if draft.Verify != nil {
			verifiers = append(verifiers, draft.Verify)
		}
	}
	if err := p.checkCommitSize(); err != nil {
		return "", err
	}
	for _, verify := range verifiers {
		if err := verify(p, src); err != nil {
			return "", err
		}
	}
	for _, draft := range drafts {
		if draft.Review == nil {
			continue
		}
		if err := draft.Review(ctx, p); err != nil {
			return "", err
		}
	}
	return strings.Join(diffs, ""), nil
}

// warnOfMissingValue warns if src names a section that has stored entries, and gives it no value. That
// changes nothing, but whoever comments out all entries of a section means to remove them.
func warnOfMissingValue(p *Plan, src *Source, section Section, draft Draft) {
	for name, field := range draft.Fields {
		if draft.KeepsOmitted || !src.Mentions(name) {
			continue
		}
		if current, err := section.Export(p); err == nil && len(current.Lines) == 0 { // one that cannot be read stays too
			continue
		}
		empty := "{}"
		if reflect.TypeOf(field).Elem().Kind() == reflect.Slice {
			empty = "[]"
		}
		p.Warnf("%s", src.formatProblem(Problem{name, fmt.Sprintf("has no value, so its stored entries stay in effect; to remove them, write %s: %s", name, empty)}))
	}
}

// orderDrafts returns the indexes of drafts in the order in which they are staged.
func orderDrafts(drafts []Draft) (order []int) {
	for i, draft := range drafts {
		needed := slices.IndexFunc(drafts, func(other Draft) bool { return other.Fields[draft.Needs] != nil })
		for _, next := range []int{needed, i} {
			if next >= 0 && !slices.Contains(order, next) {
				order = append(order, next)
			}
		}
	}
	return order
}

// matchesRevision reports whether etag, a dash-separated list with one revision per section, has revision at
// index position. An empty etag or "*" matches any revision.
func matchesRevision(etag string, position int, revision string) bool {
	if etag == "" || etag == "*" {
		return true
	}
	revisions := strings.Split(strings.Trim(etag, `"`), "-")
	if position >= len(revisions) {
		return revision == ""
	}
	return revisions[position] == revision
}
