package doctor

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/cli"
)

// checkSite reports how the mesh follows its centre, and nothing if it is no site.
func (d *doctor) checkSite(ctx context.Context) []finding {
	if d.fetchReadiness(ctx, "").Site == "" {
		return nil
	}
	status, err := d.fetchEdgeStatus(ctx)
	if err != nil {
		return one(unknown("this mesh is a site, but its state is not available: %.300v", err).
			withRemedy("log in as an administrator or auditor of the site with flotilla login, or run this command on its machine"))
	}
	d.site = &status
	found := one(judgeSiteState(status))
	if status.Settings.IsPaused() {
		found = append(found, warning("site-paused", "the site is paused, so its tags keep their images when the centre moves them%s", d.describeLag()).
			withRemedy("run flotilla edge resume %.100s at the centre", status.Name))
	} else if lag := d.describeLag(); lag != "" {
		found = append(found, warning("site-behind", "the site is out of sync with its desired tags%s", lag).
			withRemedy("see what it waits for with flotilla edge status"))
	}
	if text := status.WithoutImage.Describe(); text != "" {
		found = append(found, warning("site-without-image", "%.500s", text).
			withRemedy("release a good image at the centre, or remove the cause that flotilla edge status gives"))
	}
	return found
}

// fetchEdgeStatus tries each of the credentials that the admin API may accept.
func (d *doctor) fetchEdgeStatus(ctx context.Context) (status admin.EdgeStatus, err error) {
	ctx, cancel := context.WithTimeout(ctx, d.timeout)
	defer cancel()
	for _, s := range d.listAdminSessions() {
		if status, err = d.newAPIClient(s).EdgeStatusFor(ctx, d.repo); !isRefusal(err) {
			break
		}
	}
	return status, err
}

func judgeSiteState(s admin.EdgeStatus) finding {
	site := cmp.Or(s.Name, "this site")
	centre := "follows " + s.Centre
	if s.ByBundles {
		centre = "gets its images in bundles"
	}
	switch s.State {
	case admin.EdgeComplete, admin.EdgeStaged, admin.EdgeCopying:
		return passed("%.100s %.200s, and is %s", site, centre, s.State)
	case admin.EdgeWaiting:
		return finding{Result: resultNote, Cause: "site-waiting", Message: fmt.Sprintf("%.100s %.200s, and is waiting: %.500s", site, centre, s.Problem)}
	}
	return warning("site-"+s.State, "%.100s %.200s, and is %s", site, centre, describeSiteProblem(s)).withRemedy(siteRemedy)
}

const siteRemedy = "remove that cause; flotilla edge status shows when the site has recovered"

func describeSiteProblem(s admin.EdgeStatus) string {
	return strings.TrimSuffix(fmt.Sprintf("%.40s: %.500s", s.State, s.Problem), ": ")
}

// describeLag returns a phrase with both images if the tag in question names another one here than on the site's list.
func (d *doctor) describeLag() string {
	incomplete := d.site.Report.Incomplete
	i := slices.IndexFunc(incomplete, func(image sitelist.IncompleteImage) bool {
		return image.Repo == d.repo && image.Tag == d.ref && image.Served != "" && image.Served != image.Digest
	})
	if i < 0 {
		return ""
	}
	return fmt.Sprintf(": %s is %s here, and %s at the centre", d.imageName(), cli.ShortDigest(incomplete[i].Served), cli.ShortDigest(incomplete[i].Digest))
}

// explainUnfetchable returns the fault of a site that lacks what, which is the image or a part of it, and cannot fetch it.
func (d *doctor) explainUnfetchable(what string) (_ finding, isUnfetchable bool) {
	s := d.site
	if s == nil {
		return finding{}, false
	}
	access := cmp.Or(s.Access, &admin.CentreAccess{})
	isUnanswered := access.Result == admin.AccessUnanswered
	switch {
	case s.State == admin.EdgeEnrolling, isUnanswered && s.State == admin.EdgeRevoked, isUnanswered && s.State == admin.EdgeDisconnected:
		return fault("site-"+s.State, "the site does not have %s, and cannot fetch it, because it is %s", what, describeSiteProblem(*s)).withRemedy(siteRemedy), true
	case isUnanswered:
		return fault("site-"+admin.EdgeDisconnected, "the site does not have %s, and cannot fetch it: %.500s", what, access.Problem).withRemedy(siteRemedy), true
	case access.Result == admin.AccessDenied:
		return fault("site-not-allowed", "the site does not have %s, and its centre does not let it pull from %s", what, d.repo).
			withRemedy("check the spelling, or add the repository to the site's patterns with flotilla edge set %.100s --allow PATTERNS at the centre", s.Name), true
	}
	return finding{}, false
}
