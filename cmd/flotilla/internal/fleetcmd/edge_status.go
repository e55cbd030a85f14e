package fleetcmd

import (
	"cmp"
	"fmt"
	"io"
	"strings"
	"text/tabwriter"
	"time"

	"github.com/spf13/cobra"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/client"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/frame"
)

func edgeStatusCommand() *cobra.Command {
	c := &cobra.Command{
		Use:   "status",
		Short: "At a site: show whether it has its images, and today's traffic with the centre",
		Long: `Show whether a site has the images that are pinned for it, which are missing and why, and
its limits. The line "today" counts the bytes exchanged with the centre on a metered link.
Run the command at the site; it works while the centre cannot be reached.
At an air-gapped site, it checks the images of the imported bundles.

The exit code is 0 if the site is complete, staged, copying, or waiting for its window,
its budget or an unmetered link. It is 1 in any other state, and while a pinned tag cannot be
pulled, such as one whose image is blocked.`,
	}
	return frame.ReportCommand(c, (*client.Client).EdgeStatus, printEdgeStatus, checkEdgeStatus)
}

// checkEdgeStatus returns an error if the site needs an operator.
func checkEdgeStatus(s admin.EdgeStatus) error {
	switch s.State {
	case admin.EdgeComplete, admin.EdgeStaged, admin.EdgeCopying, admin.EdgeWaiting:
		if s.WithoutImage.Count == 0 {
			return nil
		}
	}
	return fmt.Errorf("the site is %s", describeEdgeState(s))
}

// describeEdgeState returns the state of the site, and what it leaves unsaid.
func describeEdgeState(s admin.EdgeStatus) string {
	if s.WithoutImage.Count == 0 {
		return s.State
	}
	return s.State + ", but " + cli.Pluralize(s.WithoutImage.Count, "pinned tag") + " cannot be pulled"
}

func printEdgeStatus(out io.Writer, s admin.EdgeStatus) error {
	w := tabwriter.NewWriter(out, 0, 0, 2, ' ', 0)
	row := func(name, value string) {
		if value != "" {
			fmt.Fprintf(w, "%s\t%s\n", name, value)
		}
	}
	row("site", s.Name)
	row("centre", s.Centre)
	row("state", strings.TrimSuffix(describeEdgeState(s)+": "+cmp.Or(s.Problem, s.Report.Delta.String()), ": "))
	for _, tag := range s.WithoutImage.Tags {
		row("no image", tag.Name+" cannot be pulled, because "+tag.Why)
	}
	if more := s.WithoutImage.Count - len(s.WithoutImage.Tags); more > 0 {
		row("no image", fmt.Sprintf("and %d more", more))
	}
	if own := s.Report.OwnSites; own.Count > 0 {
		row("own sites", cli.Pluralize(own.Count, "downstream site")+", "+own.DescribeProgress())
	}
	if s.Settings.HoldsNewTags() {
		row("paused", "images are downloaded, but no tag switches and no new tag appears until you run flotilla edge resume at the centre")
	} else if s.Settings.IsPaused() {
		row("paused", "images are downloaded, but no tag switches until you run flotilla edge resume at the centre")
	}
	if s.Poller != "" || s.ByBundles {
		row("contact", describeEdgeContact(s))
		row("tags", fmt.Sprintf("%d of %d desired tags are in sync", max(0, s.Tags-s.Report.IncompleteCount), s.Tags))
		row("today", describeEdgeUsage(s))
		row("this month", describeMonthlyUsage(s))
		if s.Link.Unmetered {
			row("link", describeLink(s.Link)+"; the window, the rate and the budget do not apply")
		}
		row("disk", fmt.Sprintf("%s free of %s", cli.FormatSize(s.Report.Disk.Free), cli.FormatSize(s.Report.Disk.Total)))
	}
	for _, line := range frame.DescribeLeavingTags(s.Report) {
		row("leaving", line)
	}
	row("old images", fmt.Sprintf("%d kept for a rollback, %d awaiting deletion", s.PreviousImages, s.DroppedImages))
	if s.Settings.Window != "" {
		row("window", s.Settings.Window+" "+cmp.Or(s.Settings.TimeZone, "UTC")+" for downloads")
	}
	if s.ClockAhead > 0 {
		row("clock", s.ClockAhead.String()+" ahead of the centre's")
	} else if s.ClockAhead < 0 {
		row("clock", s.ClockAhead.Abs().String()+" behind the centre's")
	}
	if len(s.Report.Incomplete) > 0 {
		fmt.Fprintln(w)
		if s.State == admin.EdgeStaged {
			fmt.Fprintln(w, "These images are downloaded, but are not served until the site is resumed:")
		}
		fmt.Fprintln(w, "TAG\tDESIRED DIGEST\tLEFT TO DOWNLOAD\tREASON")
	}
	for _, image := range s.Report.Incomplete {
		missing := "-"
		if image.MissingBytes > 0 {
			missing = cli.FormatSize(image.MissingBytes)
		}
		fmt.Fprintf(w, "%s:%s\t%s\t%s\t%s\n", image.Repo, image.Tag, cli.ShortDigest(image.Digest), missing, cmp.Or(describeWait(image), "-"))
	}
	if more := s.Report.IncompleteCount - len(s.Report.Incomplete); more > 0 {
		fmt.Fprintf(w, "and %d more\n", more)
	}
	return w.Flush()
}

// describeWait returns what keeps an image from being complete, or "" if its bytes are simply arriving.
func describeWait(image sitelist.IncompleteImage) string {
	meanings := map[sitelist.Reason]string{
		sitelist.ReasonWindow:  "the download window is closed",
		sitelist.ReasonBudget:  "too little of the download budget is left",
		sitelist.ReasonMetered: "waits for an unmetered link",
		sitelist.ReasonHeld:    "a safety check has stopped the change",
		sitelist.ReasonStaged:  "downloaded; switches after flotilla edge resume",
	}
	if meaning, needsWords := meanings[image.Reason]; needsWords {
		return fmt.Sprintf("%s (%s)", image.Reason, meaning)
	}
	return cmp.Or(string(image.Reason), image.Delta.String())
}

func describeEdgeContact(s admin.EdgeStatus) string {
	if s.ByBundles {
		return "only through bundles (air-gapped); flotilla bundle inventory prints the report for the centre"
	}
	if s.LastContact.IsZero() {
		return "none yet: node " + s.Poller + " has not reached the centre since it started to try"
	}
	how := "stays connected, so changes arrive immediately"
	if s.Settings.Every > 0 {
		how = "checks for changes every " + s.Settings.Every.String()
	}
	return fmt.Sprintf("%s UTC; node %s %s", s.LastContact.UTC().Format(time.DateTime), s.Poller, how)
}

func describeMonthlyUsage(s admin.EdgeStatus) string {
	if s.ByBundles || s.Settings.MonthlyBudget == 0 {
		return ""
	}
	return fmt.Sprintf("%s of a budget of %s, which is renewed on day %d",
		cli.FormatSize(s.Report.BytesThisMonth), cli.FormatSize(s.Settings.MonthlyBudget), s.Settings.BudgetDay)
}

func describeEdgeUsage(s admin.EdgeStatus) string {
	if s.ByBundles {
		return ""
	}
	text := cli.FormatSize(s.Report.BytesToday)
	if s.Settings.Budget > 0 && s.Settings.MonthlyBudget == 0 {
		text += " of a budget of " + cli.FormatSize(s.Settings.Budget)
	}
	if s.Settings.Rate > 0 {
		text += ", at most " + cli.FormatSize(s.Settings.Rate) + " a second"
	}
	return text
}
