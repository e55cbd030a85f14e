package imagecmd

import (
	"fmt"
	"io"
	"slices"
	"strconv"
	"text/tabwriter"

	"github.com/spf13/cobra"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/client"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/frame"
)

// RetentionCommand builds the command "retention".
func RetentionCommand() *cobra.Command {
	c := &cobra.Command{
		Use:   "retention",
		Short: "Show what the retention rules remove, and confirm a mass deletion",
		Long: `Retention rules remove old tags. They are a section of the configuration document, which
flotilla apply sets; flotilla tags shows why each tag is retained.

    retention:      # the first rule that matches a tag decides; other tags stay
      - {repositories: ["**"], tags: ["v*", latest]}                        # keep all
      - {repositories: ["team-a/**"], tags: ["pr-*"], newest: 5, for: 14d}  # keep both
      - {repositories: ["**"], for: 90d, untagged: 7d}

Age counts from the last push or pull. What is pinned or immutable stays, and so do the
earlier releases of a pin, up to the setting keep-releases, and the last image of a
repository. Deletions begin an hour after a change. If more than a tenth of all tags
would be removed within a day, nothing is deleted until their number is confirmed.`,
		Args: cli.NoArguments,
	}
	c.RunE = func(c *cobra.Command, _ []string) error { return c.Help() }
	c.AddCommand(retentionStatusCommand(), retentionConfirmCommand())
	return c
}

func retentionStatusCommand() *cobra.Command {
	c := &cobra.Command{
		Use:   "status",
		Short: "Show the rules, and the tags that they would remove now",
		Long: `Show the retention rules, and the tags that they would remove now. The command fails
(exit code 1) while a mass deletion waits for flotilla retention confirm.`,
	}
	printText := func(out io.Writer, s admin.RetentionStatus) error { return printRetentionStatus(c, out, s) }
	return frame.ReportCommand(c, (*client.Client).RetentionStatus, printText, func(s admin.RetentionStatus) error {
		if s.State == admin.RetentionHeld && s.Large != nil {
			return fmt.Errorf("the removal of %s waits for a confirmation", s.Large)
		} else if s.State == admin.RetentionHeld {
			return fmt.Errorf("the removal of %s waits for a confirmation", cli.Pluralize(s.Due, "tag"))
		}
		return nil
	})
}

func retentionConfirmCommand() *cobra.Command {
	var r cli.Remote
	var asJSON bool
	c := &cobra.Command{
		Use:   "confirm NUMBER",
		Short: "Let the rules remove the number of tags that flotilla retention status shows",
		Args:  cli.OneArgument("number of tags"),
		RunE: func(c *cobra.Command, args []string) error {
			tags, err := strconv.Atoi(args[0])
			if err != nil || tags < 1 {
				return cli.NewUsageError(fmt.Errorf("%.40q is not a number of tags; flotilla retention status shows it", args[0]))
			}
			confirmed, err := r.Client().ConfirmRetention(c.Context(), tags)
			if err != nil {
				return err
			}
			return cli.PrintResult(c, asJSON, confirmed, func(out io.Writer, confirmed admin.RetentionConfirmation) error {
				_, err := fmt.Fprintf(out, "the retention rules may remove %s\n", cli.Pluralize(confirmed.Tags, "tag"))
				return err
			})
		},
	}
	r.AddFlags(c)
	cli.AddJSONFlag(c, &asJSON)
	return c
}

// maxPrintedDueTags limits the table of due tags.
const maxPrintedDueTags = 50

func printRetentionStatus(c *cobra.Command, out io.Writer, s admin.RetentionStatus) error {
	w := tabwriter.NewWriter(out, 0, 0, 2, ' ', 0)
	if len(s.Rules) == 0 {
		fmt.Fprintln(w, "no retention rules: all tags are kept")
	} else {
		printRulesAndDueTags(w, s)
	}
	printExpiringImages(w, s)
	if s.DueImages > 0 {
		fmt.Fprintf(w, "Eligible for deletion: %s; flotilla gc --dry-run lists them once deletions have begun.\n", cli.Pluralize(s.DueImages, "untagged image"))
	}
	if s.KeptByPins > 0 {
		fmt.Fprintf(w, "Pins keep %s that the rules would remove.\n", cli.Pluralize(s.KeptByPins, "tag"))
	}
	if kept := s.EarlierReleases.Describe(); kept != "" {
		fmt.Fprintf(w, "Retained: %s.\n", kept)
	}
	if s.Large != nil {
		fmt.Fprintf(w, "Will be deleted within a week, unless they are pulled: %s, most of them on %s.\n", s.Large, formatDay(s.Large.Day))
	}
	if len(s.Unreachable) > 0 {
		fmt.Fprintf(w, "Deletions are paused until %s can be reached, because images may have been pulled there.\n", cli.FormatShortList(s.Unreachable))
	}
	confirm := cli.FormatCommand(c, fmt.Sprint("retention confirm ", s.NumberToConfirm()))
	switch {
	case s.State == admin.RetentionHeld:
		fmt.Fprintln(w, "Nothing is deleted until you run:", confirm)
	case !s.Starts.IsZero():
		fmt.Fprintf(w, "The rules or what they protect have changed. Deletions begin at %s.\n", cli.FormatLocalTime(s.Starts))
	case s.State == admin.RetentionWaiting:
		fmt.Fprintln(w, "Deletions have not begun: they start with the first retention run that is at least an hour after the last change.")
	case s.Large != nil && !s.Large.Confirmed:
		fmt.Fprintln(w, "To confirm this deletion in advance:", confirm)
	}
	return w.Flush()
}

func printRulesAndDueTags(w io.Writer, s admin.RetentionStatus) {
	fmt.Fprintln(w, "RULE\tMATCHES\tKEEPS\tMATCHING TAGS\tELIGIBLE FOR DELETION")
	for i, r := range s.Rules {
		fmt.Fprintf(w, "%d\t%s\t%s\t%d\t%d\n", i+1, r.Rule.Scope(), r.Rule.Effect(), r.Tags, r.Due)
	}
	if s.Due > 0 {
		fmt.Fprintln(w, "\nTags that are eligible for deletion:")
		fmt.Fprintln(w, "DUE TAG\tRULE\tPINNED")
		shown := s.DueTags[:min(len(s.DueTags), maxPrintedDueTags)]
		for _, t := range shown {
			pinned := "-"
			if t.Pinned {
				pinned = "yes"
			}
			fmt.Fprintf(w, "%s:%s\t%d\t%s\n", t.Repository, t.Tag, t.Rule, pinned)
		}
		if more := s.Due - len(shown); more > 0 {
			fmt.Fprintf(w, "and %d more; --json lists up to %d\n", more, admin.MaxListedNames)
		}
	}
	fmt.Fprintf(w, "\nEligible for deletion: %d of %s, whose images hold up to %s.\n", s.Due, cli.Pluralize(s.Tags, "tag"), cli.FormatSize(s.Bytes))
	if kept := s.DueEarlierReleases.Describe(); kept != "" {
		fmt.Fprintf(w, "Of these, %s.\n", kept)
	}
}

// maxPrintedExpiringImages limits the table of untagged images.
const maxPrintedExpiringImages = 20

func printExpiringImages(w io.Writer, s admin.RetentionStatus) {
	if s.KeepUntagged != "" {
		fmt.Fprintf(w, "Untagged images are deleted after %s (keep-untagged), unless a rule sets another period.\n", s.KeepUntagged)
	}
	if s.Expiring == 0 {
		return
	}

	fmt.Fprintln(w, "\nUNTAGGED IMAGE\tDELETED ON, UNLESS USED AGAIN")
	shown := s.ExpiringImages[:min(len(s.ExpiringImages), maxPrintedExpiringImages)]
	for _, image := range shown {
		fmt.Fprintf(w, "%s@%s\t%s\n", image.Repository, admin.ShortDigest(image.Digest), formatDay(image.Goes))
	}
	if more := s.Expiring - len(shown); more > 0 {
		fmt.Fprintf(w, "and %d more; flotilla space --untagged lists them\n", more)
	}
}

// retentionHeading returns the heading of the RETENTION column in a table of tags, with a leading tab. It
// returns "" if no retention rule matches the repository.
func retentionHeading(list admin.TagList) string {
	if slices.ContainsFunc(list.Tags, func(t admin.TagInfo) bool { return t.Retention != nil }) {
		return "\tRETENTION"
	}
	return ""
}

// retentionCell returns a tag's cell in the RETENTION column, with a leading tab.
func retentionCell(t admin.TagInfo) string {
	if t.Retention == nil {
		return "\t"
	}
	return "\t" + t.Retention.Reason
}
