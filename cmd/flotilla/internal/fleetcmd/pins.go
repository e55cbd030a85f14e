package fleetcmd

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"reflect"
	"slices"
	"strings"
	"text/tabwriter"
	"time"

	"github.com/spf13/cobra"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/client"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/frame"
	"github.com/flotilla-registry/flotilla/metadata"
)

// PinCommand builds the command "pin".
func PinCommand() *cobra.Command {
	c := &cobra.Command{
		Use:   "pin",
		Short: "Replicate images to a zone or to edge sites ahead of pulls, and keep them there",
		Long: `Keep images in a zone or at edge sites, even if no client there
pulls them. For each blob, one node of the zone fetches it as soon as the image is
pushed, limited by --repair-rate, and never evicts it. If that node is drained, removed
or down for a long time, another node of the zone takes over. After a pin is removed,
its copies are evicted when space is needed.

A pin covers an image's config and layers, all images of an index, and their signatures
and attestations: referrers, and tags such as sha256-HEX.sig. A pin on mirrored names
fetches the matching tags from the upstream, and checks them every ten minutes. Pins
are shared by all nodes. You can add a pin for a zone that has no nodes yet.

With --site instead of --zone, a pin selects the tags that edge sites store; see
flotilla edge.`,
		Args: cli.NoArguments,
	}
	c.RunE = func(c *cobra.Command, _ []string) error { return c.Help() }
	c.AddCommand(pinAddCommand(), frame.ListCommand("List the pins", fetchAllPins, printAllPins), pinRemoveCommand(), pinStatusCommand())
	return c
}

// pinFlags holds the flags that identify a pin, for a zone or for sites.
type pinFlags struct {
	pin    admin.Pin
	sites  admin.SiteSelector
	images cli.ImagesFlag
}

const pinUsage = " (--zone ZONE | --site PATTERN) (--repo PATTERN [--tag PATTERN] | --images FILE)"

func (f *pinFlags) addFlags(c *cobra.Command) {
	c.Flags().StringVar(&f.pin.Zone, "zone", "", "zone that must store the images")
	c.Flags().StringVar(&f.sites.Site, "site", "", "name or pattern of the edge sites that must store the images")
	addLabelSelectorFlag(c, &f.sites.Labels)
	f.images.AddFlags(c)
	c.Flags().StringVar(&f.pin.Repo, "repo", "", "NAME@DIGEST, or pattern of repositories; * matches within a path component, ** any number of components")
	cli.MarkRepositoryFlag(c, "repo")
	c.Flags().StringVar(&f.pin.Tag, "tag", "", "pattern of tags; * matches any characters; pins the images that currently have a matching tag (default: all tags; for a zone, also the images without a tag)")
}

// resolvePinName validates the flags, rewrites the pin's repository to the name that the mesh uses, and
// returns the pin's name.
func (f *pinFlags) resolvePinName(c *cobra.Command, r *cli.Remote, _ []string) (string, error) {
	p := &f.pin
	p.List = f.images.ListName()
	if err := checkPinTarget(c, *p, f.sites); err != nil {
		return "", err
	}
	if strings.ContainsAny(p.Zone, "*?,") {
		return "", cli.NewUsageError(fmt.Errorf("--zone %s: a pin is for one zone; add one for each", p.Zone))
	}
	var err error
	if p.Repo, err = frame.StripImageHost(c.Context(), r, p.Repo, frame.ToChange); err != nil {
		return "", err
	}
	if named, sum, found := strings.Cut(p.Repo, "@"); found && p.Tag == "" && strings.Contains(sum, ":") {
		p.Repo, _, _ = frame.CutTag(named)
		p.Tag = sum
	} else if name, tag, found := frame.CutTag(p.Repo); found && p.Tag == "" {
		p.Repo = name
		p.Tag = tag
	}
	if f.isForSites() {
		return f.sitePin().String(), nil
	}
	return p.String(), nil
}

func (f *pinFlags) isForSites() bool { return f.sites.Site != "" }

func (f *pinFlags) sitePin() admin.SitePin {
	return admin.SitePin{Site: f.sites.Site, Labels: slices.Sorted(slices.Values(f.sites.Labels)), Repo: f.pin.Repo, Tag: f.pin.Tag, List: f.pin.List, Names: f.pin.Names}
}

func pinAddCommand() *cobra.Command {
	var r cli.Remote
	var f pinFlags
	var confirm cli.Confirmation
	var copies, newest int
	var wait time.Duration
	var together, isStrict, asJSON bool
	var platforms, attachments []string
	c := &cobra.Command{Use: "add" + pinUsage, Short: "Keep images in a zone or at edge sites", Args: cli.NoArguments}
	c.RunE = func(c *cobra.Command, args []string) error {
		name, err := f.resolvePinName(c, &r, args)
		if err != nil {
			return err
		}
		if f.pin.Names, err = f.images.ReadNames(c, &r); err != nil {
			return err
		}
		if isStrict {
			if err := requireListedImages(c, r.Client(), f.pin.Names); err != nil {
				return err
			}
		}
		if wait != 0 {
			if err := frame.RequireLevel(c.Context(), r.Client(), metadata.LevelWaiting, "--wait-for-unmetered"); err != nil {
				return err
			}
		}
		change := cli.Proposal[admin.PinChange]{Preview: "The pin " + name + " would be saved."}
		if f.isForSites() {
			edit := admin.SitePinEdit{
				Platforms:   frame.ListIfGiven(c, "platform", platforms),
				Newest:      frame.IfGiven(c, "newest", newest),
				Together:    frame.IfGiven(c, "together", together),
				Attachments: frame.ListIfGiven(c, "attachments", attachments),
				Names:       frame.IfGiven(c, "images", f.pin.Names),

				WaitForUnmetered: frame.IfGiven(c, "wait-for-unmetered", wait),
			}
			proposal := proposeSitePin(f.sitePin(), edit)
			edit.AllowsIncomplete = c.Flags().Changed("strict") && !isStrict
			if !c.Flags().Changed("strict") {
				if err := requireImagesThatReplaceOthers(c, r.Client(), proposal); err != nil {
					return err
				}
			}

			change.Send = func(mesh *client.Client) (admin.PinChange, error) {
				return mesh.AddOrEditSitePin(c.Context(), f.sitePin(), edit)
			}
			change.ReportLosses = func(isPreview bool) (bool, error) {
				return frame.ReportSiteLosses(c, r.Client(), proposal, isPreview)
			}
		} else {
			if copies < 1 {
				return cli.NewUsageError(fmt.Errorf("--copies %d: must be 1 or more", copies))
			}
			edit := admin.PinEdit{
				Platform: frame.IfGiven(c, "platform", strings.Join(platforms, ",")),
				Copies:   frame.IfGiven(c, "copies", copies),
			}
			change.Send = func(mesh *client.Client) (admin.PinChange, error) {
				return mesh.AddOrEditPin(c.Context(), f.pin, edit)
			}
		}
		done, err := change.Submit(c, confirm, asJSON)
		if err != nil {
			return err
		}
		return cli.ReportChange(c, asJSON, done, "the pin "+name+" was saved")
	}
	r.AddFlags(c)
	cli.AddJSONFlag(c, &asJSON)
	f.addFlags(c)
	confirm.AddFlags(c, cli.LossesYesUsage)
	c.Long = `Keep images in a zone or at edge sites. A pin with the same zone or sites and the same
patterns or image list name is changed. If sites would lose tags, the command shows them,
and on a terminal asks for confirmation.

` + frame.AddHelp
	c.Flags().IntVar(&copies, "copies", 1, "number of nodes of the zone that store each blob; with 2, the zone still serves the images while one of its nodes is down")
	c.Flags().StringSliceVar(&platforms, "platform", nil, "platform to fetch from an upstream or to copy to sites, such as linux/arm64; may be repeated (default: all)")
	c.Flags().IntVar(&newest, "newest", 0, "with --site: only this many of the most recently pushed tags of each repository, "+
		"and always the highest version and the highest without a suffix (default: all)")
	c.Flags().BoolVar(&together, "together", false, "with --site: switch all tags of the pin atomically, once the site has downloaded all their images")
	cli.AddDurationFlag(c.Flags(), &wait, "wait-for-unmetered", 0,
		"with --site: download the images only on an unmetered link, or on any link after this time, such as 30d; see flotilla edge link")
	c.Flags().BoolVar(&isStrict, "strict", false, "with --images: fetch the mirrored images first, and save nothing if an image is absent or blocked (default: only if one is absent, and sites would lose tags)")
	cli.AddAttachmentsFlag(c, &attachments, "with --site")
	c.Example = `  flotilla pin add --zone lisbon --repo 'base/**' --copies 2
  flotilla pin add --zone oslo --repo pos/terminal --tag 'v2.*'
  flotilla pin add --zone lisbon --repo docker.io/library/alpine --tag 3 --platform linux/arm64
  flotilla pin add --site 'shop-*' --label ring=1 --repo 'pos/**' --tag stable --together
  flotilla pin add --site 'ship-*' --images images.txt --attachments signature`
	return c
}

// proposeSitePin describes the change of pin add for the preview of what sites lose.
func proposeSitePin(pin admin.SitePin, edit admin.SitePinEdit) admin.SiteProposal {
	pin = edit.Apply(pin)
	proposal := admin.SiteProposal{AddPin: &pin}

	// A node of version 0.10.0 warns of the field, so it is sent only if the edit clears something.
	if !reflect.DeepEqual(edit, admin.EditOf[admin.SitePinEdit](pin)) {
		proposal.AddPinEdit = &edit
	}
	return proposal
}

func pinRemoveCommand() *cobra.Command {
	var f pinFlags
	c := &cobra.Command{Use: "remove" + pinUsage, Short: "Remove a pin; select it with the same zone or sites, and the same images, as in pin add", Args: cli.NoArguments}
	f.addFlags(c)
	return frame.Remover[admin.PinChange]{
		Noun: "pin",
		Name: f.resolvePinName,
		ReportLosses: func(c *cobra.Command, mesh *client.Client, isPreview bool) (bool, error) {
			if !f.isForSites() {
				return false, nil
			}
			return frame.ReportSiteLosses(c, mesh, admin.SiteProposal{RemovePin: new(f.sitePin())}, isPreview)
		},
		Send: func(mesh *client.Client, ctx context.Context, _ string) (admin.PinChange, error) {
			if f.isForSites() {
				return mesh.RemoveSitePin(ctx, f.sitePin())
			}
			return mesh.RemovePin(ctx, f.pin)
		},
	}.BuildCommand(c)
}

func printPins(out io.Writer, list admin.PinList) error {
	w := tabwriter.NewWriter(out, 0, 0, 2, ' ', 0)
	fmt.Fprintln(w, "ZONE\tREPOSITORIES\tTAGS\tCOPIES\tPLATFORMS")
	for _, p := range list.Pins {
		if p.List != "" {
			p.Repo, p.Tag = describeList(p.List, p.Names)
		}
		fmt.Fprintf(w, "%s\t%s\t%s\t%d\t%s\n", p.Zone, p.Repo, cmp.Or(p.Tag, "-"), max(p.Copies, 1), cmp.Or(p.Platform, "all"))
	}
	return w.Flush()
}

func pinStatusCommand() *cobra.Command {
	c := &cobra.Command{
		Use:   "status",
		Short: "Show whether the zones store their pinned images, and what is missing",
		Long: `Show whether each zone stores its pinned images: their number, blobs and size,
how much is missing in the zone, and how long it will take to arrive. The command
fails (exit code 1) if any pin is incomplete. A pin is complete if it matches an image,
and the zone can serve all its images and their signatures while it is disconnected.

Pins for sites are listed with the states of their sites, which do not affect the exit code.`,
	}
	return frame.ReportCommand(c, fetchAllPinsStatus, printAllPinsStatus, func(all allPinsStatus) error { return checkPinsComplete(all.PinsStatus) })
}

// checkPinsComplete returns an error if any pin is incomplete.
func checkPinsComplete(s admin.PinsStatus) error {
	broken := 0
	for _, p := range s.Pins {
		if !p.Holds {
			broken++
		}
	}
	if broken > 0 {
		return fmt.Errorf("%d of %d pins are incomplete", broken, len(s.Pins))
	}
	return nil
}

func printPinsStatus(out io.Writer, s admin.PinsStatus) error {
	w := tabwriter.NewWriter(out, 0, 0, 2, ' ', 0)
	fmt.Fprintln(w, "ZONE\tREPOSITORIES\tTAGS\tCOMPLETE\tIMAGES\tBLOBS\tSIZE\tMISSING\tTIME LEFT")
	for _, p := range s.Pins {
		holds := "yes"
		missing := "-"
		wait := "-"
		if !p.Holds {
			holds = "no"
		}
		if p.MissingBlobs > 0 {
			missing = fmt.Sprintf("%s, %s", cli.Pluralize(p.MissingBlobs, "blob"), cli.FormatSize(p.MissingBytes))
			wait = "unknown"
		}
		if p.TimeToGo > 0 {
			wait = max(p.TimeToGo.Round(time.Second), time.Second).String()
		}
		fmt.Fprintf(w, "%s\t%s\t%s\t%s\t%d\t%d\t%s\t%s\t%s\n",
			p.Zone, p.Repo, cmp.Or(p.Tag, "-"), holds, p.Images, p.Blobs, cli.FormatSize(p.Bytes), missing, wait)
	}
	if err := w.Flush(); err != nil {
		return err
	}
	if s.Degraded {
		fmt.Fprintln(out, "the node is disconnected from the mesh; pins and images may be stale")
	}
	for _, p := range s.Pins {
		switch {
		case p.Why == "blobs are missing": // the table already shows this
		case p.Why != "":
			fmt.Fprintf(out, "%s: %s\n", p.Pin, p.Why)
		case p.Warning != "":
			fmt.Fprintf(out, "%s: newer images may be missing: %s\n", p.Pin, p.Warning)
		case p.Images == 0:
			fmt.Fprintf(out, "%s: no image matches\n", p.Pin)
		}
	}
	named := admin.Pin{}
	for _, f := range s.Failures { // skip each pin's first failure, which the pin's own line reports
		if f.Pin == named {
			fmt.Fprintf(out, "%s: %s could not copy blobs: %s\n", f.Pin, f.Node, f.Why)
		}
		named = f.Pin
	}
	for _, name := range s.Silent {
		fmt.Fprintf(out, "node %s did not answer: its copies are not counted\n", name)
	}
	return nil
}
