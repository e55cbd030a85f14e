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
	"github.com/flotilla-registry/flotilla/node/backoff"
)

// siteWait holds the flags of `flotilla where` that check or wait for an image at sites.
type siteWait struct {
	sites        admin.SiteSelector
	percent      float64
	countsStaged bool
	showsCost    bool
}

func (a *siteWait) addFlags(c *cobra.Command) {
	c.Flags().StringVar(&a.sites.Site, "site", "", "succeed only if the sites with this name or pattern serve the image (see flotilla edge)")
	addLabelSelectorFlag(c, &a.sites.Labels)
	c.Flags().BoolVar(&a.countsStaged, "staged", false, "with --site: also count paused sites that are ready to switch to the image")
	c.Flags().BoolVar(&a.showsCost, "cost", false, "with --site: also print what the image has taken on the sites' links")
	c.Flags().Float64Var(&a.percent, "percent", 100, "with --site: the share of the sites that must serve the image")
}

// validate checks the site flags and the zone flags together. Of the zone flags, only --wait may be combined
// with --site.
func (a *siteWait) validate(c *cobra.Command, zone zoneWait) error {
	switch {
	case a.sites.Site == "" && (len(a.sites.Labels) > 0 || c.Flags().Changed("percent")):
		return cli.NewUsageError(errors.New("--label and --percent need --site; --site '*' selects all names"))
	case a.sites.Site == "" && a.countsStaged:
		return cli.NewUsageError(errors.New("--staged needs --site"))
	case a.sites.Site == "" && a.showsCost:
		return cli.NewUsageError(errors.New("--cost needs --site"))
	case a.sites.Site == "":
		return zone.validate()
	case zone.zone != "" || zone.fetch || zone.platform != "":
		return cli.NewUsageError(errors.New("--zone, --fetch and --platform do not go with --site: a site holds what its pins select"))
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

// run implements where --site. It prints the last response even if too few sites serve the image.
func (a *siteWait) run(c *cobra.Command, r *cli.Remote, image frame.ImageName, wait time.Duration, asJSON bool) error {
	found, err := a.waitForImage(c.Context(), r, image, wait)
	if found.Sites == 0 {
		return frame.ExplainMissingTag(c.Context(), r, err, image)
	}
	printErr := cli.PrintResult(c, asJSON, found, printImageAtSites)
	if a.showsCost && !asJSON {
		printImageCost(c.OutOrStdout(), found.Rollout.Cost)
	}
	return errors.Join(printErr, err)
}

func (a *siteWait) waitForImage(ctx context.Context, r *cli.Remote, image frame.ImageName, wait time.Duration) (found admin.ImageAtSites, err error) {
	deadline := time.Now().Add(wait)
	pauses := backoff.Exponential{First: minPollInterval, Max: maxPollInterval}
	for pause := pauses.First; ; pause = pauses.Next(pause) {
		now, err := r.Client().WhereAtSites(ctx, image.Repo, image.Ref.String(), a.sites)
		if err == nil {
			found = now
			required := a.requiredSites(found.Sites)
			ready, what := found.Complete, "complete"
			if a.countsStaged {
				ready += found.Staged
				what = "staged or complete"
			}
			if ready >= required {
				return found, nil
			}
			err = fmt.Errorf("%s is %s at %d of %s, and must be at %d", image, what, ready, cli.Pluralize(found.Sites, "site"), required)
			if found.Sites-found.Unlisted < required && found.Blocked {
				return found, fmt.Errorf("%w; it is blocked: see flotilla block list", err)
			}
			if found.Sites-found.Unlisted < required {
				return found, fmt.Errorf("%w; it is not on the list of %s: see flotilla pin add --site", err, cli.Pluralize(found.Unlisted, "site"))
			}
		} else if ctx.Err() != nil || !isRetryable(err, found.Sites > 0) {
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

func printImageAtSites(out io.Writer, found admin.ImageAtSites) error {
	fmt.Fprintf(out, "%s %s is %s\ncomplete at %d of %s\n", found.Repository, found.Reference, found.Digest, found.Complete, cli.Pluralize(found.Sites, "site"))
	if found.Staged > 0 {
		fmt.Fprintf(out, "staged at %s\n", cli.Pluralize(found.Staged, "site"))
	}
	for _, s := range found.Lacking {
		fmt.Fprintln(out, strings.TrimSuffix(s.Name+": "+s.State+"; "+s.Why, "; ")+formatLastServed(s.LastServed))
	}
	if more := found.Sites - found.Complete - len(found.Lacking); more > 0 && len(found.Lacking) > 0 {
		fmt.Fprintf(out, "and %d more\n", more)
	}
	printLingeringSites(out, found)
	printUnlistedUse(out, found)
	if found.Sparse {
		fmt.Fprintln(out, "The centre lacks platforms of this index, so the sites do too: push them, or pin the others with --platform.")
	}
	printSilentMembers(out, found.Silent)
	return nil
}

func printLingeringSites(out io.Writer, found admin.ImageAtSites) {
	printSiteCount(out, "no longer listed, but not confirmed gone, at", found.Lingering, len(found.LingeringAt))
	for _, s := range found.LingeringAt {
		evidence := "may serve it"
		if s.Served {
			evidence = "served it at its last report, " + cli.FormatTimestamp(s.Reported)
		}
		fmt.Fprintf(out, "  %s: %s; %s\n", s.Name, s.State, evidence)
	}
	printUnnamedSites(out, found.Lingering, len(found.LingeringAt))
}

func printUnlistedUse(out io.Writer, found admin.ImageAtSites) {
	printSiteCount(out, "in use beside the list at", found.InUse, len(found.InUseAt))
	for _, s := range found.InUseAt {
		fmt.Fprintf(out, "  %s: %s, by its report of %s\n", s.Name, describeUse(s.Running), cli.FormatTimestamp(s.Reported))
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
	return "lately pulled or run"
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
