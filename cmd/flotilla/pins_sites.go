package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strconv"
	"strings"
	"text/tabwriter"

	"github.com/spf13/cobra"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/client"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/cli"
)

// checkPinTarget checks that a pin is either for a zone or for sites, and has only the flags of its kind.
func checkPinTarget(c *cobra.Command, p admin.Pin, sites admin.SiteSelector) error {
	isGiven := c.Flags().Changed
	switch {
	case p.Zone != "" && sites.Site != "":
		return cli.NewUsageError(errors.New("a pin has --zone or --site, not both"))
	case sites.Site != "" && p.Repo == "":
		return cli.NewUsageError(errors.New("--repo is required"))
	case sites.Site != "" && isGiven("copies"):
		return cli.NewUsageError(errors.New("--copies is for zones: a site is a mesh of its own, with its own number of copies"))
	case sites.Site != "":
		return nil
	case isGiven("label") || isGiven("newest") || isGiven("together"):
		return cli.NewUsageError(errors.New("--label, --newest and --together need --site; --site '*' selects all names"))
	case p.Zone == "" || p.Repo == "":
		return cli.NewUsageError(errors.New("--zone and --repo are required; for edge sites, use --site instead of --zone"))
	}
	return nil
}

// allPins is the output of pin list.
type allPins struct {
	admin.PinList
	SitePins []admin.SitePin `json:"sitePins,omitempty"`
}

// fetchAllPins returns the zone pins and the site pins. It omits the site pins if the node runs an earlier
// release, or if a mesh without accounts refuses to show them.
func fetchAllPins(mesh *client.Client, ctx context.Context) (all allPins, err error) {
	if all.PinList, err = mesh.Pins(ctx); err != nil {
		return all, err
	}
	forSites, err := mesh.SitePins(ctx)
	if status := client.StatusCode(err); status == http.StatusNotFound || status == http.StatusUnauthorized {
		return all, nil
	}
	all.SitePins = forSites.Pins
	return all, err
}

func printAllPins(out io.Writer, all allPins) error {
	if len(all.SitePins) == 0 {
		return printPins(out, all.PinList)
	}
	if len(all.Pins) > 0 {
		if err := printPins(out, all.PinList); err != nil {
			return err
		}
		fmt.Fprintln(out)
	}
	w := tabwriter.NewWriter(out, 0, 0, 2, ' ', 0)
	fmt.Fprintln(w, "SITES\tLABELS\tREPOSITORIES\tTAGS\tNEWEST\tTOGETHER\tPLATFORMS")
	for _, p := range all.SitePins {
		newest, together := "-", "no"
		if p.Newest > 0 {
			newest = strconv.Itoa(p.Newest)
		}
		if p.Together {
			together = "yes"
		}
		fmt.Fprintf(w, "%s\t%s\t%s\t%s\t%s\t%s\t%s\n",
			p.Site, cmp.Or(strings.Join(p.Labels, ","), "-"), p.Repo, cmp.Or(p.Tag, "*"), newest, together, cmp.Or(strings.Join(p.Platforms, ","), "all"))
	}
	return w.Flush()
}
