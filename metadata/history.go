package metadata

import (
	"context"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

type actorKey struct{}

// WithActor returns a context whose writes are attributed to account in the history. Without it, or
// with "", they are anonymous.
func WithActor(ctx context.Context, account string) context.Context {
	return context.WithValue(ctx, actorKey{}, account)
}

func actorFromContext(ctx context.Context) string {
	account, _ := ctx.Value(actorKey{}).(string)
	return account
}

// TagDetails is like Tags, but includes each tag's digest, time and account.
func (c *Catalog) TagDetails(ctx context.Context, repo string, p Page) (List[TagDetails], error) {
	return readList(ctx, c, func() ([]TagDetails, bool, error) {
		known, err := c.state.RepoKnown(repo)
		if err == nil && !known {
			err = oci.ErrNameUnknown
		}
		if err != nil {
			return nil, false, err
		}
		return c.state.TagDetails(repo, p)
	})
}

// TagHere returns the details of a tag from the local replica, or the zero value if it is not there.
func (c *Catalog) TagHere(repo, tag string) (TagDetails, error) {
	t, err := c.state.TagNamed(repo, tag)
	return t, wrapReadError("tag", err)
}

// NewestTags lists the tags of repo that q selects, most recently set first.
func (c *Catalog) NewestTags(ctx context.Context, repo string, q TagQuery) (tags List[TagDetails], counts TagCounts, err error) {
	tags, err = readList(ctx, c, func() (items []TagDetails, more bool, err error) {
		known, err := c.state.RepoKnown(repo)
		if err == nil && !known {
			err = oci.ErrNameUnknown
		}
		if err != nil {
			return nil, false, err
		}
		items, more, counts, err = c.state.NewestTags(ctx, repo, q)
		return items, more, err
	})
	return tags, counts, err
}

// Summaries is like Repositories, but includes each repository's tag count and newest tag. A page
// may be shorter than requested even if More is set.
func (c *Catalog) Summaries(ctx context.Context, p Page, visible func(repo string) bool) (List[RepositorySummary], error) {
	return readList(ctx, c, func() ([]RepositorySummary, bool, error) { return c.state.Summaries(ctx, p, visible) })
}

// History lists tag changes and manifest deletions, newest first. It returns at most n changes that
// match accepts (all if it is nil) and whose numbers are below before. A before of 0 starts at the
// newest change, and a negative n selects the default page size.
//
// The history covers at least 30 days, but at most 50,000
// changes. The newest 5,000 are kept regardless of age.
func (c *Catalog) History(ctx context.Context, before uint64, n int, match func(repo string, tags []string) bool) (List[NameChange], error) {
	return readList(ctx, c, func() ([]NameChange, bool, error) { return c.state.History(ctx, before, n, match) })
}

// HistoryHere returns the first page of History from the local replica, without contacting another
// node.
func (c *Catalog) HistoryHere(ctx context.Context, n int, match func(repo string, tags []string) bool) ([]NameChange, error) {
	changes, _, err := c.state.History(ctx, 0, n, match)
	return changes, wrapReadError("list", err)
}
