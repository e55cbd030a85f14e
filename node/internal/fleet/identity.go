package fleet

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/backoff"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/textfile"
)

const identityID = "centre"

// identityTable has one row, without the keys, which package bundle stores.
func identityTable() settings.Table[sitelist.Identity] {
	return settings.Table[sitelist.Identity]{Prefix: "site-identity/", Noun: "identities", Max: 1}
}

func loadStoredIdentity(from settings.Reader) (sitelist.Identity, error) {
	rows, err := identityTable().Rows(from)
	if err != nil || len(rows) == 0 {
		return sitelist.Identity{}, err
	}
	return rows[0].Value, nil
}

// NewIdentitySource returns the source of sitelist.Directives.Identity. listKeys returns its BundleKeys and RetiredKeys.
func NewIdentitySource(listKeys func(settings.Reader) (current, retired []string, err error)) DirectiveSource {
	return func(from settings.Reader, into *sitelist.Directives) (err error) {
		if into.Identity, err = loadStoredIdentity(from); err == nil {
			into.Identity.BundleKeys, into.Identity.RetiredKeys, err = listKeys(from)
		}
		return err
	}
}

// EditTrust changes the names, the URL or the authorities that sites get. Even without a difference, it makes the
// sites that have failed try again.
func (c *Centre) EditTrust(ctx context.Context, actor string, edit admin.SiteTrustEdit) (admin.SitesChanged, error) {
	result, err := settings.Update(ctx, c.cfg.Settings, actor, func(p *settings.Plan) error {
		identity, err := loadStoredIdentity(p)
		if err != nil {
			return err
		}
		identity.Revision++
		if edit.Names != nil {
			identity.Names = c.appendOwnNames(edit.Names)
		}
		if edit.URL != nil {
			identity.URL = strings.TrimRight(*edit.URL, "/")
		}
		if edit.CA != nil {
			ca, err := textfile.Certificates([]byte(*edit.CA)) // drops a private key, which all sites would get
			if err != nil && *edit.CA != "" {
				return oci.ErrUnsupported.Because("the ca %v", err)
			}
			identity.CA = string(ca)
		}
		if err := identity.Check(); err != nil {
			return oci.ErrUnsupported.Because("%v", err)
		}
		if strings.HasPrefix(identity.URL, "http:") {
			p.Warnf("the URL is plain HTTP, so sites that use HTTPS refuse it")
		}
		return identityTable().Put(p, identityID, identity)
	})
	return admin.SitesChanged{Sites: c.CountSites(), Everywhere: result.Everywhere, Warnings: result.Warnings}, err
}

// appendOwnNames returns names with those of this node, as far as they fit.
func (c *Centre) appendOwnNames(names []string) []string {
	for _, name := range c.cfg.Names {
		longer := sitelist.Identity{Names: append(slices.Clip(names), name)}
		if !slices.Contains(names, name) && longer.Check() == nil {
			names = longer.Names
		}
	}
	return names
}

// recordOwnNames adds this node's names to the stored ones. All nodes must send the same directives, whatever their
// flags, and a name must outlast its flag, because pods still use it.
func (c *Centre) recordOwnNames(ctx context.Context) error {
	stored, err := loadStoredIdentity(c.cfg.Settings)
	if err != nil || len(c.appendOwnNames(stored.Names)) == len(stored.Names) {
		return err
	}
	_, err = settings.Update(ctx, c.cfg.Settings, "", func(p *settings.Plan) error {
		identity, err := loadStoredIdentity(p)
		names := c.appendOwnNames(identity.Names)
		if err != nil || len(names) == len(identity.Names) {
			return err
		}
		identity.Names = names
		return identityTable().Put(p, identityID, identity)
	})
	return err
}

// runNames records this node's names while the mesh has sites.
func (c *Centre) runNames(ctx context.Context) {
	for backoff.Sleep(ctx, c.cfg.SummaryInterval) {
		if c.CountSites() == 0 {
			continue
		}
		if err := c.recordOwnNames(ctx); err != nil {
			c.cfg.Log.Debug("could not store this node's names for the sites; retrying", "error", err)
		}
	}
}

// isInUse reports whether the site has enrolled, or has sent an inventory.
func (v siteView) isInUse() bool { return v.site.isEnrolled() || v.known.isFromInventory() }

// trust returns admin.Site.Trust, and an explanation unless the site has confirmed.
func (v siteView) trust() (state, why string) {
	switch report := v.known.Report; {
	case !v.isInUse():
		return admin.TrustRequested, "it has not enrolled, and has sent no inventory"
	case v.hasOtherMachine():
		return admin.TrustRequested, "another machine uses the same site name"
	case !v.known.Reported.IsZero() && !v.known.isFromInventory() && report.Directives == "":
		return admin.TrustUnsupported, "its report does not confirm any host name, URL, CA or key from the centre: upgrade it"
	case report.Identity == "" || report.Identity != v.identityHash:
		return admin.TrustRequested, "it has not reported since the change"
	case report.IdentityProblem != "":
		return admin.TrustFailing, report.IdentityProblem
	}
	return admin.TrustConfirmed, ""
}

// DescribeTrust returns what sites are told about the centre, and which of them have not confirmed it.
func (c *Centre) DescribeTrust(ctx context.Context, sites admin.SiteSelector) (admin.SiteTrust, error) {
	found, err := c.surveySites(ctx, surveyRequest{Sites: sites})
	if err != nil {
		return admin.SiteTrust{}, err
	}
	trust := admin.SiteTrust{Identity: found.evaluation.directives.Identity, Counts: map[string]int{}, Unconfirmed: []admin.UnconfirmedTrust{}, Silent: found.silent}
	for _, v := range found.sites {
		state, why := v.trust()
		trust.Counts[state]++
		if state != admin.TrustConfirmed {
			trust.Unconfirmed = append(trust.Unconfirmed, admin.UnconfirmedTrust{Site: v.site.name, State: state, Why: why})
		}
	}
	return trust, nil
}

// SurveyTrust implements sealed.Sites.
func (c *Centre) SurveyTrust(ctx context.Context) (map[string]string, error) {
	found, err := c.surveySites(ctx, surveyRequest{Sites: admin.SiteSelector{Site: "*"}})
	if err != nil {
		return nil, err
	}
	return c.explainTrust(found.sites)
}

// ListKnownTrust implements sealed.Sites.
func (c *Centre) ListKnownTrust() (map[string]string, error) {
	views, err := c.viewSites(c.published.Load().evaluation, admin.SiteSelector{Site: "*"})
	if err != nil {
		return nil, err
	}
	return c.explainTrust(views)
}

// explainTrust reads the identity itself, because the evaluation in the views may be from before a key was replaced.
func (c *Centre) explainTrust(views []siteView) (map[string]string, error) {
	directives, err := c.readDirectives(c.cfg.Settings)
	hash := directives.Identity.Hash()
	reasons := map[string]string{}
	for _, v := range views {
		v.identityHash = hash
		_, reasons[v.site.name] = v.trust()
	}
	return reasons, err
}

// CountTrust returns the number of sites in use with each admin.Site.Trust. It asks no other node.
func (c *Centre) CountTrust() map[string]int {
	views, _ := c.viewSites(c.published.Load().evaluation, admin.SiteSelector{Site: "*"}) // none if they cannot be read
	counts := map[string]int{}
	for _, v := range views {
		if state, _ := v.trust(); v.isInUse() {
			counts[state]++
		}
	}
	return counts
}

// TrustWarnings returns a line for flotilla status while sites may use a URL, an authority or a key that was replaced.
func (c *Centre) TrustWarnings() []string {
	counts := c.CountTrust()
	n := counts[admin.TrustFailing]
	if identity := c.published.Load().evaluation.directives.Identity; identity.URL != "" || identity.CA != "" || len(identity.RetiredKeys) > 0 {
		n += counts[admin.TrustRequested] + counts[admin.TrustUnsupported]
	}
	if n == 0 {
		return nil
	}
	return []string{fmt.Sprintf("sites that have not applied the centre's new URL, CA, host names or bundle key: %d; flotilla edge trust show names them", n)}
}
