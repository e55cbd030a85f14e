package settings

import "context"

// Add is Edit for a setting that may be new. It also writes a setting that is unchanged, which repeats its warnings
// and starts its work again.
func Add[T any](ctx context.Context, store Store, actor string, kind Kind[T], edit func(*Plan) (T, error)) (Result, error) {
	return Update(ctx, store, actor, func(p *Plan) error {
		item, err := edit(p)
		if err != nil {
			return err
		}
		if item, err = kind.Normalize(p, item); err != nil {
			return err
		}
		return kind.Put(ctx, p, item)
	})
}

// StoredOr returns the stored setting that has the identity of item, or item if there is none. The fields that
// identify item must be normalized.
func StoredOr[T any](p *Plan, kind Kind[T], item T) (T, error) {
	items, err := listSection[T]{kind: kind}.loadItems(p)
	if err != nil {
		return item, err
	}

	id, _ := kind.Describe(item)
	if stored, exists := items[id]; exists {
		return stored.value, nil
	}
	return item, nil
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
