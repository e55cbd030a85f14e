package imagecmd

import (
	"errors"
	"fmt"
	"io"
	"strings"
	"text/tabwriter"
	"time"

	"github.com/spf13/cobra"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/client"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/frame"
)

// GCCommand builds the command "gc".
func GCCommand() *cobra.Command {
	var r cli.Remote
	var confirm cli.Confirmation
	var deleted, asJSON bool
	keep := ""
	c := &cobra.Command{
		Use:   "gc",
		Short: "Run garbage collection now, or list what it would delete",
		Long: `Delete unused data. The mesh collects garbage automatically while it is in use: a
repository drops a blob that no manifest has needed for a day, and the blob is deleted
once nothing refers to it, and nothing has used it for a day. This command starts a round now,
and shows what is deleted now and later. With --dry-run it lists what a round would
delete, and why.

With --deleted the space of deleted images is freed now, without these waiting
periods, and flotilla undelete can no longer restore them. Pushes that are running
at that moment may fail, and must be repeated.

Manifests without a tag are kept forever, unless --keep-untagged sets a retention
period of 24h or more, which counts from their last pull. Manifests that are pinned,
that an index lists, or that refer to an existing manifest, are always kept. So are the
earlier releases of pinned tags, up to the setting keep-releases.

Without --yes, --deleted and --keep-untagged only show what would change.`,
		RunE: func(c *cobra.Command, _ []string) error {
			switch {
			case deleted && keep != "":
				return cli.NewUsageError(errors.New("--deleted and --keep-untagged cannot be used together"))
			case deleted:
				return purgeDeleted(c, &r, confirm, asJSON)
			case keep != "":
				d, err := frame.SetUntaggedRetention(c, &r, keep, confirm, asJSON)
				if err != nil {
					return err
				}
				return cli.PrintResult(c, asJSON, retentionResult{d}, printRetention)
			case confirm.DryRun:
				g, err := r.Client().Garbage(c.Context(), client.NoLimit)
				if err != nil {
					return err
				}
				return printGarbageWithUntagged(c, &r, asJSON, g, printGarbage)
			}
			return collectGarbage(c, &r, asJSON)
		},
	}
	r.AddFlags(c)
	cli.AddJSONFlag(c, &asJSON)
	c.Flags().StringVar(&keep, "keep-untagged", "", "how long the whole mesh keeps manifests without a tag, such as 30d, or forever; same as flotilla settings set keep-untagged")
	c.Flags().BoolVar(&deleted, "deleted", false, "free the space of deleted images now")
	confirm.AddFlags(c, "apply --keep-untagged or --deleted")
	return c
}

// collectGarbage starts a round of garbage collection, and prints what is deleted now and what will be
// deleted later.
func collectGarbage(c *cobra.Command, r *cli.Remote, asJSON bool) error {
	g, listErr := r.Client().Garbage(c.Context(), client.NoLimit) // list first: afterwards the entries are gone
	if err := r.Client().CollectGarbage(c.Context()); err != nil {
		return err
	}
	if listErr != nil {
		fmt.Fprintf(cli.MessageWriter(c, asJSON), "garbage collection started, but its list could not be read: %v\n", listErr)
		if !asJSON {
			return nil
		}
	}
	return printGarbageWithUntagged(c, r, asJSON, g, func(out io.Writer, g admin.Garbage) error { return printCollected(c, out, g) })
}

// describeCollected says what a round of garbage collection deletes.
func describeCollected(g admin.Garbage) string {
	if len(g.Entries) == 0 {
		return "nothing to delete now"
	}

	counts := map[string]int{}
	var bytes int64
	for _, e := range g.Entries {
		counts[e.Kind]++
		if e.Kind == "bytes" {
			bytes += max(e.Size, 0)
		}
	}

	var parts []string
	if n := counts["bytes"]; n > 0 {
		parts = append(parts, cli.Pluralize(n, "unused blob")+" ("+cli.FormatSize(bytes)+")")
	}
	if n := counts["link"]; n > 0 {
		parts = append(parts, cli.Pluralize(n, "unused blob link"))
	}
	if n := counts["manifest"]; n > 0 {
		parts = append(parts, cli.Pluralize(n, "untagged manifest"))
	}
	if g.More {
		return "deleting at least " + strings.Join(parts, ", ")
	}
	return "deleting " + strings.Join(parts, ", ")
}

func printCollected(c *cobra.Command, out io.Writer, g admin.Garbage) error {
	fmt.Fprintln(out, describeCollected(g))
	printPendingGarbage(out, g)
	if g.LaterBytes > 0 {
		fmt.Fprintln(out, "to delete them now, use", cli.FormatCommand(c, "gc --deleted"))
	}
	return nil
}

// purgeDeleted implements gc --deleted. Without --yes it only prints how much would be freed.
func purgeDeleted(c *cobra.Command, r *cli.Remote, confirm cli.Confirmation, asJSON bool) error {
	if !confirm.Yes {
		g, err := r.Client().Garbage(c.Context(), 0)
		if err != nil {
			return err
		}
		var preview strings.Builder
		fmt.Fprintf(&preview, "Up to %s of deleted images and unfinished pushes would be deleted. Running pushes may fail,\nand must be repeated. No deleted image could be restored afterwards.\n", cli.FormatSize(g.LaterBytes+g.IdleUploadBytes))
		frame.FetchUntaggedTotal(c.Context(), r).Print(&preview)
		return confirm.StopWithPreview(c, asJSON, strings.TrimSpace(preview.String()))
	}
	done, err := r.Client().PurgeDeleted(c.Context())
	if err != nil {
		return err
	}
	return cli.PrintResult(c, asJSON, done, func(out io.Writer, done admin.Dropped) error {
		_, err := fmt.Fprintf(out, "unlinked %s from repositories; %s freed on all disks in total\n", cli.Pluralize(done.Links, "blob"), cli.FormatSize(done.Bytes))
		if len(done.Unfinished) > 0 {
			_, err = fmt.Fprintf(out, "not finished at %s: repeat the command, or the rest is deleted after a day\n", cli.FormatShortList(done.Unfinished))
		}
		frame.FetchUntaggedTotal(c.Context(), r).Print(out)
		return err
	})
}

// printPendingGarbage prints how much will be deleted after the grace period.
func printPendingGarbage(out io.Writer, g admin.Garbage) {
	printIdleUploads(out, g.IdleUploadBytes)
	if g.LaterBytes > 0 {
		fmt.Fprintf(out, "up to %s of deleted images and unfinished pushes will be deleted after %s\n", cli.FormatSize(g.LaterBytes), g.LaterAfter.Local().Format("2 Jan 15:04"))
	}
}

func printIdleUploads(out io.Writer, bytes int64) {
	if bytes > 0 {
		fmt.Fprintf(out, "%s are in unfinished uploads: flotilla gc deletes those that have been idle for an hour, and with --deleted all\n", cli.FormatSize(bytes))
	}
}

func printRetention(out io.Writer, k retentionResult) error {
	_, err := fmt.Fprintln(out, "manifests without a tag are now kept", frame.FormatRetention(k.UntaggedAfter))
	return err
}

// retentionResult is the JSON output of gc --keep-untagged. As in the status, the duration is in
// nanoseconds, and 0 means forever.
type retentionResult struct {
	UntaggedAfter time.Duration `json:"untaggedAfter"`
}

func printGarbage(out io.Writer, g admin.Garbage) error {
	w := tabwriter.NewWriter(out, 0, 0, 2, ' ', 0)
	if len(g.Entries) > 0 {
		fmt.Fprintln(w, "WHAT\tWHERE\tDIGEST\tSIZE\tUNUSED SINCE\tWHY")
	} else {
		fmt.Fprintln(w, "nothing to delete now")
	}
	for _, e := range g.Entries {
		fmt.Fprintf(w, "%s\t%s\t%s\t%s\t%s\t%s\n", e.Kind, e.Where, e.Digest, cli.FormatSize(e.Size), e.Since.Format(time.RFC3339), e.Why)
	}
	if err := w.Flush(); err != nil {
		return err
	}
	for _, name := range g.Silent {
		fmt.Fprintf(out, "%s did not answer: its garbage is not listed\n", name)
	}
	if g.More {
		fmt.Fprintln(out, "the list is truncated")
	}
	printPendingGarbage(out, g)
	return nil
}
