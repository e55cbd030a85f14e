package fleetcmd

import (
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/spf13/cobra"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/client"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/frame"
	"github.com/flotilla-registry/flotilla/metadata"
)

func edgeLinkCommand() *cobra.Command {
	var r cli.Remote
	var asJSON bool
	var lease time.Duration
	c := &cobra.Command{
		Use:   "link [metered | unmetered]",
		Short: "At a site: say whether its link to the centre is metered, or show that",
		Long: `Tell a site whether its link to the centre is metered. Without an argument, show what it assumes.

While the link is unmetered, the site's window, rate and budget do not apply, and it downloads
the images of pins with --wait-for-unmetered. That ends after --for unless you repeat the
command, so a hook that fails costs at most that time. The site never detects the link itself.`,
		Example: `  flotilla edge link unmetered --for 2m
  flotilla edge link metered`,
		ValidArgs: []string{"metered", "unmetered"},
	}
	c.Args = func(_ *cobra.Command, args []string) error {
		isUnmetered := len(args) == 1 && args[0] == "unmetered"
		switch {
		case len(args) > 1, len(args) == 1 && !isUnmetered && args[0] != "metered":
			return cli.NewUsageError(errors.New("give metered or unmetered, or no argument to show the link"))
		case c.Flags().Changed("for") && !isUnmetered:
			return cli.NewUsageError(errors.New("--for needs the argument unmetered"))
		}
		return nil
	}
	c.RunE = func(c *cobra.Command, args []string) (err error) {
		var link admin.EdgeLink
		switch {
		case len(args) == 0:
			link, err = r.Client().EdgeLink(c.Context())
		case args[0] == "metered":
			link, err = r.Client().SetEdgeLink(c.Context(), admin.EdgeLinkChange{})
		default:
			link, err = r.Client().SetEdgeLink(c.Context(), admin.EdgeLinkChange{Unmetered: true, For: lease})
		}
		if err != nil {
			return err
		}

		return cli.PrintResult(c, asJSON, link, func(out io.Writer, link admin.EdgeLink) error {
			_, err := fmt.Fprintln(out, describeLink(link))
			return err
		})
	}
	r.AddFlags(c)
	cli.AddJSONFlag(c, &asJSON)
	cli.AddDurationFlag(c.Flags(), &lease, "for", 2*time.Minute, "how long the link counts as unmetered, from 10s to 24h")
	return c
}

func describeLink(link admin.EdgeLink) string {
	if !link.Unmetered {
		return "metered"
	}
	return "unmetered, " + cli.FormatTimeLeft(link.Remaining)
}

// checkBudgetSupported is frame.RequireLevel for an edit that may have a monthly budget.
func checkBudgetSupported(ctx context.Context, mesh *client.Client, edit admin.SiteEdit) error {
	if edit.MonthlyBudget == nil && edit.BudgetDay == nil {
		return nil
	}
	return frame.RequireLevel(ctx, mesh, metadata.LevelWaiting, "a monthly budget")
}
