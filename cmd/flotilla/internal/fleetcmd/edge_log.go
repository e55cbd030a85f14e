package fleetcmd

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"text/tabwriter"
	"time"

	"github.com/spf13/cobra"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/cli"
)

const siteClockNote = "by the site's own clock"

func edgeLogCommand() *cobra.Command {
	var r cli.Remote
	var asJSON bool
	var limit int
	c := &cobra.Command{
		Use:   "log SITE",
		Short: "Show what a site has served and run",
		Long: `Show when a site served which image under each pinned tag, newest first. With a mirror
agent, the log also says which images ran, or had only unready containers. A site sends its
log once a day, or in an inventory. Times in which it was off, and entries for which the
log had no room, are unknown. The log of a removed site stays for 400 days.`,
		Example: `  flotilla edge log ship-7`,
		Args:    cli.OneArgument("name of the site"),
		RunE: func(c *cobra.Command, args []string) error {
			if limit < 0 {
				return cli.NewUsageError(errors.New("--limit must be 0 or more"))
			}
			log, err := r.Client().SiteLog(c.Context(), args[0])
			if err != nil {
				return err
			}

			if more := len(log.Entries) - limit; limit > 0 && more > 0 {
				log.Entries = log.Entries[:limit]
				defer fmt.Fprintf(cli.MessageWriter(c, asJSON), "older entries: %d; --limit 0 lists all\n", more)
			}
			return cli.PrintResult(c, asJSON, log, printSiteLog)
		},
	}
	r.AddFlags(c)
	cli.AddJSONFlag(c, &asJSON)
	c.Flags().IntVar(&limit, "limit", 100, "list at most this many entries; 0 lists all")
	return c
}

func printSiteLog(out io.Writer, log admin.SiteLog) error {
	w := tabwriter.NewWriter(out, 0, 0, 2, ' ', 0)
	fmt.Fprintln(w, "FROM\tUNTIL\tSTATE\tNAME\tIMAGE\tDETAILS")
	for _, e := range log.Entries {
		until := formatSecond(e.Until)
		if e.State != admin.LogbookUnknown && !e.Until.Before(log.KnownUntil) {
			until = "end of log"
		}
		var details string
		if e.BySiteClock {
			details = siteClockNote
		}
		fmt.Fprintf(w, "%s\t%s\t%s\t%s\t%s\t%s\n",
			formatSecond(e.From), until, e.State, e.DescribeSubject(), cmp.Or(e.Image, "-"), details)
	}
	if err := w.Flush(); err != nil {
		return err
	}

	if !log.KnownUntil.IsZero() {
		fmt.Fprintf(out, "the log ends at %s; later times are unknown\n", formatSecond(log.KnownUntil))
	}
	if log.Condition != "" {
		fmt.Fprintln(out, log.DescribeCondition())
	}
	return nil
}

func formatSecond(t time.Time) string { return t.Local().Format(time.DateTime) }
