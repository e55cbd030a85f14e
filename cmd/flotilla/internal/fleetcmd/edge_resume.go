package fleetcmd

import (
	"fmt"
	"io"

	"github.com/spf13/cobra"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/frame"
)

func edgeResumeCommand() *cobra.Command {
	var r cli.Remote
	var asJSON, isDryRun bool
	var labels []string
	c := &cobra.Command{
		Use:   "resume PATTERN",
		Short: "Let paused or held sites switch to the images that are now pinned for them",
		Long: `Let paused or held sites switch to the images that are now pinned for them. The command
prints each tag that switches, with the sites' current image and the new one.

A site is paused by flotilla edge pause. It is held when a safety check stops a change:
the site would lose more than half of its tags, or the centre was restored or recovered and
may be out of date. This command ends both, so check with --dry-run first.`,
		Example: `  flotilla edge resume 'shop-*' --label ring=1 --dry-run`,
		Args:    cli.OneArgument("name or pattern of sites"),
		RunE: func(c *cobra.Command, args []string) error {
			return resumeSites(c, &r, admin.SiteSelector{Site: args[0], Labels: labels}, isDryRun, asJSON)
		},
	}
	r.AddFlags(c)
	cli.AddJSONFlag(c, &asJSON)
	addLabelSelectorFlag(c, &labels)
	c.Flags().BoolVar(&isDryRun, "dry-run", false, "show what would switch, and change nothing")
	return c
}

// resumeResult is the JSON output of edge resume.
type resumeResult struct {
	admin.SitesChanged
	Changes   []admin.ReleaseChange  `json:"changes"`
	More      int                    `json:"more,omitempty"`
	Following []admin.FollowingSites `json:"following,omitempty"`
	DryRun    bool                   `json:"dryRun,omitempty"`
}

// resumeSites resumes the sites even if the node cannot tell what they switch.
func resumeSites(c *cobra.Command, r *cli.Remote, sites admin.SiteSelector, isDryRun, asJSON bool) error {
	preview, err := r.Client().PreviewResume(c.Context(), sites)
	if err != nil && isDryRun {
		return err
	} else if err != nil {
		preview.Warnings = []string{fmt.Sprint("cannot determine which tags will switch: ", err)}
	}
	result := resumeResult{
		SitesChanged: admin.SitesChanged{Sites: preview.Sites, Everywhere: true},
		Changes:      append([]admin.ReleaseChange{}, preview.Changes...), More: preview.More, Following: preview.Following, DryRun: isDryRun,
	}
	if !isDryRun {
		if result.SitesChanged, err = r.Client().ResumeSites(c.Context(), sites); err != nil {
			return err
		}
	}
	result.Warnings = append(result.Warnings, preview.Warnings...)
	if err := cli.PrintResult(c, asJSON, result, printResumeResult); err != nil {
		return err
	}
	return cli.WarnAndCheckPropagation(c, result.Warnings, result.Everywhere)
}

func printResumeResult(out io.Writer, result resumeResult) error {
	if err := frame.PrintReleaseChanges(out, result.Changes); err != nil {
		return err
	}
	if result.More > 0 {
		fmt.Fprintf(out, "and %d more; flotilla edge show lists all tags of a site\n", result.More)
	}
	if result.DryRun {
		printFollowing(out, result.Following)
	}
	sites := cli.Pluralize(result.Sites, "site")
	text := "resumed " + sites
	if result.DryRun && len(result.Changes) == 0 {
		text = "would resume " + sites + "; no tag is known to switch"
	} else if result.DryRun {
		text = "would resume " + sites
	}
	if result.DryRun {
		text += "\nVersion ranges would select the tags that have arrived during a pause."
	}
	_, err := fmt.Fprintln(out, text)
	return err
}
