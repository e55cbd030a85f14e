package upstreamcmd

import (
	"cmp"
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

// SyncCommand builds the command "sync".
func SyncCommand() *cobra.Command {
	c := &cobra.Command{
		Use:   "sync",
		Short: "Replicate images from upstream registries on a schedule",
		Long: `A sync is a scheduled replication from an upstream registry, so that its images are in
the mesh before any client pulls them. One node compares the upstream's tags with the
mesh's, and the mesh fetches what is new, including signatures, attestations and Helm
charts. Synced images are replicated like pushed images, and are never evicted. Client
pulls have priority: syncs leave a tenth of the upstream's rate limit for them.

Syncs are shared by all nodes. A sync is named after its repository or pattern.`,
		Args: cli.NoArguments,
	}
	c.RunE = func(c *cobra.Command, _ []string) error { return c.Help() }
	c.AddCommand(syncAddCommand(), syncSetCommand(), frame.ListCommand("List the syncs", (*client.Client).Syncs, printSyncs), syncStatusCommand(), syncRunCommand(), syncRemoveCommand())
	return c
}

func syncAddCommand() *cobra.Command {
	var r cli.Remote
	var s admin.Sync
	var all string
	var asJSON bool
	var confirm cli.Confirmation
	c := &cobra.Command{
		Use:   "add IMAGE|PATTERN | --all HOST",
		Short: "Add a sync, or change its settings",
		Long: `Add a sync, or change an existing one, and start it. Add the upstream first, with
flotilla upstream add. A pattern requires an upstream that lists its repositories, which
Docker Hub does not.

` + frame.AddHelp + `

A tag is copied if it matches --tag, does not match --exclude-tag, and is in the range
of --semver. --newest then keeps the highest versions of each repository. Both leave
out pre-releases such as 1.2.0-rc1, and tags that are no versions, except those that
--tag names in full. A suffix that --tag asks for, as in '*-alpine', is no pre-release.`,
		Example: `  flotilla sync add docker.io/library/alpine --tag '3.*' --platform linux/arm64 --every 6h
  flotilla sync add ghcr.io/acme/app:v2
  flotilla sync add docker.io/library/nginx --tag '*-alpine' --semver '>=1.26' --newest 3
  flotilla sync add 'apps/**' --exclude-tag 'pr-*' --hours 22:00-06:00
  flotilla sync add --all registry.example`,
		Args: func(c *cobra.Command, args []string) error {
			if all != "" {
				return cli.NoArguments(c, args)
			}
			return cli.OneArgument("image, pattern or --all HOST")(c, args)
		},
		RunE: func(c *cobra.Command, args []string) error {
			edit := readSyncEdit(c, s)
			if all == "*" {
				s.Repo = "**"
			} else if all != "" {
				if strings.ContainsAny(all, "/*") {
					return cli.NewUsageError(fmt.Errorf("--all %q: name the host of an upstream, such as registry.example, or '*'", all))
				}
				s.Repo = all + "/**"
			} else if s.Repo = args[0]; strings.Contains(s.Repo, "@") {
				return cli.NewUsageError(errors.New("a digest always names the same image: pull it once, or name a tag"))
			} else if name, tag, found := frame.CutTag(s.Repo); found {
				s.Repo = name
				edit.Tags = append(edit.Tags, tag)
			}
			done, err := cli.Proposal[admin.SyncChange]{
				Preview: "The sync " + s.Repo + " would be saved.",
				Send: func(mesh *client.Client) (admin.SyncChange, error) {
					return mesh.AddOrEditSync(c.Context(), s.Repo, edit)
				},
			}.Submit(c, confirm, asJSON)
			if err != nil {
				return err
			}
			return cli.ReportChange(c, asJSON, done, "the sync "+s.Repo+" was saved; flotilla sync status shows its progress")
		},
	}
	r.AddFlags(c)
	cli.AddJSONFlag(c, &asJSON)
	confirm.AddFlags(c, cli.UnusedYesUsage)
	c.Flags().StringVar(&all, "all", "", "copy every repository of this upstream, for example to migrate from it")
	addSyncFlags(c, &s)
	return c
}

// addSyncFlags adds the flags that sync add and sync set share.
func addSyncFlags(c *cobra.Command, s *admin.Sync) {
	f := c.Flags()
	f.StringArrayVar(&s.Tags, "tag", nil, "pattern of tags; * matches any characters; may be repeated (default all)")
	f.StringArrayVar(&s.ExcludeTags, "exclude-tag", nil, "pattern of tags to leave out; may be repeated")
	f.StringVar(&s.Semver, "semver", "", "range of versions to copy, such as '>=1.25, <2' (default: any tag)")
	f.IntVar(&s.Newest, "newest", 0, "copy only this many versions of each repository, the highest, "+
		"and always the highest that is no pre-release (default all)")
	f.StringVar(&s.Hours, "hours", "", "when the sync may run, in UTC, such as 22:00-06:00 (default: always)")
	cli.AddFlagAlias(f, "window", "hours")
	f.StringSliceVar(&s.Platforms, "platform", nil, "copy only images for these platforms, such as linux/arm64 (default all)")
	cli.AddDurationFlag(f, &s.Every, "every", 6*time.Hour, "interval between runs")
	f.BoolVar(&s.Prune, "prune", false, "remove tags from the mesh that were removed at the upstream")
}

// readSyncEdit converts the flags that were given to c, whose values are in s, to the changes for a sync.
func readSyncEdit(c *cobra.Command, s admin.Sync) admin.SyncEdit {
	return admin.SyncEdit{
		Tags:        frame.ListIfGiven(c, "tag", s.Tags),
		ExcludeTags: frame.ListIfGiven(c, "exclude-tag", s.ExcludeTags),
		Platforms:   frame.ListIfGiven(c, "platform", s.Platforms),
		Semver:      frame.IfGiven(c, "semver", s.Semver),
		Newest:      frame.IfGiven(c, "newest", s.Newest),
		Every:       frame.IfGiven(c, "every", s.Every),
		Hours:       frame.IfGiven(c, "hours", s.Hours),
		Prune:       frame.IfGiven(c, "prune", s.Prune),
	}
}

func syncSetCommand() *cobra.Command {
	var s admin.Sync
	c := &cobra.Command{
		Use:   "set NAME",
		Short: "Change some settings of a sync, and keep the others",
		Long:  "Change some settings of a sync, and start a run.\n\n" + frame.EditHelp,
		Example: `  flotilla sync set docker.io/library/alpine --every 1h
  flotilla sync set 'apps/**' --hours '' --prune=false`,
		Args: cli.OneArgument("name"),
	}
	addSyncFlags(c, &s)
	return frame.Editor[admin.SyncEdit]{
		Read: func(c *cobra.Command) (admin.SyncEdit, error) { return readSyncEdit(c, s), nil },
		Send: (*client.Client).EditSync,
	}.BuildCommand(c)
}

func syncRemoveCommand() *cobra.Command {
	return frame.Remover[admin.SyncChange]{
		Noun: "sync",
		Send: (*client.Client).RemoveSync,
	}.BuildCommand(&cobra.Command{Use: "remove NAME", Short: "Remove a sync; the images that it copied are kept", Args: cli.OneArgument("name")})
}

func syncRunCommand() *cobra.Command {
	var r cli.Remote
	var asJSON bool
	c := &cobra.Command{
		Use:   "run NAME",
		Short: "Start a sync now; flotilla sync status shows its progress",
		Args:  cli.OneArgument("name"),
		RunE: func(c *cobra.Command, args []string) error {
			if err := r.Client().RunSync(c.Context(), args[0]); err != nil {
				return err
			}
			return cli.PrintChangeResult(c, asJSON, struct{}{}, "the sync "+args[0]+" was started; flotilla sync status shows its progress")
		},
	}
	r.AddFlags(c)
	cli.AddJSONFlag(c, &asJSON)
	return c
}

func printSyncs(out io.Writer, list admin.SyncList) error {
	if len(list.Syncs) == 0 {
		_, err := fmt.Fprintln(out, "no syncs")
		return err
	}
	w := tabwriter.NewWriter(out, 0, 0, 2, ' ', 0)
	fmt.Fprintln(w, "NAME\tTAGS\tPLATFORMS\tEVERY\tPRUNE")
	for _, s := range list.Syncs {
		prune := "no"
		if s.Prune {
			prune = "yes"
		}
		every := s.Every.String()
		if s.Hours != "" {
			every += " in " + s.Hours + " UTC"
		}
		fmt.Fprintf(w, "%s\t%s\t%s\t%s\t%s\n", s.Repo, cmp.Or(strings.Join(s.DescribeTags(), ","), "all"), cmp.Or(strings.Join(s.Platforms, ","), "all"), every, prune)
	}
	return w.Flush()
}

func syncStatusCommand() *cobra.Command {
	c := &cobra.Command{
		Use:   "status",
		Short: "Show the progress and failures of the syncs",
		Long: `Show the current or last run of each sync, and each tag that it could not copy.
The command fails (exit code 1) if any sync is behind: its last run left images
uncopied, or a run has been due for an hour and has not ended.`,
	}
	return frame.ReportCommand(c, (*client.Client).SyncStatus, printSyncsStatus, checkSyncsCurrent)
}

// checkSyncsCurrent returns an error if any sync is behind or has failures.
func checkSyncsCurrent(s admin.SyncsStatus) error {
	n := 0
	for _, one := range s.Syncs {
		if one.IsBehind() || one.Failed > 0 {
			n++
		}
	}
	if n > 0 {
		return fmt.Errorf("%d of %s behind", n, cli.Pluralize(len(s.Syncs), "sync"))
	}
	return nil
}

func printSyncsStatus(out io.Writer, s admin.SyncsStatus) error {
	w := tabwriter.NewWriter(out, 0, 0, 2, ' ', 0)
	fmt.Fprintln(w, "NAME\tSTATE\tNODE\tREPOSITORIES\tTAGS\tTAGS UPDATED\tDOWNLOADED\tFAILED\tLAST SUCCESS\tNEXT RUN")
	for _, one := range s.Syncs {
		next := "-"
		if one.State == admin.SyncCurrent || one.State == admin.SyncBehind {
			next = "in " + max(time.Until(one.Next), 0).Round(time.Second).String()
		}
		success := "-"
		if !one.Succeeded.IsZero() {
			success = time.Since(one.Succeeded).Round(time.Second).String() + " ago"
		}
		fmt.Fprintf(w, "%s\t%s\t%s\t%s\t%s\t%d\t%s\t%d\t%s\t%s\n", one.Repo, one.State, cmp.Or(one.Node, "-"),
			formatDoneOfTotal(one.RepositoriesDone, one.Repositories), formatDoneOfTotal(one.TagsDone, one.Tags), one.Moved, cli.FormatSize(one.Bytes), one.Failed, success, next)
	}
	if err := w.Flush(); err != nil {
		return err
	}
	for _, one := range s.Syncs {
		printSyncNotes(out, one)
	}
	return nil
}

// formatDoneOfTotal returns "3 of 5", or only the total once all are done.
func formatDoneOfTotal(done, all int) string {
	if done == all {
		return fmt.Sprint(all)
	}
	return fmt.Sprintf("%d of %d", done, all)
}

func printSyncNotes(out io.Writer, s admin.SyncStatus) {
	if s.Why != "" {
		fmt.Fprintf(out, "%s: %s\n", s.Repo, s.Why)
	}
	for _, f := range s.Failures {
		name := f.Repo
		if f.Tag != "" {
			name += ":" + f.Tag
		}
		if f.Skipped {
			name += ": skipped"
		}
		fmt.Fprintf(out, "%s: %s\n", name, f.Why)
	}
	if s.Overdue {
		fmt.Fprintf(out, "%s: overdue: a run has been due for more than an hour, and has not ended\n", s.Repo)
	}
	if more := s.Failed - len(s.Failures); more > 0 {
		fmt.Fprintf(out, "%s: %d more failed\n", s.Repo, more)
	}
	if s.Skipped > 0 {
		fmt.Fprintf(out, "%s: %s skipped in all; push them to the upstream again in a current format, or leave them out with --exclude-tag\n", s.Repo, cli.Pluralize(s.Skipped, "tag"))
	}
	if s.Partial > 0 {
		fmt.Fprintf(out, "%s: %s copied without some platforms, which the upstream lacks too; see the log of %s\n", s.Repo, cli.Pluralize(s.Partial, "tag"), cmp.Or(s.Node, "the nodes"))
	}
	if s.Waiting > 0 {
		fmt.Fprintf(out, "%s: %s waited for the minimum age in the last run; see flotilla upstream list\n", s.Repo, cli.Pluralize(s.Waiting, "tag"))
	}
	if s.Shadowed > 0 {
		fmt.Fprintf(out, "%s: left out %d of the upstream's repositories, because the mesh or another upstream has the same name\n", s.Repo, s.Shadowed)
	}
	if s.OtherPlatforms > 0 {
		fmt.Fprintf(out, "%s: %s left out, without an image for %s\n", s.Repo, cli.Pluralize(s.OtherPlatforms, "tag"), strings.Join(s.Platforms, ", "))
	}
	if left := s.Removed - s.Pruned; left > 0 {
		fmt.Fprintf(out, "%s: %s only in the mesh: the upstream has removed them\n", s.Repo, cli.Pluralize(left, "tag"))
	}
	for _, kept := range s.Kept {
		fmt.Fprintf(out, "%s:%s: not pruned, because it is %s\n", kept.Repo, kept.Tag, kept.Why)
	}
}
