package client

import (
	"context"
	"net/http"
	"net/url"
	"strconv"

	"github.com/flotilla-registry/flotilla/api/admin"
)

const (
	sitesPath      = apiPrefix + "/sites"
	siteTokensPath = apiPrefix + "/site-tokens"
	sitePinsPath   = apiPrefix + "/site-pins"
)

// siteQuery builds a query from a selector and the further parameters that have a value.
func siteQuery(sites admin.SiteSelector, parameters map[string]string) url.Values {
	query := nonEmptyQuery(parameters)
	query["site"], query["label"] = []string{sites.Site}, sites.Labels
	return query
}

// AddSite registers a site, and returns the token with which it enrols.
func (c *Client) AddSite(ctx context.Context, site admin.NewSite) (admin.EnrolmentToken, error) {
	return callJSON[admin.EnrolmentToken](ctx, c, request{method: http.MethodPost, path: sitesPath, json: site})
}

// EditSites changes the labels, rights or settings of the selected sites.
func (c *Client) EditSites(ctx context.Context, sites admin.SiteSelector, edit admin.SiteEdit) (admin.SitesChanged, error) {
	return callJSON[admin.SitesChanged](ctx, c, request{method: http.MethodPatch, path: sitesPath, query: siteQuery(sites, nil), json: edit})
}

// PreviewSiteLosses returns which sites would lose which tags by a change. It changes nothing.
func (c *Client) PreviewSiteLosses(ctx context.Context, proposal admin.SiteProposal) (admin.SiteLosses, error) {
	return callJSON[admin.SiteLosses](ctx, c, request{method: http.MethodPost, path: apiPrefix + "/site-losses", json: proposal})
}

// PauseSites tells the selected sites to copy their lists, but to move and remove no tag until ResumeSites. New tags
// stay out of their tag lists.
func (c *Client) PauseSites(ctx context.Context, sites admin.SiteSelector) (admin.SitesChanged, error) {
	return c.pauseSites(ctx, sites, true)
}

// PauseSitesAndHoldNewTags is the same as PauseSites.
func (c *Client) PauseSitesAndHoldNewTags(ctx context.Context, sites admin.SiteSelector) (admin.SitesChanged, error) {
	return c.PauseSites(ctx, sites)
}

// PauseSitesAndListNewTags is PauseSites, but the sites list new tags, so that version ranges select them.
func (c *Client) PauseSitesAndListNewTags(ctx context.Context, sites admin.SiteSelector) (admin.SitesChanged, error) {
	return c.pauseSites(ctx, sites, false)
}

// pauseSites always sends the switch, because it is off by default at a node of 0.10.0.
func (c *Client) pauseSites(ctx context.Context, sites admin.SiteSelector, holds bool) (admin.SitesChanged, error) {
	query := siteQuery(sites, nil)
	query.Set("hold-new-tags", strconv.FormatBool(holds))
	return callJSON[admin.SitesChanged](ctx, c, request{method: http.MethodPost, path: apiPrefix + "/site-pause", query: query})
}

// CheckImages fetches the manifests of the mirrored images among names, and returns the images that a pin would not get.
func (c *Client) CheckImages(ctx context.Context, names admin.NameList) (admin.CheckedImages, error) {
	return callJSON[admin.CheckedImages](ctx, c, request{method: http.MethodPost, path: apiPrefix + "/pins/check", json: admin.ImageCheck{Names: names}})
}

// ResumeSites releases the current lists of the selected sites from a hold or a pause.
func (c *Client) ResumeSites(ctx context.Context, sites admin.SiteSelector) (admin.SitesChanged, error) {
	return callJSON[admin.SitesChanged](ctx, c, request{method: http.MethodPost, path: apiPrefix + "/site-resume", query: siteQuery(sites, nil)})
}

// RemoveSite revokes a site's credential and forgets the site.
func (c *Client) RemoveSite(ctx context.Context, name string) (admin.SitesChanged, error) {
	return callJSON[admin.SitesChanged](ctx, c, request{method: http.MethodDelete, path: sitesPath + "/" + url.PathEscape(name)})
}

// Sites returns one page of sites.
func (c *Client) Sites(ctx context.Context, q admin.SiteQuery) (admin.SiteList, error) {
	query := siteQuery(q.SiteSelector, map[string]string{"after": q.After, "n": strconv.Itoa(q.Limit)})
	query["state"] = q.States
	return callJSON[admin.SiteList](ctx, c, request{method: http.MethodGet, path: sitesPath, query: query})
}

// Site returns a site with its pins, its list and its last report.
func (c *Client) Site(ctx context.Context, name string) (admin.SiteDetails, error) {
	return callJSON[admin.SiteDetails](ctx, c, request{method: http.MethodGet, path: sitesPath + "/" + url.PathEscape(name)})
}

// WhereAtSites counts the selected sites that serve the image with the tag or digest ref.
func (c *Client) WhereAtSites(ctx context.Context, repo, ref string, sites admin.SiteSelector) (admin.ImageAtSites, error) {
	query := siteQuery(sites, map[string]string{"repo": repo, "ref": ref})
	return callJSON[admin.ImageAtSites](ctx, c, request{method: http.MethodGet, path: apiPrefix + "/site-where", query: query})
}

// RecheckWhereAtSites is WhereAtSites, but first checks a mirrored tag at its upstream.
func (c *Client) RecheckWhereAtSites(ctx context.Context, repo, tag string, sites admin.SiteSelector) (admin.ImageAtSites, error) {
	query := siteQuery(sites, map[string]string{"repo": repo, "ref": tag, "recheck": "true"})
	return callJSON[admin.ImageAtSites](ctx, c, request{method: http.MethodGet, path: apiPrefix + "/site-where", query: query})
}

// Forecast tells what images will take on the links of the selected sites. It may take minutes, and changes nothing.
func (c *Client) Forecast(ctx context.Context, q admin.ForecastQuery) (admin.Forecast, error) {
	query := siteQuery(q.SiteSelector, nil)
	query["image"] = q.Images
	query["platform"] = q.Platforms
	return callJSON[admin.Forecast](ctx, c, request{method: http.MethodGet, path: apiPrefix + "/site-forecast", query: query})
}

// SiteTrust returns what sites are told about their centre, and which of the selected ones have not confirmed it.
func (c *Client) SiteTrust(ctx context.Context, sites admin.SiteSelector) (admin.SiteTrust, error) {
	return callJSON[admin.SiteTrust](ctx, c, request{method: http.MethodGet, path: apiPrefix + "/site-trust", query: siteQuery(sites, nil)})
}

// EditSiteTrust gives all sites other names, another URL or other certificate authorities for their centre.
func (c *Client) EditSiteTrust(ctx context.Context, edit admin.SiteTrustEdit) (admin.SitesChanged, error) {
	return callJSON[admin.SitesChanged](ctx, c, request{method: http.MethodPatch, path: apiPrefix + "/site-trust", json: edit})
}

// AddSiteToken creates a token with which many sites enrol.
func (c *Client) AddSiteToken(ctx context.Context, token admin.NewSiteToken) (admin.EnrolmentToken, error) {
	return callJSON[admin.EnrolmentToken](ctx, c, request{method: http.MethodPost, path: siteTokensPath, json: token})
}

// SiteTokens returns all reusable tokens, without their secrets.
func (c *Client) SiteTokens(ctx context.Context) (admin.SiteTokenList, error) {
	return callJSON[admin.SiteTokenList](ctx, c, request{method: http.MethodGet, path: siteTokensPath})
}

// RemoveSiteToken removes a reusable token. The sites that it has enrolled stay.
func (c *Client) RemoveSiteToken(ctx context.Context, name string) (admin.SitesChanged, error) {
	return callJSON[admin.SitesChanged](ctx, c, request{method: http.MethodDelete, path: siteTokensPath + "/" + url.PathEscape(name)})
}

// SitePins returns all pins for sites.
func (c *Client) SitePins(ctx context.Context) (admin.SitePinList, error) {
	return callJSON[admin.SitePinList](ctx, c, request{method: http.MethodGet, path: sitePinsPath, tokenOptional: true})
}

// AddSitePin makes sites hold the matching tags. If the pin exists, empty fields change nothing.
func (c *Client) AddSitePin(ctx context.Context, pin admin.SitePin) (admin.PinChange, error) {
	return callJSON[admin.PinChange](ctx, c, request{method: http.MethodPost, path: sitePinsPath, json: pin})
}

// RemoveSitePin removes the pin that has the same selector and patterns.
func (c *Client) RemoveSitePin(ctx context.Context, pin admin.SitePin) (admin.PinChange, error) {
	query := siteQuery(pin.Selector(), map[string]string{"repo": pin.Repo, "tag": pin.Tag, "list": pin.List})
	return callJSON[admin.PinChange](ctx, c, request{method: http.MethodDelete, path: sitePinsPath, query: query})
}
