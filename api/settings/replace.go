package settings

import (
	"context"
	"fmt"
	"reflect"
	"slices"
	"strings"

	"github.com/flotilla-registry/flotilla/api/admin"
)

// Replace normalizes one setting and commits it, for a command whose omitted flags return to their defaults. If
// the setting loses values, a warning names them, and ends with the text of advise.
func Replace[T any](ctx context.Context, store Store, actor string, kind Kind[T], item T, advise func(old, next T) string) (Result, error) {
	section := listSection[T]{kind: kind}
	return Update(ctx, store, actor, func(p *Plan) error {
		before, err := section.loadItems(p)
		if err != nil {
			return err
		}
		normalized, err := kind.Normalize(p, item)
		if err != nil {
			return err
		}
		if err := kind.Put(ctx, p, normalized); err != nil {
			return err
		}
		after, err := section.loadItems(p) // in the same form as before, and without secrets
		id, _ := kind.Describe(normalized)
		old, next := before[id].value, after[id].value
		WarnOfDroppedValues(p, old, next, advise(old, next))
		return err
	})
}

// WarnOfDroppedValues adds a warning that names the values of the struct old that next lacks, if there are any.
func WarnOfDroppedValues[T any](p *Plan, old, next T, advice string) {
	if dropped := listDroppedValues(old, next); len(dropped) > 0 {
		p.Warnf("this replaces the stored settings, and drops %s; %s", strings.Join(dropped, ", "), advice)
	}
}

// listDroppedValues returns the values of the struct old that next lacks, each after its name in the document.
func listDroppedValues[T any](old, next T) (dropped []string) {
	for field, value := range reflect.ValueOf(old).Fields() {
		name, _, _ := strings.Cut(field.Tag.Get("yaml"), ",")
		nextValue := reflect.ValueOf(next).FieldByIndex(field.Index).Interface()
		text := fmt.Sprint(value)
		switch list, isList := listEntries(value.Interface()); {
		case isList:
			kept, _ := listEntries(nextValue)
			isKept := func(entry string) bool { return slices.Contains(kept, entry) }
			if lost := slices.DeleteFunc(slices.Clone(list), isKept); len(lost) > 0 {
				dropped = append(dropped, name+" ["+strings.Join(lost, ", ")+"]")
			}
		case value.IsZero() || text == fmt.Sprint(nextValue):
		case value.Kind() == reflect.Bool || strings.Contains(text, "\n"): // such as a certificate
			dropped = append(dropped, name)
		default:
			dropped = append(dropped, name+" "+text)
		}
	}
	return dropped
}

// listEntries returns the entries of a field that is a list, or a text with one entry on each line.
func listEntries(field any) (entries []string, isList bool) {
	switch field := field.(type) {
	case admin.NameList:
		return field.Lines(), true
	case []string:
		return field, true
	}
	return nil, false
}

// Edit changes one stored setting, and returns the difference in the format of Diff. edit must read the
// setting from the plan and return its next form. It runs again if another request changes the setting
// first, so both changes last.
func Edit[T any](ctx context.Context, store Store, actor string, kind Kind[T], edit func(*Plan) (T, error)) (changes string, result Result, err error) {
	result, err = Update(ctx, store, actor, func(p *Plan) error {
		before, err := listSection[T]{kind: kind}.loadItems(p)
		if err != nil {
			return err
		}
		item, err := edit(p)
		if err != nil {
			return err
		}
		if item, err = kind.Normalize(p, item); err != nil {
			return err
		}
		id, line := kind.Describe(item)
		changes = Diff([]string{before[id].line}, []string{line})
		if changes == "" && len(p.staged) == 0 {
			return nil
		}
		return kind.Put(ctx, p, item)
	})
	return changes, result, err
}
