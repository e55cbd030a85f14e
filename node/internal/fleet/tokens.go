package fleet

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
)

const (
	maxTokens       = 256
	defaultTokenTTL = 7 * 24 * time.Hour
	maxTokenTTL     = 3650 * 24 * time.Hour
)

// newToken returns a random token that is valid for ttl, or for defaultTokenTTL if that is zero.
func (c *Centre) newToken(ttl time.Duration) (admin.EnrolmentToken, error) {
	if ttl < 0 || ttl > maxTokenTTL {
		return admin.EnrolmentToken{}, oci.ErrUnsupported.Because("a token must expire in the future, and within ten years")
	}
	expires := c.cfg.Now().Add(cmp.Or(ttl, defaultTokenTTL)).UTC().Truncate(time.Second)
	return admin.EnrolmentToken{Token: sitelist.NewToken(), Expires: expires}, nil
}

func (t tokenRecord) checkUsable(now time.Time) error {
	switch {
	case !now.Before(t.Expires):
		return oci.ErrDenied.Because("the token %s expired on %s", t.Name, t.Expires.Format(time.DateOnly))
	case t.Used >= t.Uses:
		return oci.ErrDenied.Because("the token %s has enrolled %d sites, which is its limit", t.Name, t.Used)
	}
	return nil
}

// isCoveredByToken reports whether a usable token, other than the one named except, could enrol a name.
func (r *records) isCoveredByToken(name, except string, now time.Time) bool {
	for _, token := range r.tokens {
		if token.Name != except && oci.MatchTag(token.Names, name) && token.checkUsable(now) == nil {
			return true
		}
	}
	return false
}

// describeTokensWithout returns a warning for each usable token that would enrol a selected site with other limits than
// those of edit.
func (r *records) describeTokensWithout(edit admin.SiteEdit, sites admin.SiteSelector, now time.Time) (warnings []string) {
	for _, name := range slices.Sorted(maps.Keys(r.tokens)) {
		token := r.tokens[name]
		if flags := listOtherLimits(token.SiteProfile, edit); len(flags) > 0 && token.checkUsable(now) == nil && token.mayEnrol(sites) {
			warnings = append(warnings, fmt.Sprintf("sites that enrol later with the token %s do not get this %s: "+
				"replace it with flotilla edge token remove and add, or repeat this command after they have enrolled",
				name, strings.Join(flags, ", ")))
		}
	}
	return warnings
}

// listOtherLimits returns the flags of the limits that edit would change in p.
func listOtherLimits(p admin.SiteProfile, edit admin.SiteEdit) (flags []string) {
	budgeted, err := editBudget(p.Settings, edit)
	for flag, isOther := range map[string]bool{
		"--window":    differsIfGiven(p.Settings.Window, edit.Window),
		"--time-zone": differsIfGiven(p.Settings.TimeZone, edit.TimeZone),
		"--rate":      differsIfGiven(p.Settings.Rate, edit.Rate),
		"--budget":    err != nil || budgeted != p.Settings,
		"--every":     differsIfGiven(p.Settings.Every, edit.Every),
		"--grace":     differsIfGiven(siteRecord{SiteProfile: p}.gracePeriod(), edit.Grace),
	} {
		if isOther {
			flags = append(flags, flag)
		}
	}
	slices.Sort(flags)
	return flags
}

func differsIfGiven[T comparable](current T, value *T) bool { return value != nil && *value != current }

// mayEnrol reports whether the token could enrol a further site that sites selects. A selector without a wildcard names
// a site that exists.
func (t tokenRecord) mayEnrol(sites admin.SiteSelector) bool {
	lacksLabel := slices.ContainsFunc(sites.Labels, func(label string) bool { return !slices.Contains(t.Labels, label) })
	if lacksLabel || !strings.Contains(sites.Site, "*") {
		return false
	}
	if !strings.Contains(t.Names, "*") {
		return t.Used == 0 && oci.MatchTag(sites.Site, t.Names)
	}
	// Two patterns with wildcards share a name if their beginnings and their ends agree.
	x := strings.Split(t.Names, "*")
	y := strings.Split(sites.Site, "*")
	beginAlike := strings.HasPrefix(x[0], y[0]) || strings.HasPrefix(y[0], x[0])
	endAlike := strings.HasSuffix(x[len(x)-1], y[len(y)-1]) || strings.HasSuffix(y[len(y)-1], x[len(x)-1])
	return beginAlike && endAlike
}

// AddToken implements api.Fleet.
func (c *Centre) AddToken(ctx context.Context, actor string, request admin.NewSiteToken) (admin.EnrolmentToken, error) {
	if sitelist.CheckName(request.Name) != nil {
		return admin.EnrolmentToken{}, oci.ErrUnsupported.Because("invalid token name %.80q: use up to 63 lower-case letters, digits, . _ and -", request.Name)
	}
	if request.Uses < 1 || request.Uses > maxSites {
		return admin.EnrolmentToken{}, oci.ErrUnsupported.Because("a token has 1 to %d uses", maxSites)
	}
	token, err := c.newToken(request.ValidFor)
	if err := cmp.Or(err, admin.CheckSitePattern(request.Names), c.checkEdit(request.SiteEdit)); err != nil {
		return admin.EnrolmentToken{}, err
	}
	request.Allow, token.Warnings, err = c.resolveRights(ctx, request.Allow)
	if err != nil {
		return admin.EnrolmentToken{}, err
	}
	profile, err := applyEdit(admin.SiteProfile{}, request.SiteEdit)
	if err != nil {
		return admin.EnrolmentToken{}, err
	}
	record := tokenRecord{
		SiteToken: admin.SiteToken{Name: request.Name, Names: request.Names, SiteProfile: profile, Uses: request.Uses, Expires: token.Expires},
		Hash:      sitelist.HashSecret(token.Token),
		By:        actor,
	}
	token.Everywhere, err = c.updateSiteRecords(ctx, actor, func(r *records) ([]metadata.SiteChange, error) {
		if _, exists := r.tokens[request.Name]; exists {
			return nil, oci.ErrConflict.Because("the token %s exists; remove it first, or choose another name", request.Name)
		}
		if len(r.tokens) >= maxTokens {
			return nil, oci.ErrDenied.Because("there are %d tokens already, which is the maximum", len(r.tokens))
		}
		return []metadata.SiteChange{putRecord(tokenPrefix+request.Name, record, 0)}, nil
	})
	if err != nil {
		return admin.EnrolmentToken{}, err
	}
	return token, nil
}

// ListTokens implements api.Fleet.
func (c *Centre) ListTokens(ctx context.Context) (admin.SiteTokenList, error) {
	list := admin.SiteTokenList{Tokens: []admin.SiteToken{}}
	if err := c.cfg.Catalog.Sync(ctx); err != nil {
		return list, err
	}
	err := c.directory.read(func(r *records) {
		for _, token := range r.tokens {
			list.Tokens = append(list.Tokens, token.SiteToken)
		}
	})
	slices.SortFunc(list.Tokens, func(a, b admin.SiteToken) int { return strings.Compare(a.Name, b.Name) })
	return list, err
}

// RemoveToken implements api.Fleet. It also drops tombstones that no other token needs.
func (c *Centre) RemoveToken(ctx context.Context, actor, name string) (result admin.SitesChanged, err error) {
	const maxChanges = 4000
	now := c.cfg.Now()
	result.Everywhere, err = c.updateSiteRecords(ctx, actor, func(r *records) ([]metadata.SiteChange, error) {
		if _, exists := r.tokens[name]; !exists {
			return nil, oci.ErrNotFound.Because("there is no token %.80q", name)
		}
		changes := []metadata.SiteChange{deleteRecord(tokenPrefix + name)}
		for removed := range r.tombstones {
			if len(changes) < maxChanges && !r.isCoveredByToken(removed, name, now) {
				changes = append(changes, deleteRecord(tombstonePrefix+removed))
			}
		}
		return changes, nil
	})
	return result, err
}

// ListGrants returns the tokens that can enrol a site, and the sites that have enrolled, each with who made the token.
func (c *Centre) ListGrants() (grants []admin.AuthoredGrant, err error) {
	now := c.cfg.Now()
	err = c.directory.read(func(r *records) {
		for _, name := range slices.Sorted(maps.Keys(r.tokens)) {
			if token := r.tokens[name]; token.checkUsable(now) == nil {
				grants = append(grants, admin.AuthoredGrant{Kind: admin.GrantSiteToken, Name: name, By: token.By})
			}
		}
		for _, name := range slices.Sorted(maps.Keys(r.sites)) {
			switch s := r.sites[name]; {
			case s.isEnrolled():
				grants = append(grants, admin.AuthoredGrant{Kind: admin.GrantSite, Name: name, By: s.TokenBy})
			case now.Before(s.TokenExpires):
				grants = append(grants, admin.AuthoredGrant{Kind: admin.GrantPendingSite, Name: name, By: s.TokenBy})
			}
		}
	})
	return grants, err
}
