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
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
)

const (
	// maxSites limits sites and tombstones together, because every node keeps them in memory. Concurrent
	// enrolments at several nodes can exceed it by one batch each.
	maxSites         = 50_000
	maxSitesPerEntry = 500
	maxAllowPatterns = 16 // keeps an entry of maxSitesPerEntry records below 4 MiB
)

var errTooManySites = oci.ErrDenied.Because("a centre has at most %d sites", maxSites)

func errNoSuchSite(name string) error { return oci.ErrNotFound.Because("there is no site %.80q", name) }

// applyEdit returns the profile after an edit, or the reason why that would be invalid.
func applyEdit(p admin.SiteProfile, edit admin.SiteEdit) (admin.SiteProfile, error) {
	p.Labels = slices.DeleteFunc(slices.Clone(p.Labels), func(label string) bool {
		key, _, _ := strings.Cut(label, "=")
		return slices.Contains(edit.RemoveLabels, key) ||
			slices.ContainsFunc(edit.SetLabels, func(other string) bool { return strings.HasPrefix(other, key+"=") })
	})
	p.Labels = append(p.Labels, edit.SetLabels...)
	slices.Sort(p.Labels)
	if len(edit.Allow) > 0 {
		p.Allow = slices.Compact(slices.Sorted(slices.Values(edit.Allow)))
	}
	setIfGiven(&p.Settings.Window, edit.Window)
	setIfGiven(&p.Settings.TimeZone, edit.TimeZone)
	setIfGiven(&p.Settings.Rate, edit.Rate)
	setIfGiven(&p.Settings.Every, edit.Every)
	p.Grace = cmp.Or(edit.Grace, p.Grace)

	var err error
	if p.Settings, err = editBudget(p.Settings, edit); err != nil {
		return p, err
	}
	return p, checkProfile(p)
}

func setIfGiven[T any](field, value *T) {
	if value != nil {
		*field = *value
	}
}

func checkProfile(p admin.SiteProfile) error {
	if len(p.Allow) == 0 || len(p.Allow) > maxAllowPatterns {
		return oci.ErrUnsupported.Because("a site needs 1 to %d patterns of the repositories that it may pull, such as --allow 'pos/**'", maxAllowPatterns)
	}
	for _, pattern := range p.Allow {
		if _, err := oci.ParsePattern(pattern); err != nil {
			return oci.ErrUnsupported.Because("invalid repository pattern %.80q: %v", pattern, err)
		}
	}
	if err := p.Settings.Check(); err != nil {
		return oci.ErrUnsupported.Because("%v", err)
	}
	return admin.CheckSiteLabels(p.Labels)
}

// checkEdit validates the parts of edit whose checks are too slow to repeat for each site.
func (c *Centre) checkEdit(edit admin.SiteEdit) error {
	if edit.Grace != nil && (*edit.Grace < 0 || *edit.Grace > sitelist.MaxGrace) {
		return oci.ErrUnsupported.Because("a grace period is between 0 and %s", settings.FormatDuration(sitelist.MaxGrace))
	}
	if len(edit.RemoveLabels) > admin.MaxSiteLabels {
		return oci.ErrUnsupported.Because("a site has at most %d labels", admin.MaxSiteLabels)
	}
	if edit.TimeZone != nil {
		if _, err := (sitelist.Settings{TimeZone: *edit.TimeZone}).Location(); err != nil {
			return oci.ErrUnsupported.Because("%v", err)
		}
	}
	return cmp.Or(admin.CheckSiteLabels(edit.SetLabels), c.checkBudgetLevel(edit))
}

// resolveRights returns the patterns to store as the rights of sites. Rights are never applied from a
// document, so each write is deliberate.
func (c *Centre) resolveRights(ctx context.Context, patterns []string) (resolved, warnings []string, err error) {
	result, err := settings.Update(ctx, c.cfg.Settings, "", func(p *settings.Plan) error { // stages nothing
		resolve, err := c.cfg.PatternResolver(p)
		resolved = settings.PatternResolver(resolve).ResolveRule(p, patterns, false)
		return err
	})
	return resolved, result.Warnings, err
}

// AddSite implements api.Fleet.
func (c *Centre) AddSite(ctx context.Context, actor string, request admin.NewSite) (admin.EnrolmentToken, error) {
	if err := sitelist.CheckName(request.Name); err != nil {
		return admin.EnrolmentToken{}, oci.ErrUnsupported.Because("%v", err)
	}
	token, err := c.newToken(request.ValidFor)
	if err := cmp.Or(err, c.checkEdit(request.SiteEdit)); err != nil {
		return admin.EnrolmentToken{}, err
	}
	request.Allow, token.Warnings, err = c.resolveRights(ctx, request.Allow)
	if err != nil {
		return admin.EnrolmentToken{}, err
	}
	token.Everywhere, err = c.updateSiteRecords(ctx, actor, func(r *records) ([]metadata.SiteChange, error) {
		old := r.sites[request.Name]
		switch {
		case old != nil && !request.Replace:
			return nil, oci.ErrConflict.Because("the site %s exists; for a new token or a new machine, add --replace", request.Name)
		case old == nil && request.Replace: // a mistyped name must not look like a revocation
			return nil, oci.ErrNotFound.Because("there is no site %s to replace; for a new site, omit --replace", request.Name)
		case old == nil && !r.tombstones[request.Name] && len(r.sites)+len(r.tombstones) >= maxSites:
			return nil, errTooManySites
		case old == nil:
			old = &site{}
		}
		profile, err := applyEdit(old.SiteProfile, request.SiteEdit)
		record := siteRecord{SiteProfile: profile, TokenHash: sitelist.HashSecret(token.Token), TokenExpires: token.Expires, TokenBy: actor}
		record.NamedAt = c.findNamedAt(r, request.Name)
		return []metadata.SiteChange{
			putRecord(sitePrefix+request.Name, record, old.revision),
			deleteRecord(summaryPrefix + request.Name), deleteRecord(sentPrefix + request.Name), deleteRecord(tombstonePrefix + request.Name),
		}, err
	})
	if err != nil {
		return admin.EnrolmentToken{}, err
	}
	return token, nil
}

// EditSites implements api.Fleet.
func (c *Centre) EditSites(ctx context.Context, actor string, sites admin.SiteSelector, edit admin.SiteEdit) (admin.SitesChanged, error) {
	if err := c.checkEdit(edit); err != nil {
		return admin.SitesChanged{}, err
	}
	allow, warnings, err := c.resolveRights(ctx, edit.Allow)
	if err != nil {
		return admin.SitesChanged{}, err
	}
	edit.Allow = allow
	result, err := c.changeProfiles(ctx, actor, sites, func(s *site) (admin.SiteProfile, error) { return applyEdit(s.SiteProfile, edit) })
	result.Warnings = append(result.Warnings, warnings...)
	if err == nil && edit.MonthlyBudget != nil && *edit.MonthlyBudget > 0 {
		result.Warnings = append(result.Warnings, c.warnOfIgnoredLinkRules(sites)...)
	}
	if err == nil {
		// The change is committed, so a failed read costs only the warnings.
		_ = c.directory.read(func(r *records) {
			result.Warnings = append(result.Warnings, r.describeTokensWithout(edit, sites, c.cfg.Now())...)
		})
	}
	return result, err
}

// ResumeSites implements api.Fleet.
func (c *Centre) ResumeSites(ctx context.Context, actor string, sites admin.SiteSelector) (admin.SitesChanged, error) {
	e, err := c.syncEvaluation(ctx)
	if err != nil {
		return admin.SitesChanged{}, err
	}
	centre, err := c.centreID()
	if err != nil {
		return admin.SitesChanged{}, err
	}
	var sent map[string]sentLists
	if err := c.directory.read(func(r *records) { sent = maps.Clone(r.sent) }); err != nil {
		return admin.SitesChanged{}, err
	}
	return c.changeProfiles(ctx, actor, sites, func(s *site) (admin.SiteProfile, error) {
		list := e.listFor(s)
		profile := s.SiteProfile
		if list.content.err != nil {
			return profile, oci.ErrDenied.Because("the site %s cannot be resumed, because its desired tags cannot be determined: %v", s.name, list.content.err)
		}
		profile.Settings.Resume = sitelist.Resume{Centre: sent[s.name].addBranch(centre), Hash: list.content.hash}
		return profile, nil
	})
}

// changeProfiles replaces the profile of each selected site with the result of change. It checks all
// sites first, and then commits maxSitesPerEntry at a time. change must be idempotent, so that the
// request can be repeated after an outage.
func (c *Centre) changeProfiles(ctx context.Context, actor string, selector admin.SiteSelector, change func(*site) (admin.SiteProfile, error)) (admin.SitesChanged, error) {
	selected, err := c.syncAndSelect(ctx, selector)
	if err != nil {
		return admin.SitesChanged{}, err
	}
	for _, s := range selected {
		if _, err := change(s); err != nil {
			return admin.SitesChanged{}, err
		}
	}
	result := admin.SitesChanged{Everywhere: true}
	for batch := range slices.Chunk(selected, maxSitesPerEntry) {
		everywhere, err := c.updateSiteRecords(ctx, actor, func(r *records) (changes []metadata.SiteChange, err error) {
			for _, old := range batch {
				s := r.sites[old.name]
				if s == nil {
					continue
				}
				record := s.siteRecord
				if record.SiteProfile, err = change(s); err != nil {
					return nil, err
				}
				if record.Settings != s.Settings || record.gracePeriod() != s.gracePeriod() || !slices.Equal(record.Labels, s.Labels) || !slices.Equal(record.Allow, s.Allow) {
					changes = append(changes, putRecord(sitePrefix+s.name, record, s.revision))
				}
			}
			return changes, nil
		})
		if err != nil && result.Sites > 0 {
			err = oci.ErrUnavailable.Because("only %d of %d sites were changed; repeat the command", result.Sites, len(selected)).Wrap(err)
		}
		if err != nil {
			return result, err
		}
		result.Sites, result.Everywhere = result.Sites+len(batch), result.Everywhere && everywhere
	}
	return result, nil
}

// syncAndSelect returns the selected sites as of now, or ErrNotFound if there is none.
func (c *Centre) syncAndSelect(ctx context.Context, selector admin.SiteSelector) (selected []*site, err error) {
	if err := selector.Check(); err != nil {
		return nil, err
	}
	if err := c.cfg.Catalog.Sync(ctx); err != nil {
		return nil, err
	}
	if err = c.directory.read(func(r *records) { selected = r.selectSites(selector) }); err == nil && len(selected) == 0 {
		err = oci.ErrNotFound.Because("no site matches %s", selector)
	}
	return selected, err
}

// RemoveSite implements api.Fleet.
func (c *Centre) RemoveSite(ctx context.Context, actor, name string) (result admin.SitesChanged, err error) {
	now := c.cfg.Now()
	result.Everywhere, err = c.updateSiteRecords(ctx, actor, func(r *records) ([]metadata.SiteChange, error) {
		s := r.sites[name]
		if s == nil {
			return nil, errNoSuchSite(name)
		}
		changes := []metadata.SiteChange{deleteRecord(sitePrefix + name), deleteRecord(summaryPrefix + name), deleteRecord(sentPrefix + name)}
		changes[0].If = &s.revision
		if r.isCoveredByToken(name, "", now) {
			changes = append(changes, putRecord(tombstonePrefix+name, now, 0))
		}
		result = admin.SitesChanged{Sites: 1}
		if token, ok := r.tokens[s.TokenName]; ok && token.Hash == s.TokenHash && token.checkUsable(now) == nil {
			result.Warnings = []string{fmt.Sprintf(
				"the site's disk holds the token %s, which can enrol other names until %s; if the machine was stolen, run flotilla edge token remove %s",
				token.Name, token.Expires.Format(time.DateOnly), token.Name)}
		}
		return changes, nil
	})
	return result, err
}
