package lost

import (
	"context"
	"fmt"
	"maps"
	"slices"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/metadata"
)

const (
	// maxNames limits the names of deletions, and also those of all changes that are no revocations.
	maxNames = 100
	// maxNameSize limits the name of a change that is no revocation, in bytes.
	maxNameSize = 512
	// maxRevocationsSize, in bytes, has room for as many blocks of images and names as a mesh can store.
	maxRevocationsSize = 384 << 10
)

// AddNames returns c with its Names and Revocations. Each revocation is named, or else counted in a name.
func AddNames(c metadata.Changes) metadata.Changes {
	var access, deletions, others []string
	deletedIn := map[string]int{}
	for _, change := range List(c.Logged) {
		switch {
		case change.Kind != Revocation:
			others = append(others, admin.Truncate(change.Name(), maxNameSize))
		case change.Repository == "":
			access = append(access, change.Name())
		default:
			deletions = append(deletions, change.Name())
			deletedIn[change.Repository]++
		}
	}

	if len(deletions) > maxNames {
		deletions = nil
		for _, repo := range slices.Sorted(maps.Keys(deletedIn)) {
			deletions = append(deletions, admin.Pluralize(deletedIn[repo], "deletion", "deletions")+" in "+repo)
		}
	}

	revocations := limitSize(slices.Concat(access, deletions))
	c.Revocations = len(revocations)
	c.Names = slices.Concat(revocations, others[:min(len(others), maxNames)])
	return c
}

// limitSize replaces the names that do not fit into maxRevocationsSize by their number.
func limitSize(names []string) []string {
	room := maxRevocationsSize
	for i, name := range names {
		room -= len(name)
		if room < 0 {
			return append(names[:i], fmt.Sprintf("further revocations: %d", len(names)-i))
		}
	}
	return names
}

// Catalog is a catalog whose changes have names.
type Catalog struct{ *metadata.Catalog }

// ListChanges is metadata.Catalog.ListChanges with AddNames.
func (c Catalog) ListChanges(ctx context.Context, since metadata.Fork) (metadata.Changes, error) {
	changes, err := c.Catalog.ListChanges(ctx, since)
	return AddNames(changes), err
}
