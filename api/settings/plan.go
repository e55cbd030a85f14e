package settings

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

// maxAttempts limits how often Update makes a new plan after a concurrent change.
const maxAttempts = 10

// Plan is a transaction on the settings. It lists each prefix from the store once, so that its
// decisions rest on one snapshot, and overlays the changes that were staged since.
type Plan struct {
	store     Store
	actor     string
	options   ApplyOptions
	source    *Source             // the document that is applied; nil for a plan that has another origin
	snapshots map[string][]Record // by prefix
	staged    map[string]Change   // by key
	warnings  []string
	reviews   []func() error
	followUps []func(context.Context, *Result) error

	repositories *repositoryIndex // nil before loadRepositories
}

// Result describes a plan that was committed.
type Result struct {
	Everywhere bool // every live node has applied the changes
	Warnings   []string
}

// Merge adds the result of a further commit.
func (r *Result) Merge(next Result) {
	r.Everywhere = r.Everywhere && next.Everywhere
	r.Warnings = append(r.Warnings, next.Warnings...)
}

// NewPlan returns an empty plan for reads and dry runs. Only Update commits a plan.
func NewPlan(store Store) *Plan {
	return &Plan{store: store, snapshots: map[string][]Record{}, staged: map[string]Change{}}
}

// Update lets stage fill a plan, and commits the plan in one atomic write. If another request
// changes one of the same settings first, Update calls stage again with a new plan. So stage must
// leave side effects to Plan.AfterCommit. With a context from oci.WithDryRun, nothing is committed.
func Update(ctx context.Context, store Store, actor string, stage func(*Plan) error) (Result, error) {
	for range maxAttempts {
		// A plan made from stale settings would conflict, or fail for a reason that no longer holds.
		if err := store.Sync(ctx); err != nil {
			return Result{}, err
		}
		p := NewPlan(store)
		p.actor = actor
		if err := p.stageAndReview(stage); err != nil {
			return Result{}, err
		}
		result := Result{Everywhere: true, Warnings: p.warnings}
		if oci.IsDryRun(ctx) {
			return result, nil
		}
		if len(p.staged) > 0 {
			var err error
			result.Everywhere, err = store.Change(ctx, actor, p.sortedChanges()...)
			if errors.Is(err, oci.ErrConflict) {
				continue
			} else if err != nil {
				return Result{}, err
			}
		}
		for _, followUp := range p.followUps {
			if err := followUp(ctx, &result); err != nil {
				return result, err
			}
		}
		return result, nil
	}
	return Result{}, oci.ErrConflict.Because("other requests keep changing the same settings; try again")
}

// stageAndReview calls stage to add changes to the plan, and then runs the checks that were registered with
// AfterStaging. It stops at the first error.
func (p *Plan) stageAndReview(stage func(*Plan) error) error {
	if err := stage(p); err != nil {
		return err
	}
	for _, review := range p.reviews {
		if err := review(); err != nil {
			return err
		}
	}
	return nil
}

func (p *Plan) sortedChanges() []Change {
	return slices.SortedFunc(maps.Values(p.staged), func(a, b Change) int { return strings.Compare(a.Key, b.Key) })
}

// List returns the settings under prefix as they will be after the commit, sorted by key. A staged
// setting has the revision of the one that it replaces, or 0 if it is new.
func (p *Plan) List(prefix string) ([]Record, error) {
	snapshot, err := p.ListStored(prefix)
	if err != nil {
		return nil, err
	}
	records := slices.DeleteFunc(slices.Clone(snapshot), func(r Record) bool {
		_, isStaged := p.staged[r.Key]
		return isStaged
	})
	for key, c := range p.staged {
		if c.Value != nil && strings.HasPrefix(key, prefix) {
			r := Record{Key: key, Value: c.Value}
			if c.If != nil {
				r.Revision = *c.If
			}
			records = append(records, r)
		}
	}
	slices.SortFunc(records, func(a, b Record) int { return strings.Compare(a.Key, b.Key) })
	return records, nil
}

// ListStored is List without the staged changes. Callers must not modify the result.
func (p *Plan) ListStored(prefix string) (snapshot []Record, err error) {
	snapshot, ok := p.snapshots[prefix]
	if !ok {
		if snapshot, err = p.store.List(prefix); err != nil {
			return nil, err
		}
		p.snapshots[prefix] = snapshot
	}
	return snapshot, nil
}

// Stored returns the settings as the plan has read them, without its staged changes.
func (p *Plan) Stored() Reader { return storedSettings{p} }

type storedSettings struct{ plan *Plan }

// List implements Reader.
func (s storedSettings) List(prefix string) ([]Record, error) { return s.plan.ListStored(prefix) }

// Stage adds changes to the plan. A second change of a key replaces the value and keeps the first
// change's condition, which is the one that refers to the store.
func (p *Plan) Stage(changes ...Change) {
	for _, c := range changes {
		if first, ok := p.staged[c.Key]; ok {
			c.If = first.If
		}
		p.staged[c.Key] = c
	}
}

// Actor returns the account that makes the change.
func (p *Plan) Actor() string { return p.actor }

// Options returns those of Document.Apply, or the zero value for a plan that has another origin.
func (p *Plan) Options() ApplyOptions { return p.options }

// Warnf adds a warning for the operator to the result, unless the result has it already. Word a warning of
// something that the change takes away so that admin.IsLossWarning finds it.
func (p *Plan) Warnf(format string, args ...any) {
	if warning := fmt.Sprintf(format, args...); !slices.Contains(p.warnings, warning) {
		p.warnings = append(p.warnings, warning)
	}
}

// AfterStaging schedules fn to run once all changes are staged, also in a dry run. It is for warnings
// that depend on later sections of a document. An error prevents the commit.
func (p *Plan) AfterStaging(fn func() error) { p.reviews = append(p.reviews, fn) }

// AfterCommit schedules fn to run once the plan is committed. Functions run in the order in which
// they were added, and never in a dry run. An error fails the request but undoes nothing.
func (p *Plan) AfterCommit(fn func(context.Context, *Result) error) {
	p.followUps = append(p.followUps, fn)
}
