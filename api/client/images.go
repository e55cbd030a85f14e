package client

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"strconv"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
)

// The calls in this file follow the access policy, and need no administrator. A ref is a
// tag or a digest.

const (
	imagesPath = apiPrefix + "/images"
	tagsPath   = apiPrefix + "/tags"
	wherePath  = apiPrefix + "/where"
)

// Images returns all repositories that match a pattern such as team/**, each with its
// newest tag. The pattern "" matches all repositories that the caller may list.
func (c *Client) Images(ctx context.Context, pattern string) (admin.ImageList, error) {
	all := admin.ImageList{Images: []admin.ImageSummary{}}
	for query := (url.Values{"repo": {pattern}}); ; {
		page, err := callJSON[admin.ImageList](ctx, c, request{method: http.MethodGet, path: imagesPath, query: query, tokenOptional: true})
		all.Images = append(all.Images, page.Images...)
		if err != nil || !page.More || len(page.Images) == 0 {
			return all, err
		}
		query.Set("last", page.Images[len(page.Images)-1].Repository)
	}
}

// Tags returns all tags of a repository, sorted by name.
func (c *Client) Tags(ctx context.Context, repo string) (all admin.TagList, _ error) {
	for query := (url.Values{"repo": {repo}}); ; {
		page, err := callJSON[admin.TagList](ctx, c, request{method: http.MethodGet, path: tagsPath, query: query, tokenOptional: true})
		all.Repository, all.Tags = page.Repository, append(all.Tags, page.Tags...)
		if err != nil || !page.More || len(page.Tags) == 0 {
			return all, err
		}
		query.Set("last", page.Tags[len(page.Tags)-1].Tag)
	}
}

// NewestTagsQuery selects the most recently set tags of a repository.
type NewestTagsQuery struct {
	Repo            string
	Limit           int  // the most tags to return; must be positive
	WithAttachments bool // also return the tags of signatures and attestations
}

// NewestTags returns the newest tags of a repository, and the counts of all. Tags of the same time are sorted by
// name. It returns errors.ErrUnsupported if the node is too old to sort tags; use Tags then.
func (c *Client) NewestTags(ctx context.Context, q NewestTagsQuery) (all admin.TagList, _ error) {
	if q.Limit < 1 {
		return all, errors.New("the limit of a list of tags must be 1 or more")
	}

	all.Tags = []admin.TagInfo{}
	query := url.Values{"repo": {q.Repo}, "sort": {"pushed"}, "all": {strconv.FormatBool(q.WithAttachments)}}
	for {
		query.Set("n", strconv.Itoa(q.Limit-len(all.Tags)))
		page, err := callJSON[admin.TagList](ctx, c, request{method: http.MethodGet, path: tagsPath, query: query, tokenOptional: true})
		if err != nil {
			return all, err
		}
		if page.Counts == nil { // such a node ignores the parameter, and lists by name
			return all, fmt.Errorf("the node cannot list the newest tags: %w", errors.ErrUnsupported)
		}

		previous := all.Tags
		all = page
		all.Tags = append(previous, page.Tags...)
		if !page.More || len(page.Tags) == 0 || len(all.Tags) >= q.Limit {
			return all, nil
		}

		last := page.Tags[len(page.Tags)-1]
		query.Set("last", last.Tag)
		query.Set("set", "0")
		if !last.Set.IsZero() {
			query.Set("set", strconv.FormatInt(last.Set.UnixNano(), 10))
		}
	}
}

// Outline returns a manifest's tags, the indexes that list it, and the manifests that it
// lists. A digest may be shortened.
func (c *Client) Outline(ctx context.Context, repo, ref string) (admin.ImageOutline, error) {
	query := url.Values{"repo": {repo}, "ref": {ref}}
	r := request{method: http.MethodGet, path: tagsPath, query: query, tokenOptional: true}
	return callJSON[admin.ImageOutline](ctx, c, r)
}

// SetTag points a tag at a manifest of the same repository, and returns that manifest's digest.
func (c *Client) SetTag(ctx context.Context, repo, ref, tag string) (digest.Digest, error) {
	query := url.Values{"repo": {repo}, "ref": {ref}, "tag": {tag}}
	tagged, err := callJSON[admin.Tagged](ctx, c, request{method: http.MethodPut, path: tagsPath, query: query, tokenOptional: true})
	return tagged.Digest, err
}

// SetTags sets up to 256 tags, of any repositories, in one transaction, and returns them with their digests.
func (c *Client) SetTags(ctx context.Context, batch admin.TagBatch) (admin.TagBatch, error) {
	return callJSON[admin.TagBatch](ctx, c, request{method: http.MethodPost, path: tagsPath + "/batch", json: batch, tokenOptional: true})
}

// Promote copies an image with its platforms and attachments to another repository, and tags it there,
// in one transaction.
func (c *Client) Promote(ctx context.Context, p admin.Promotion) (admin.Promoted, error) {
	return callJSON[admin.Promoted](ctx, c, request{method: http.MethodPost, path: tagsPath + "/promote", json: p, tokenOptional: true})
}

// DeleteManifest removes only the tag if ref is a tag. If ref is a digest, it deletes the
// manifest with all its tags.
func (c *Client) DeleteManifest(ctx context.Context, repo, ref string) error {
	_, err := c.callBytes(ctx, request{method: http.MethodDelete, path: tagsPath, query: url.Values{"repo": {repo}, "ref": {ref}}, tokenOptional: true})
	return err
}

// PreviewUndelete returns what Undelete would bring back.
func (c *Client) PreviewUndelete(ctx context.Context, q admin.UndeleteQuery) (admin.Undeletion, error) {
	return callJSON[admin.Undeletion](ctx, c, newUndeleteRequest(http.MethodGet, q))
}

// Undelete brings back deleted images and tags, in one transaction. Repeat it while the result has More.
func (c *Client) Undelete(ctx context.Context, q admin.UndeleteQuery) (admin.Undeletion, error) {
	return callJSON[admin.Undeletion](ctx, c, newUndeleteRequest(http.MethodPost, q))
}

func newUndeleteRequest(method string, q admin.UndeleteQuery) request {
	query := nonEmptyQuery(map[string]string{"repo": q.Repository, "ref": q.Reference})
	if !q.Since.IsZero() {
		query.Set("since", q.Since.UTC().Format(time.RFC3339))
	}
	return request{method: method, path: apiPrefix + "/undelete", query: query, tokenOptional: true}
}

// HistoryQuery selects changes of tags. A zero field does not restrict the result.
type HistoryQuery struct {
	Repo   string // name or pattern of repositories
	Tag    string
	Limit  int    // maximum number of changes; the node has a limit too
	Before uint64 // only changes with a lower number; use the last number of a page to get the next
}

// History returns one page of changes to tags, newest first.
func (c *Client) History(ctx context.Context, q HistoryQuery) (admin.HistoryList, error) {
	query := nonEmptyQuery(map[string]string{"repo": q.Repo, "tag": q.Tag})
	if q.Limit > 0 {
		query.Set("n", strconv.Itoa(q.Limit))
	}
	if q.Before > 0 {
		query.Set("before", strconv.FormatUint(q.Before, 10))
	}
	return callJSON[admin.HistoryList](ctx, c, request{method: http.MethodGet, path: apiPrefix + "/history", query: query, tokenOptional: true})
}

// ImageQuery names an image for Where and Prefetch.
type ImageQuery struct {
	Repo     string
	Ref      string // tag or full digest
	Platform string // one platform of an index, such as linux/arm64; "" for all
	Zone     string // required by Prefetch; Where reports download progress only for this zone, if set
}

func (q ImageQuery) values() url.Values {
	return nonEmptyQuery(map[string]string{"repo": q.Repo, "ref": q.Ref, "platform": q.Platform, "zone": q.Zone})
}

// Where returns which nodes and zones hold the manifests and blobs of an image.
func (c *Client) Where(ctx context.Context, q ImageQuery) (admin.Whereabouts, error) {
	return callJSON[admin.Whereabouts](ctx, c, request{method: http.MethodGet, path: wherePath, query: q.values(), tokenOptional: true})
}

// RecheckWhere is Where, but first checks a mirrored tag at its upstream.
func (c *Client) RecheckWhere(ctx context.Context, q ImageQuery) (admin.Whereabouts, error) {
	query := q.values()
	query.Set("recheck", "true")
	req := request{method: http.MethodGet, path: wherePath, query: query, tokenOptional: true}
	return callJSON[admin.Whereabouts](ctx, c, req)
}

// Prefetch makes a zone start to download what it lacks of an image, and may be repeated.
// Nodes forget the request when they restart; a pin is permanent.
func (c *Client) Prefetch(ctx context.Context, q ImageQuery) error {
	_, err := c.callBytes(ctx, request{method: http.MethodPost, path: wherePath, query: q.values(), tokenOptional: true})
	return err
}
