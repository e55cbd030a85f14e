package fleetcmd

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/frame"
	"github.com/flotilla-registry/flotilla/internal/backoff"
)

// siteWait holds the flags of `flotilla where` that check or wait for an image at sites.
type siteWait struct {
	sites        admin.SiteSelector
	percent      float64
	countsStaged bool
	needsRunning bool
	showsCost    bool
}

func (a *siteWait) addFlags(c *cobra.Command) {
	c.Flags().StringVar(&a.sites.Site, "site", "", "succeed only if the sites with this name or pattern serve the image (see flotilla edge)")
	addLabelSelectorFlag(c, &a.sites.Labels)
	c.Flags().BoolVar(&a.countsStaged, "staged", false, "with --site: also count paused sites that are ready to switch to the image")
	c.Flags().BoolVar(&a.needsRunning, "running", false, "with --site: count only the sites whose pods run the image and are ready")
	c.Flags().BoolVar(&a.showsCost, "cost", false, "with --site: also print how much the sites downloaded for the image")
	c.Flags().Float64Var(&a.percent, "percent", 100, "with --site: the share of the sites that must serve the image, or run it")
}

// validate checks the site flags and the zone flags together. Of the zone flags, only --wait may be combined
// with --site.
func (a *siteWait) validate(c *cobra.Command, zone zoneWait) error {
	switch {
	case a.sites.Site == "" && (len(a.sites.Labels) > 0 || c.Flags().Changed("percent")):
		return cli.NewUsageError(errors.New("--label and --percent need --site; --site '*' selects all names"))
	case a.sites.Site == "" && a.countsStaged:
		return cli.NewUsageError(errors.New("--staged needs --site"))
	case a.sites.Site == "" && a.needsRunning:
		return cli.NewUsageError(errors.New("--running needs --site; flotilla machines shows this mesh's own clusters"))
	case a.needsRunning && a.countsStaged:
		return cli.NewUsageError(errors.New("--running cannot be used with --staged: a staged image does not run yet"))
	case a.sites.Site == "" && a.showsCost:
		return cli.NewUsageError(errors.New("--cost needs --site"))
	case a.sites.Site == "":
		return zone.validate()
	case zone.zone != "" || zone.fetch || zone.platform != "":
		return cli.NewUsageError(errors.New("--zone, --fetch and --platform cannot be used with --site: a site stores what its pins select"))
	case !(a.percent > 0 && a.percent <= 100):
		return cli.NewUsageError(fmt.Errorf("--percent %v: must be above 0 and at most 100", a.percent))
	case zone.wait < 0:
		return cli.NewUsageError(fmt.Errorf("--wait %s: must be 0 or more", zone.wait))
	}
	return nil
}

// requiredSites returns how many of total sites must serve the image.
func (a *siteWait) requiredSites(total int) int {
	const roundingError = 1e-9
	return max(1, int(math.Ceil(a.percent*float64(total)/100-roundingError)))
}

// describeRequired returns a clause such as "; --percent 95 needs 2", or "" if all sites are required by default.
func (a *siteWait) describeRequired(total int) string {
	if a.percent == 100 {
		return ""
	}
	return fmt.Sprintf("; --percent %v needs %d", a.percent, a.requiredSites(total))
}

// run implements where --site. It prints the last response even if too few sites serve the image.
func (a *siteWait) run(c *cobra.Command, r *cli.Remote, image frame.ImageName, wait time.Duration, asJSON bool) error {
	found, err := a.waitForImage(c.Context(), r, image, wait)
	if found.Sites == 0 {
		return frame.ExplainMissingTag(c.Context(), r, err, image)
	}
	printErr := cli.PrintResult(c, asJSON, found, printImageAtSites)
	if !asJSON && (a.needsRunning || found.HasPods()) {
		printRuns(c.OutOrStdout(), found)
	}
	if a.showsCost && !asJSON {
		printImageCost(c.OutOrStdout(), found.Rollout.Cost)
	}
	return errors.Join(printErr, err)
}

func (a *siteWait) waitForImage(ctx context.Context, r *cli.Remote, image frame.ImageName, wait time.Duration) (found admin.ImageAtSites, err error) {
	deadline := time.Now().Add(wait)
	pauses := backoff.Exponential{First: minPollInterval, Max: maxPollInterval}
	if a.needsRunning {
		pauses.Max = maxRunningPollInterval
	}
	for pause := pauses.First; ; pause = pauses.Next(pause) {
		now, err := a.locateImage(ctx, r, image)
		if err == nil && a.needsRunning {
			if err := checkCanRun(image, now); err != nil {
				return admin.ImageAtSites{}, err
			}
		}
		if err == nil {
			found = now
			ready, what := found.Complete, "complete"
			if a.countsStaged {
				ready += found.Staged
				what = "staged or complete"
			}
			if a.needsRunning {
				ready = found.Running
				what = "running"
			}
			if ready >= a.requiredSites(found.Sites) {
				return found, nil
			}
			err = fmt.Errorf("%s is %s at %d of %s%s", image, what, ready, cli.Pluralize(found.Sites, "site"), a.describeRequired(found.Sites))
			if a.isOutOfReach(found) {
				return found, fmt.Errorf("%w; %s", err, explainUnlisted(found))
			}
		} else if ctx.Err() != nil || errors.Is(err, errTagMoved) || !isRetryable(err, found.Sites > 0) {
			return found, err
		}
		left := time.Until(deadline)
		if left <= 0 {
			return found, err
		}
		select {
		case <-ctx.Done():
			return found, err
		case <-time.After(min(pause, left)):
		}
	}
}

// maxRunningPollInterval is shorter than maxPollInterval, because 30 seconds of the wait for a ready pod are spent already.
const maxRunningPollInterval = 4 * time.Second

// checkCanRun returns an error if no wait can show the image as running.
func checkCanRun(image frame.ImageName, found admin.ImageAtSites) error {
	if found.Kind != "" && found.Kind != admin.KindImage {
		return fmt.Errorf("%s is an artifact of the kind %s, which never runs; with --running, name a container image of the release", image, found.Kind)
	}
	return nil
}

func printRuns(out io.Writer, found admin.ImageAtSites) {
	fmt.Fprintln(out, found.DescribeRuns())
	for _, s := range found.NotRunningAt {
		fmt.Fprintf(out, "  %s: %s; %s\n", s.Name, s.State, s.Why)
	}
	printUnnamedSites(out, found.Complete-found.Running, len(found.NotRunningAt))
}

var errTagMoved = errors.New("the tag has moved to another image during the wait")

// locateImage asks which sites serve the image. For NAME:TAG@DIGEST, they must serve it under that tag, unless their
// pins do not select the tag.
func (a *siteWait) locateImage(ctx context.Context, r *cli.Remote, image frame.ImageName) (admin.ImageAtSites, error) {
	if image.TagWithDigest != "" {
		found, err := r.Client().WhereAtSites(ctx, image.Repo, image.TagWithDigest, a.sites)
		switch {
		case err != nil:
			return found, err
		case found.Digest != image.Ref.Digest:
			return found, fmt.Errorf("%w: %s:%s points to %s", errTagMoved, image.Repo, image.TagWithDigest, found.Digest)
		case !a.isOutOfReach(found):
			return found, nil
		}
	}
	return r.Client().WhereAtSites(ctx, image.Repo, image.Ref.String(), a.sites)
}

// isOutOfReach reports whether so many lists lack the image that waiting does not help.
func (a *siteWait) isOutOfReach(found admin.ImageAtSites) bool {
	return found.Sites-found.Unlisted < a.requiredSites(found.Sites)
}

// explainUnlisted advises a pin only for an image that is not on its way out.
func explainUnlisted(found admin.ImageAtSites) string {
	unlisted := "it is not pinned for " + cli.Pluralize(found.Unlisted, "site")
	switch {
	case found.Blocked:
		return "it is blocked: see flotilla block list"
	case found.TakenBack && found.Lingering > 0:
		return "it was rolled back, but " + cli.Pluralize(found.Lingering, "site") + " may still serve it"
	case found.TakenBack:
		return "it was rolled back"
	case found.Lingering > 0:
		return unlisted
	}
	return unlisted + ": see flotilla pin add --site"
}

func printImageAtSites(out io.Writer, found admin.ImageAtSites) error {
	fmt.Fprintf(out, "%s %s is %s\ncomplete at %d of %s\n", found.Repository, found.Reference, found.Digest, found.Complete, cli.Pluralize(found.Sites, "site"))
	if found.Staged > 0 {
		fmt.Fprintf(out, "staged at %s\n", cli.Pluralize(found.Staged, "site"))
	}
	printIndirectSites(out, found.Indirect)
	for _, s := range found.Lacking {
		// The state is that of the whole site, and must not seem to contradict the count above.
		state := s.State
		if state == admin.SiteComplete {
			state += " without this image"
		}
		fmt.Fprintln(out, strings.TrimSuffix(s.Name+": "+state+"; "+s.Why, "; ")+formatLastServed(s.LastServed, s.State))
	}
	if more := found.Sites - found.Complete - len(found.Lacking); more > 0 && len(found.Lacking) > 0 {
		fmt.Fprintf(out, "and %d more\n", more)
	}
	printLingeringSites(out, found)
	printUnlistedUse(out, found)
	if found.Sparse {
		fmt.Fprintln(out, "Some platforms of this image are missing at the centre, and so at the sites: push them, or pin only the available ones with --platform.")
	}
	printSilentMembers(out, found.Silent)
	return nil
}

func printLingeringSites(out io.Writer, found admin.ImageAtSites) {
	printSiteCount(out, "no longer pinned, but possibly still served at", found.Lingering, len(found.LingeringAt))
	for _, s := range found.LingeringAt {
		fmt.Fprintf(out, "  %s: %s; %s\n", s.Name, s.State, describeLingering(s))
	}
	printUnnamedSites(out, found.Lingering, len(found.LingeringAt))
}

func describeLingering(s admin.LingeringSite) string {
	what := "it"
	if s.Tag != "" {
		what += " as " + s.Tag
	}
	text := "may serve " + what
	if s.Served {
		text = "served " + what + " at its last report, " + cli.FormatTimestamp(s.Reported)
	}
	if s.WaitsFor != "" {
		text += "; waits for " + s.WaitsFor
	}
	return text
}

func printUnlistedUse(out io.Writer, found admin.ImageAtSites) {
	printSiteCount(out, "in use but not pinned at", found.InUse, len(found.InUseAt))
	for _, s := range found.InUseAt {
		fmt.Fprintf(out, "  %s: %s, as reported at %s\n", s.Name, describeUse(s.Running), cli.FormatTimestamp(s.Reported))
	}
	printUnnamedSites(out, found.InUse, len(found.InUseAt))
	printSiteCount(out, "unknown whether it is in use at", found.UseUnknown, len(found.UseUnknownAt))
	for _, s := range found.UseUnknownAt {
		fmt.Fprintf(out, "  %s: %s\n", s.Name, s.Why)
	}
	printUnnamedSites(out, found.UseUnknown, len(found.UseUnknownAt))
}

func describeUse(isRunning bool) string {
	if isRunning {
		return "running"
	}
	return "recently pulled or run"
}

// printSiteCount begins a list of sites, or stands alone if none is named.
func printSiteCount(out io.Writer, text string, total, named int) {
	switch {
	case named > 0:
		fmt.Fprintf(out, "%s %s:\n", text, cli.Pluralize(total, "site"))
	case total > 0:
		fmt.Fprintf(out, "%s %s\n", text, cli.Pluralize(total, "site"))
	}
}

// printUnnamedSites ends a list that names only some of its sites. A client without the right to see names gets none.
func printUnnamedSites(out io.Writer, total, named int) {
	if named > 0 && named < total {
		fmt.Fprintf(out, "  and %d more\n", total-named)
	}
}
