package client

import (
	"context"
	"net/http"
	"strings"

	"github.com/flotilla-registry/flotilla/api/admin"
)

const brokenPath = apiPrefix + "/broken"

// BrokenImages returns all images that cannot be pulled because a blob is lost or has no live copy,
// in the repositories that match a pattern such as team/**. The pattern "" matches all. The call
// checks every image, so it takes long in a large mesh.
func (c *Client) BrokenImages(ctx context.Context, pattern string) (admin.BrokenList, error) {
	all := admin.BrokenList{Images: []admin.BrokenImage{}}
	defer c.reportProgress(Progress{})
	for after := ""; ; {
		query := nonEmptyQuery(map[string]string{"repo": pattern, "after": after})
		page, err := callJSON[admin.BrokenList](ctx, c, request{method: http.MethodGet, path: brokenPath, query: query})
		if err == nil && (page.Images == nil || (page.Next != "" && page.Next == after)) {
			err = c.notFlotillaError()
		}
		all.Images, all.Degraded = append(all.Images, page.Images...), all.Degraded || page.Degraded
		all.Together = append(all.Together, page.Together...)
		after = page.Next
		if err != nil || after == "" {
			return all, err
		}
		repo, _, _ := strings.Cut(after, "@")
		c.reportProgress(Progress{Step: "checking the images of " + repo})
	}
}

// RollBack moves a tag from a broken image to a complete one, and with it the tags of its --together pins. It fails
// with status 409 if the tag has moved, or its image has been repaired.
func (c *Client) RollBack(ctx context.Context, move admin.Rollback) error {
	_, err := callJSON[admin.Rollback](ctx, c, request{method: http.MethodPost, path: brokenPath + "/rollback", json: move})
	return err
}
