package metadata

import (
	"context"
	"fmt"

	"github.com/flotilla-registry/flotilla/metadata/state"
	"github.com/flotilla-registry/flotilla/metadata/wire"
)

// TagView reads tags, attachments and settings as of one log entry.
type TagView = state.TagView

// SiteChange sets or deletes one record about the sites that follow this mesh. This package does not
// interpret the records.
type SiteChange struct {
	Change
	// Requires, unless empty, is the key of another record. If that does not exist, this change is
	// skipped and the others are made.
	Requires string
}

// ChangeSites is Change for site records, of which one call takes up to 4,096.
func (c *Catalog) ChangeSites(ctx context.Context, actor string, changes ...SiteChange) (everywhere bool, err error) {
	op := &wire.Sites{}
	for _, ch := range changes {
		op.Changes = append(op.Changes, &wire.SiteChange{Key: ch.Key, Value: ch.Value, Revision: ch.If, Requires: ch.Requires})
	}
	if err := state.CheckSiteChanges(op.Changes); err != nil { // keep malformed changes out of the log
		return false, fmt.Errorf("change sites: %w", err)
	}
	return c.writeAndAwaitMembers(ctx, "change sites", &wire.Command{Actor: actor, Op: &wire.Command_Sites{Sites: op}})
}

// UnlistedSitePrefix begins the keys of the site records that SiteRecords returns only by name. A member below
// LevelWaiting reads them all when it starts.
const UnlistedSitePrefix = state.UnlistedSitePrefix

// SiteRecordKeys returns the keys of the site records in the local replica that begin with prefix, in order.
func (c *Catalog) SiteRecordKeys(prefix string) ([]string, error) {
	keys, err := c.state.SiteRecordKeys(prefix)
	return keys, wrapReadError("sites", err)
}

// SiteRecords returns those of the site records with the given keys that exist in the local replica,
// or all without UnlistedSitePrefix if keys is nil.
func (c *Catalog) SiteRecords(keys []string) ([]Setting, error) {
	records, err := c.state.SiteRecords(keys)
	return records, wrapReadError("sites", err)
}

// ViewTags calls fn with a view of the local replica that is valid until fn returns. fn must not call
// the Catalog.
func (c *Catalog) ViewTags(fn func(*TagView) error) error {
	return wrapReadError("tags", c.state.ViewTags(fn))
}
