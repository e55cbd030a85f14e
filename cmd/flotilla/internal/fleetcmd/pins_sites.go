package fleetcmd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"text/tabwriter"

	"github.com/spf13/cobra"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/client"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/cli"
)

// checkPinTarget checks that a pin is either for a zone or for sites, and has only the flags of its kind.
func checkPinTarget(c *cobra.Command, p admin.Pin, sites admin.SiteSelector) error {
	isGiven := c.Flags().Changed
	switch {
	case p.Zone != "" && sites.Site != "":
		return cli.NewUsageError(errors.New("a pin has --zone or --site, not both"))
	case p.List != "" && p.Repo+p.Tag != "":
		return cli.NewUsageError(errors.New("a pin has --images, or --repo and --tag, not both"))
	case sites.Site != "" && p.Repo+p.List == "":
		return cli.NewUsageError(errors.New("--repo is required, or --images"))
	case sites.Site != "" && isGiven("copies"):
		return cli.NewUsageError(errors.New("--copies is for zones: a site is a separate mesh, with its own setting for copies"))
	case sites.Site != "":
		return nil
	case isGiven("label") || isGiven("newest") || isGiven("together"):
		return cli.NewUsageError(errors.New("--label, --newest and --together need --site; --site '*' selects all names"))
	case isGiven("wait-for-unmetered"):
		return cli.NewUsageError(errors.New("--wait-for-unmetered needs --site"))
	case isGiven("attachments"):
		return cli.NewUsageError(errors.New("--attachments needs --site: a pin for a zone always includes all attachments"))
	case p.Zone == "" || p.Repo+p.List == "":
		return cli.NewUsageError(errors.New("--zone and --repo are required; for edge sites, use --site instead of --zone"))
	}
	return nil
}

// allPins is the output of pin list.
type allPins struct {
	admin.PinList
	SitePins []admin.SitePin `json:"sitePins,omitempty"`
}

// fetchAllPins returns the zone pins and the site pins. It omits the site pins if a mesh without accounts
// refuses to show them.
func fetchAllPins(mesh *client.Client, ctx context.Context) (all allPins, err error) {
	if all.PinList, err = mesh.Pins(ctx); err != nil {
		return all, err
	}
	all.SitePins, err = fetchSitePins(ctx, mesh)
	return all, err
}

// fetchSitePins returns none if the node does not show them to this client.
func fetchSitePins(ctx context.Context, mesh *client.Client) ([]admin.SitePin, error) {
	list, err := mesh.SitePins(ctx)
	if client.StatusCode(err) == http.StatusUnauthorized {
		return nil, nil
	}
	return list.Pins, err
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
	header := "SITES\tLABELS\tREPOSITORIES\tTAGS\tNEWEST ONLY\tATOMIC\tPLATFORMS\tATTACHMENTS"
	hasWaits := slices.ContainsFunc(all.SitePins, func(p admin.SitePin) bool { return p.WaitForUnmetered > 0 })
	if hasWaits {
		header += "\tWAIT FOR UNMETERED"
	}
	fmt.Fprintln(w, header)
	for _, p := range all.SitePins {
		newest, together := "-", "no"
		if p.Newest > 0 {
			newest = strconv.Itoa(p.Newest)
		}
		if p.Together {
			together = "yes"
		}
		if p.List != "" {
			p.Repo, p.Tag = describeList(p.List, p.Names)
		}
		var wait string
		if p.WaitForUnmetered > 0 {
			wait = "\t" + settings.FormatDuration(p.WaitForUnmetered)
		} else if hasWaits {
			wait = "\t-"
		}
		fmt.Fprintf(w, "%s\t%s\t%s\t%s\t%s\t%s\t%s\t%s%s\n",
			p.Site, cmp.Or(strings.Join(p.Labels, ","), "-"), p.Repo, cmp.Or(p.Tag, "*"), newest, together, cmp.Or(strings.Join(p.Platforms, ","), "all"),
			cmp.Or(strings.Join(p.Attachments, ","), "all"), wait)
	}
	return w.Flush()
}

// describeList returns what a table shows for a pin's list in place of its patterns.
func describeList(list string, names admin.NameList) (repos, tags string) {
	return "list " + list, cli.Pluralize(len(names.Lines()), "image")
}

// allPinsStatus is the output of pin status.
type allPinsStatus struct {
	admin.PinsStatus
	SitePins []sitePinStatus `json:"sitePins,omitempty"`
}

type sitePinStatus struct {
	admin.SitePin
	Counts   map[string]int      `json:"counts"` // the selected sites by their state, which covers all their pins
	Indirect admin.IndirectSites `json:"indirect,omitzero"`
}

func fetchAllPinsStatus(mesh *client.Client, ctx context.Context) (all allPinsStatus, err error) {
	all.PinsStatus, err = mesh.PinStatus(ctx)
	if err != nil || all.Degraded { // the states of sites need a leader
		return all, err
	}
	pins, err := fetchSitePins(ctx, mesh)
	if err != nil {
		return all, err
	}
	bySelector := map[string]admin.SiteList{}
	for _, pin := range pins {
		selector := pin.Selector().String()
		list, isKnown := bySelector[selector]
		if !isKnown {
			list, err = mesh.Sites(ctx, admin.SiteQuery{SiteSelector: pin.Selector(), Limit: 1})
			if err != nil {
				return all, err
			}
			bySelector[selector] = list
		}
		all.SitePins = append(all.SitePins, sitePinStatus{pin, list.Counts, list.Indirect})
	}
	return all, nil
}

func printPinTables(out io.Writer, all allPinsStatus) error {
	if len(all.SitePins) == 0 {
		return printPinsStatus(out, all.PinsStatus)
	}
	if len(all.Pins) > 0 {
		if err := printPinsStatus(out, all.PinsStatus); err != nil {
			return err
		}
		fmt.Fprintln(out)
	}
	w := tabwriter.NewWriter(out, 0, 0, 2, ' ', 0)
	fmt.Fprintln(w, "PIN FOR SITES\tSITES BY STATE")
	for _, p := range all.SitePins {
		states := strings.TrimSuffix(formatSiteCounts(p.Counts)+"; "+p.Indirect.Describe(), "; ")
		fmt.Fprintf(w, "%s\t%s\n", p.SitePin, states)
	}
	return w.Flush()
}

func printAllPinsStatus(out io.Writer, all allPinsStatus) error {
	err := printPinTables(out, all)
	for _, image := range all.Unheld {
		fmt.Fprintln(out, image)
	}
	if more := all.UnheldCount - len(all.Unheld); more > 0 {
		fmt.Fprintf(out, "and %d more\n", more)
	}
	return err
}

// requireListedImages returns an error unless the mesh has all images of a list, or can fetch them. Without them, the
// sites of a pin with --together would switch to the rest.
func requireListedImages(c *cobra.Command, mesh *client.Client, names admin.NameList) error {
	if names == "" {
		return cli.NewUsageError(errors.New("--strict needs --images"))
	}

	checked, err := mesh.CheckImages(c.Context(), names)
	if err != nil {
		return err
	}
	return refuseUnavailableImages(c, checked.Unavailable)
}

// refuseUnavailableImages names the images and returns an error, unless there are none.
func refuseUnavailableImages(c *cobra.Command, images []admin.UnavailableImage) error {
	if len(images) == 0 {
		return nil
	}

	for _, image := range images {
		fmt.Fprintf(c.ErrOrStderr(), "%s: %s\n", image.Name, image.Reason)
	}
	return fmt.Errorf("the pin was not saved, because the mesh cannot serve %s of the list; to pin the rest, use --strict=false",
		cli.Pluralize(len(images), "image"))
}
