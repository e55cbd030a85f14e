package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"text/tabwriter"
	"time"

	"github.com/spf13/cobra"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/client"
)

func pinCommand() *cobra.Command {
	c := &cobra.Command{
		Use:   "pin",
		Short: "Keep images in a zone (site or datacenter) permanently",
		Long: `Keep images in a zone (site or datacenter) permanently, even if no client there
pulls them. For each blob, one node of the zone fetches it as soon as the image is
pushed, limited by --repair-rate, and never evicts it. If that node is drained, removed
or down for a long time, another node of the zone takes over. After a pin is removed,
its copies are evicted when space is needed.

A pin covers an image's config and layers, all images of an index, and their referrers,
such as signatures. Pins are shared by all nodes. You can add a pin for a zone that has
no nodes yet.`,
		Args: noArguments,
	}
	c.RunE = func(c *cobra.Command, _ []string) error { return c.Help() }
	c.AddCommand(pinAddCommand(), listCommand("List the pins", (*client.Client).Pins, printPins), pinRemoveCommand(), pinStatusCommand())
	return c
}

// pinChangeCommand builds pin add or pin remove, which share their flags. send makes the request.
func pinChangeCommand(verb, short string, send func(*client.Client, context.Context, admin.Pin) (admin.PinChange, error)) *cobra.Command {
	var r remote
	var p admin.Pin
	var asJSON bool
	c := &cobra.Command{
		Use:   verb + " --zone ZONE --repo PATTERN [--tag PATTERN]",
		Short: short,
		Args:  noArguments,
		RunE: func(c *cobra.Command, _ []string) error {
			if p.Zone == "" || p.Repo == "" {
				return usageError{errors.New("--zone and --repo are required")}
			}
			if strings.ContainsAny(p.Zone, "*?,") {
				return usageError{fmt.Errorf("--zone %s: a pin is for one zone; add one for each", p.Zone)}
			}
			if err := r.checkImageHost(c.Context(), p.Repo); err != nil {
				return err
			}
			p.Repo = r.trimRegistryHost(p.Repo)
			if name, tag, found := cutTag(p.Repo); found && p.Tag == "" {
				p.Repo, p.Tag = name, tag
			}
			done, err := send(r.client(), c.Context(), p)
			if err != nil {
				return err
			}
			if err := printResult(c, asJSON, done, printNothing); err != nil {
				return err
			}
			printNotes(c, "warning: ", done.Warnings)
			return checkAppliedEverywhere(done.Everywhere)
		},
	}
	r.addFlags(c)
	addJSONFlag(c, &asJSON)
	c.Flags().StringVar(&p.Zone, "zone", "", "zone that keeps the images")
	c.Flags().StringVar(&p.Repo, "repo", "", "pattern of repositories; * matches within a path component, ** any number of components")
	c.Flags().StringVar(&p.Tag, "tag", "", "pattern of tags; * matches any characters; pins the images that currently have a matching tag (default: all images, with or without a tag)")
	return c
}

func pinAddCommand() *cobra.Command {
	c := pinChangeCommand("add", "Keep images in a zone", (*client.Client).AddPin)
	c.Example = `  flotilla pin add --zone ship --repo 'base/**'
  flotilla pin add --zone shop-7 --repo pos/terminal --tag 'v2.*'`
	return c
}

func pinRemoveCommand() *cobra.Command {
	return pinChangeCommand("remove", "Remove a pin; use the same --zone, --repo and --tag as when it was added", (*client.Client).RemovePin)
}

func printPins(out io.Writer, list admin.PinList) error {
	w := tabwriter.NewWriter(out, 0, 0, 2, ' ', 0)
	fmt.Fprintln(w, "ZONE\tREPOSITORIES\tTAGS")
	for _, p := range list.Pins {
		fmt.Fprintf(w, "%s\t%s\t%s\n", p.Zone, p.Repo, cmp.Or(p.Tag, "-"))
	}
	return w.Flush()
}

func pinStatusCommand() *cobra.Command {
	var r remote
	var asJSON bool
	c := &cobra.Command{
		Use:   "status",
		Short: "Show whether the zones hold their pinned images, and what is missing",
		Long: `Show whether each zone holds its pinned images: their number, blobs and size,
how much is missing in the zone, and how long it will take to arrive. The command
fails (exit code 1) if any pin is incomplete.`,
		Args: noArguments,
		RunE: func(c *cobra.Command, _ []string) error {
			s, err := r.client().PinStatus(c.Context())
			if err != nil {
				return err
			}
			if err := printResult(c, asJSON, s, printPinsStatus); err != nil {
				return err
			}
			return checkPinsComplete(s)
		},
	}
	r.addFlags(c)
	addJSONFlag(c, &asJSON)
	return c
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
		holds, missing, wait := "yes", "-", "-"
		if !p.Holds {
			holds = "no"
		}
		if p.MissingBlobs > 0 {
			missing, wait = fmt.Sprintf("%s, %s", pluralize(p.MissingBlobs, "blob"), formatSize(p.MissingBytes)), "unknown"
		}
		if p.TimeToGo > 0 {
			wait = max(p.TimeToGo.Round(time.Second), time.Second).String()
		}
		fmt.Fprintf(w, "%s\t%s\t%s\t%s\t%d\t%d\t%s\t%s\t%s\n",
			p.Zone, p.Repo, cmp.Or(p.Tag, "-"), holds, p.Images, p.Blobs, formatSize(p.Bytes), missing, wait)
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
		fmt.Fprintf(out, "%s did not answer: its copies are not counted\n", name)
	}
	return nil
}
