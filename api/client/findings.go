package client

import (
	"context"
	"errors"
	"net/http"
	"net/url"
	"time"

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
	var finished time.Time
	for {
		get := request{method: http.MethodGet, path: apiPrefix + "/vulnerabilities", query: query, tokenOptional: true}
		page, err := callJSON[admin.Vulnerabilities](ctx, c, get)
		if err != nil {
			return page, err
		}
		if page.Images == nil || (page.Next != "" && page.Next == query.Get("after")) {
			return page, c.notFlotillaError()
		}
		if len(images) > 0 && !page.Scan.Finished.Equal(finished) { // the order has changed, so images may be missing
			return page, errors.New("a scan has replaced the result while it was being read: try again")
		}
		finished = page.Scan.Finished
		images = append(images, page.Images...)
		if page.Next == "" {
			page.Images = images
			return page, nil
		}
		query.Set("after", page.Next)
	}
}
