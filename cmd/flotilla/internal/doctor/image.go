package doctor

import (
	"context"
	"errors"
	"net/http"
	"slices"
	"strings"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/client"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

// imageName returns the image without its host, or "".
func (o options) imageName() string {
	switch {
	case o.repo == "":
		return ""
	case strings.Contains(o.ref, ":"):
		return o.repo + "@" + o.ref
	}
	return o.repo + ":" + o.ref
}

// checkImage asks the admin API, which neither counts a pull nor asks an upstream.
func (d *doctor) checkImage(ctx context.Context) []finding {
	if d.repo == "" {
		return nil
	}
	// A node checks the client's rights first, and then refuses the invalid tag.
	if f, isAllowed := d.checkAccess(ctx, "pull", "/manifests/-"); !isAllowed {
		return one(f)
	}
	ctx, cancel := context.WithTimeout(ctx, 2*d.timeout)
	defer cancel()
	api := d.newAPIClient(d.session)
	details, err := api.Inspect(ctx, d.repo, d.ref, "")
	switch {
	case client.StatusCode(err) == http.StatusNotFound:
		return one(d.explainUnknownImage(ctx, api, err))
	case client.StatusCode(err) >= http.StatusInternalServerError:
		return one(fault("unavailable", "%s cannot be read: %.300v", d.imageName(), err).withRemedy("try again, or use another node"))
	case err != nil: // also with the token of an external token server, which the admin API does not accept
		return one(unknown("%s may be pulled, but whether it is complete is not known: %.300v", d.repo, err))
	case details.Blocked != "":
		return one(fault("image-blocked", "%s", details.Blocked).withRemedy("use another image; flotilla block list shows the blocks"))
	}
	if offered := listPlatforms(details); len(offered) > 0 && !slices.ContainsFunc(offered, d.fitsPlatform) {
		return one(fault("platform-missing", "%s has no image for %s, only for %.300s", d.imageName(), d.platform, strings.Join(offered, ", ")).
			withRemedy("build it for %s; to check it for another machine, use --platform", d.platform))
	}
	where, err := api.Where(ctx, client.ImageQuery{Repo: d.repo, Ref: details.Digest.String(), Platform: d.platform})
	if err != nil {
		return one(unknown("%s exists, but whether it is complete is not known: %.300v", d.imageName(), err))
	}
	return one(d.judgeParts(where, details.Mirrored))
}

// checkAccess requests a path of the repository that needs the right action, which is pull or push.
func (d *doctor) checkAccess(ctx context.Context, action, path string) (_ finding, isAllowed bool) {
	if d.hasFound(causeQueryRemoved) {
		return unknown("%s cannot be checked while a proxy drops query strings", d.repo), false
	}
	resp, err := d.send(ctx, d.client, d.session.authorize(d.newRequest(http.MethodGet, "/v2/"+d.repo+path)))
	isTokenNew := d.session.accessToken == "" // a saved token may have any scope
	isLoginUnproven := slices.ContainsFunc(d.findings, func(f finding) bool { return f.Check == "login" && (f.isFault() || f.Result == resultUnknown) })
	switch {
	case err != nil:
		return fault("unavailable", "the request for %s fails: %v", d.repo, err).withRemedy("try again, or use another node"), false
	case resp.StatusCode == http.StatusTooManyRequests:
		return d.explainRefusal(ctx, d.session.login, resp), false
	case resp.StatusCode != http.StatusUnauthorized && resp.StatusCode != http.StatusForbidden:
		return finding{}, true
	case action == "push" && strings.Contains(resp.registryError(), " is mirrored"): // the refusal has no code of its own
		return fault("repository-mirrored", "no account may push to %s", d.repo).withRemedy("%s", resp.registryError()), false
	case isTokenNew && resp.isFromNode() && strings.Contains(resp.registryError(), "the token does not cover this request"): // the account has the right
		return fault(causeQueryRemoved, "the token lacks the requested scope %s, so a proxy seems to drop query strings", d.repo).
			withRemedy(queryRemedy), false
	case d.session.program != "":
		return fault("image-denied", "%s may not %s %s: %s", d.session.login, action, d.repo, resp.describe()).
			withRemedy("check the spelling, and ask an administrator to run flotilla access check ACCOUNT %s %s", action, d.repo), false
	case isLoginUnproven:
		return unknown("%s cannot be checked without a login", d.repo), false
	}
	return fault("login-missing", "%s cannot be %sed without a login", d.repo, action).withRemedy(loginRemedy, d.registryHost), false
}

const pushHint = "; if its push was refused, add --push"

func (d *doctor) explainUnknownImage(ctx context.Context, api *client.Client, notFound error) finding {
	if f, isUnfetchable := d.explainUnfetchable(d.imageName()); isUnfetchable {
		return f
	}
	if d.site != nil && d.site.Access != nil {
		return unknown("the site has no copy of %s, and may pull it from its centre", d.imageName()).
			withRemedy("if the pull fails, check the name at the centre with flotilla tags %s, and the link with flotilla upstream list", d.repo)
	}
	list, err := api.Registries(ctx)
	mayServe := func(u admin.Registry) bool {
		return !u.TakenOver && (u.Host == "*" || strings.HasPrefix(d.repo, formatFolder(u.Host)))
	}
	if err != nil || slices.ContainsFunc(list.Upstreams, mayServe) {
		if u, ok := d.findUpstream(ctx); ok {
			return d.describeUpstreamRequest(u)
		}
		return unknown("the mesh has no copy of %s, but an upstream or its centre may", d.imageName()).
			withRemedy("if the pull fails, check the name there, and run flotilla upstream list; an edge site gets only what its centre allows it (--allow)")
	}
	if d.site != nil && d.site.ByBundles {
		return fault("image-unknown", "no bundle has brought %s to this site", d.imageName()).
			withRemedy("check the spelling with flotilla images, or pin it for the site at the centre, and import a new bundle")
	}
	if refusal, ok := errors.AsType[*client.Error](notFound); ok && refusal.Code == oci.ErrNameUnknown.Code {
		return fault("image-unknown", "there is no repository %s", d.repo).withRemedy("check the spelling with flotilla images" + pushHint)
	}
	return fault("image-unknown", "there is no image %s: %.300v", d.imageName(), notFound).
		withRemedy("see what exists with flotilla tags %s, and what was deleted with flotilla history %[1]s"+pushHint, d.repo)
}

// listPlatforms returns the platforms of an image. Other artifacts have none.
func listPlatforms(details admin.ImageDetails) (names []string) {
	for _, p := range details.Platforms {
		if p.Platform != "" {
			names = append(names, p.Platform)
		}
	}
	if len(details.Platforms) == 0 && details.Config != nil && details.Config.Platform != "" {
		return []string{details.Config.Platform}
	}
	return names
}

func (d *doctor) fitsPlatform(offered string) bool {
	want, _ := oci.ParsePlatform(d.platform)
	has, _ := oci.ParsePlatform(offered)
	return oci.PlatformFits(want, &has)
}

// judgeParts checks that some node can serve each part that a pull needs.
func (d *doctor) judgeParts(where admin.Whereabouts, isMirrored bool) finding {
	isUnsure := where.More
	for _, p := range where.Parts {
		isNeeded := p.AttachedTo == "" && p.Platform != admin.AttestationPlatform
		part := p.Kind + " " + cli.ShortDigest(p.Digest)
		switch {
		case !isNeeded, p.State == admin.PartInLog, p.State == admin.PartPlaced && len(p.Holders) > 0, p.Bucket == admin.BucketReadable:
		case isMirrored:
			if f, isUnfetchable := d.explainUnfetchable("the " + part + " of " + d.imageName()); isUnfetchable {
				return f
			}
			return unknown("the mesh has no copy of the %s of %s, so a pull depends on the upstream", part, d.imageName()).withRemedy("if the pull fails, run flotilla upstream list")
		case p.Bucket == admin.BucketUnreadable:
			return fault("layer-unavailable", "the mesh's bucket does not supply the %s of %s", part, d.imageName()).withRemedy("flotilla status names the cause")
		case p.State == admin.PartUnknown:
			isUnsure = true
		case p.State == admin.PartPlaced && len(where.Silent) > 0:
			return fault("layer-unavailable", "no reachable node has the %s of %s", part, d.imageName()).withRemedy("start the nodes that are down, or push the image again")
		default:
			return fault("layer-missing", "the mesh lacks the %s of %s", part, d.imageName()).withRemedy("push the image again, or move its tag back with flotilla broken --rollback")
		}
	}
	if isUnsure {
		return unknown("%s exists, but the node cannot tell whether it is complete", d.imageName())
	}
	if len(where.ExternalLayers) > 0 {
		return warning("layer-external", "%s", cli.DescribeExternalLayers(d.imageName(), where.ExternalLayers)).withRemedy(cli.ExternalLayersRemedy)
	}
	if isTag := !strings.Contains(d.ref, ":"); isTag && d.hasFound(causeProxyCaches) {
		return unknown("the mesh has all parts of %s, but a pull may get an older image from the proxy's cache", d.imageName())
	}
	return passed("%s may be pulled, and the mesh has all its parts for %s", d.imageName(), d.platform)
}
