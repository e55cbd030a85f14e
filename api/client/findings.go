package client

import (
	"context"
	"net/http"
	"net/url"

	"github.com/flotilla-registry/flotilla/api/admin"
)

// ScanTargets returns the setting for scans, and the images to scan: those in use, and all in the repositories
// that match one of the patterns.
func (c *Client) ScanTargets(ctx context.Context, patterns []string) (admin.ScanTargets, error) {
	get := request{method: http.MethodGet, path: apiPrefix + "/scan-targets", query: url.Values{"repo": patterns}, tokenOptional: true}
	targets, err := callJSON[admin.ScanTargets](ctx, c, get)
	if err == nil && targets.Targets == nil {
		err = c.notFlotillaError()
	}
	return targets, err
}

// Vulnerabilities returns the images that match a query, with their places. It reads all pages.
func (c *Client) Vulnerabilities(ctx context.Context, q admin.VulnerabilityQuery) (admin.Vulnerabilities, error) {
	query := url.Values{"search": {q.Search}, "after": {q.After}}
	if q.AllPlaces {
		query.Set("all-places", "true")
	}
	images := []admin.VulnerableImage{}
	for {
		get := request{method: http.MethodGet, path: apiPrefix + "/vulnerabilities", query: query, tokenOptional: true}
		page, err := callJSON[admin.Vulnerabilities](ctx, c, get)
		if err != nil {
			return page, err
		}
		if page.Images == nil || (page.Next != "" && page.Next == query.Get("after")) {
			return page, c.notFlotillaError()
		}
		images = append(images, page.Images...)
		if page.Next == "" {
			page.Images = images
			page.SortImages()
			return page, nil
		}
		query.Set("after", page.Next)
	}
}
