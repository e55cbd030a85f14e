package accesscmd

import (
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/client"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/cli"
)

// AuditCommand builds the command "audit".
func AuditCommand() *cobra.Command {
	var r cli.Remote
	var asJSON bool
	var q client.AuditQuery
	var since, until string
	c := &cobra.Command{
		Use:   "audit [TEXT]",
		Short: "Show who changed the configuration or an account, or took a backup",
		Long: `Show the audit trail of the mesh, newest first: each change of the configuration and of
accounts with its diff, and operations such as backups. TEXT selects the entries that
mention it, such as the name of an account that was changed. Secrets appear as (hidden).
The command needs an administrator or an auditor. For changes of tags, use flotilla history.`,
		Example: `  flotilla audit --since 7d --account ann
  flotilla audit --operation createBackup
  flotilla audit anonymous.pull`,
		Args: cli.AtMostOneArgument("text"),
		RunE: func(c *cobra.Command, args []string) (err error) {
			if q.Limit < 1 {
				return cli.NewUsageError(errors.New("--limit must be 1 or more"))
			}
			if q.Since, _, err = parseTimeFlag("since", since); err != nil {
				return err
			}
			if _, q.Until, err = parseTimeFlag("until", until); err != nil {
				return err
			}
			q.Text = strings.Join(args, "")
			list, err := fetchAuditEntries(c.Context(), &r, q)
			if err != nil {
				return err
			}
			cli.PrintWarnings(c, list.Warnings)
			return cli.PrintResult(c, asJSON, list, printAuditEntries)
		},
	}
	r.AddFlags(c)
	cli.AddJSONFlag(c, &asJSON)
	c.Flags().StringVar(&q.Account, "account", "", "only what this account did")
	c.Flags().StringVar(&q.Operation, "operation", "", "only this operation, such as addAccount")
	c.Flags().StringVar(&since, "since", "", "only entries from this time on: an age such as 7d, a day such as 2026-12-18, or 2026-12-18T17:00:00Z")
	c.Flags().StringVar(&until, "until", "", "only entries up to this time, in the same forms; a day is included")
	c.Flags().Uint64Var(&q.Before, "before", 0, "only entries with a lower number, for the next page")
	c.Flags().IntVar(&q.Limit, "limit", 50, "number of entries to show")
	return c
}

// parseTimeFlag returns the start and the end of a local day, or a time or an age as both. They are zero for an empty text.
func parseTimeFlag(flag, text string) (start, end time.Time, _ error) {
	if text == "" {
		return start, end, nil
	}
	if day, err := time.ParseInLocation(time.DateOnly, text, time.Local); err == nil {
		return day, day.AddDate(0, 0, 1), nil
	}
	if t, err := time.Parse(time.RFC3339, text); err == nil {
		return t, t, nil
	}
	if age, err := settings.ParseDuration(text); err == nil && age >= 0 {
		t := time.Now().Add(-age)
		return t, t, nil
	}
	return start, end, cli.NewUsageError(fmt.Errorf("--%s must be an age such as 7d, a day such as 2026-12-18, or a time such as 2026-12-18T17:00:00Z", flag))
}

// fetchAuditEntries reads pages until it has q.Limit entries.
func fetchAuditEntries(ctx context.Context, r *cli.Remote, q client.AuditQuery) (admin.AuditList, error) {
	entries := []admin.AuditEntry{}
	for {
		page, err := r.Client().Audit(ctx, q)
		if err != nil {
			return page, err
		}
		entries = append(entries, page.Entries...)
		q.Limit -= len(page.Entries)
		if q.Limit <= 0 || !page.More || len(page.Entries) == 0 {
			page.Entries = entries
			return page, nil
		}
		q.Before = entries[len(entries)-1].Number
	}
}

func printAuditEntries(out io.Writer, list admin.AuditList) error {
	var b strings.Builder
	for _, e := range list.Entries {
		fmt.Fprintf(&b, "%d  %s  %s\n", e.Number, e.Time.Local().Format(time.DateTime), formatAuditHeading(e))
		for _, line := range admin.FormatAuditDiff(e.Diff, e.DiffOmitted) {
			fmt.Fprintf(&b, "    %s\n", line)
		}
	}
	if len(list.Entries) == 0 {
		b.WriteString("no entries\n")
	}
	if list.More && len(list.Entries) > 0 {
		fmt.Fprintf(&b, "there are older entries; --before %d shows them\n", list.Entries[len(list.Entries)-1].Number)
	} else if list.Dropped > 0 {
		fmt.Fprintf(&b, "the trail has dropped %s to make room\n", admin.Pluralize(list.Dropped, "older entry", "older entries"))
	}
	_, err := io.WriteString(out, b.String())
	return err
}

// formatAuditHeading returns who did which operation, and from where.
func formatAuditHeading(e admin.AuditEntry) string {
	words := []string{e.Account, e.Operation, e.Subject}
	for _, name := range slices.Sorted(maps.Keys(e.Parameters)) {
		words = append(words, name+"="+e.Parameters[name])
	}
	for _, part := range [][2]string{{"as ", e.Workload}, {"from ", e.Remote}, {"at ", e.Node}, {"failed: ", e.Error}} {
		if part[1] != "" {
			words = append(words, part[0]+part[1])
		}
	}
	return joinPrintable(words, "  ")
}

// joinPrintable joins the texts that are not empty, and quotes those that a terminal would interpret.
func joinPrintable(texts []string, separator string) string {
	texts = slices.DeleteFunc(texts, func(text string) bool { return text == "" })
	for i, text := range texts {
		texts[i] = cli.QuoteIfUnprintable(text)
	}
	return strings.Join(texts, separator)
}
