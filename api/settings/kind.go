package settings

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/opencontainers/go-digest"
)

// maxAddedItems limits by how much a document can lengthen a list, before its items are validated. Each Table has a
// lower limit of its own, but commands can add more accounts than this.
const maxAddedItems = 1000

// Kind validates and stages one kind of setting. T is the form that operators write, with yaml
// tags for the document. Every method sees the changes that the plan has staged so far.
type Kind[T any] interface {
	// List returns the settings without their secrets.
	List(p *Plan) ([]T, error)
	// Normalize validates a setting and returns it in the form in which List would return it.
	// It keeps a secret only if that differs from the stored one.
	Normalize(p *Plan, item T) (T, error)
	// Describe returns the identity of a normalized setting, and one line that shows all its
	// fields but no secret. A document leaves a setting alone if its line is unchanged.
	Describe(item T) (id, line string)
	// Put stages a normalized setting, which replaces one of the same identity.
	Put(ctx context.Context, p *Plan, item T) error
	// Delete stages the removal of a setting. It returns ErrNotFound if there is none.
	Delete(ctx context.Context, p *Plan, item T) error
}

// Delete removes one setting.
func Delete[T any](ctx context.Context, store Store, actor string, kind Kind[T], item T) (Result, error) {
	return Update(ctx, store, actor, func(p *Plan) error { return kind.Delete(ctx, p, item) })
}

// ListSection returns the section of the document that lists all settings of a kind under a field.
func ListSection[T any](field string, kind Kind[T]) Section { return listSection[T]{field, kind} }

type listSection[T any] struct {
	field string
	kind  Kind[T]
}

// listItem is a setting with its description.
type listItem[T any] struct {
	value T
	line  string
	path  string // position in the document, such as "pins[2]"; empty for a stored setting
}

// Export implements Section.
func (s listSection[T]) Export(p *Plan) (Content, error) {
	stored, err := s.loadItems(p)
	if err != nil || len(stored) == 0 {
		return Content{}, err
	}
	var values []T
	for _, id := range slices.Sorted(maps.Keys(stored)) {
		values = append(values, stored[id].value)
	}
	lines := sortedLines(stored)
	return Content{Value: map[string][]T{s.field: values}, Lines: lines, Revision: RevisionOf(lines)}, nil
}

// RevisionOf returns a Content.Revision that changes with the lines.
func RevisionOf(lines []string) string {
	return digest.FromString(strings.Join(lines, "\n") + "\n").Encoded()[:12]
}

// NewDraft implements Section.
func (s listSection[T]) NewDraft() Draft {
	var values []T
	return Draft{
		Fields: map[string]any{s.field: &values},
		Stage: func(ctx context.Context, p *Plan, src *Source) ([]string, error) {
			return s.replaceItems(ctx, p, src, values)
		},
	}
}

func (s listSection[T]) loadItems(p *Plan) (map[string]listItem[T], error) {
	values, err := s.kind.List(p)
	items := map[string]listItem[T]{}
	for _, value := range values {
		id, line := s.kind.Describe(value)
		items[id] = listItem[T]{value: value, line: line}
	}
	return items, err
}

// replaceItems stages the changes that replace the stored items with values, and returns one description line
// per resulting item. Deletions are staged first, so that a full table has room for the new items.
func (s listSection[T]) replaceItems(ctx context.Context, p *Plan, src *Source, values []T) ([]string, error) {
	stored, err := s.loadItems(p)
	if err != nil {
		return nil, err
	}
	if limit := len(stored) + maxAddedItems; len(values) > limit {
		return nil, src.Reject(Problem{s.field, fmt.Sprintf("%d entries, but at most %d are allowed in one step", len(values), limit)})
	}
	wanted := map[string]listItem[T]{}
	var order []string // the keys of wanted, as the document lists them
	for i, value := range values {
		if err := ctx.Err(); err != nil { // Normalize may compare a password with its hash
			return nil, err
		}
		path := fmt.Sprintf("%s[%d]", s.field, i)
		if value, err = s.kind.Normalize(p, value); err != nil {
			return nil, src.Locate(path, err)
		}
		id, line := s.kind.Describe(value)
		if earlier, ok := wanted[id]; ok {
			p.Warnf("%s repeats %s and replaces it", path, earlier.path)
		} else {
			order = append(order, id)
		}
		wanted[id] = listItem[T]{value, line, path}
	}
	for _, id := range slices.Sorted(maps.Keys(stored)) {
		if _, ok := wanted[id]; !ok {
			if err := s.kind.Delete(ctx, p, stored[id].value); err != nil {
				return nil, src.Locate(s.field, err)
			}
		}
	}

	// In the order of the document, so that a limit refuses the first entry beyond it.
	for _, id := range order {
		if item := wanted[id]; item.line != stored[id].line {
			if err := s.kind.Put(ctx, p, item.value); err != nil {
				return nil, src.Locate(item.path, err)
			}
		}
	}
	return sortedLines(wanted), nil
}

func sortedLines[T any](items map[string]listItem[T]) (lines []string) {
	for _, id := range slices.Sorted(maps.Keys(items)) {
		lines = append(lines, items[id].line)
	}
	return lines
}
