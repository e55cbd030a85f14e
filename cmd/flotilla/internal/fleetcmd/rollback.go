package fleetcmd

import (
	"cmp"
	"errors"
	"fmt"

	"github.com/spf13/cobra"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/frame"
)

// RollbackCommand builds the command "rollback".
func RollbackCommand() *cobra.Command {
	var r cli.Remote
	var confirm cli.Confirmation
	var asJSON bool
	var request admin.RollbackRequest
	c := &cobra.Command{
		Use:   "rollback PATTERN:TAG",
		Short: "Roll back a group of tags to an earlier release",
		Long: `Roll back the matching tags to the previous release whose images can be pulled, or to the one
that --to names. The command shows what would change, and asks for confirmation. The tags
then move atomically, with the checks of flotilla tag, and only if none has moved since.

Without --to, releases that were rolled back before are skipped.
A second rollback goes one release further back. To undo a rollback, run the command that
it prints after "To undo". No image is blocked, and paused sites wait for flotilla edge resume;
to keep an image from every site, use flotilla block add NAME@DIGEST --reason TEXT --rollback.`,
		Example: `  flotilla rollback 'pos/**:stable' --dry-run
  flotilla rollback 'pos/**:stable' --to 5c1e07a9d2 --yes`,
		Args: cli.OneArgument("pattern of tags"),
		RunE: func(c *cobra.Command, args []string) (err error) {
			if c.Flags().Changed("to") && request.To == "" { // an unset variable must not choose another release
				return cli.NewUsageError(errors.New("--to needs the ID of a release, which flotilla releases shows"))
			}
			if request.Repository, request.Tag, err = parseTagPattern(c.Context(), &r, args, frame.ToChange); err != nil {
				return err
			}
			return rollBackRelease(c, &r, request, confirm, asJSON)
		},
	}
	r.AddFlags(c)
	cli.AddJSONFlag(c, &asJSON)
	c.Flags().StringVar(&request.To, "to", "", "the `ID` of the release to roll back to (default: the previous one)")
	confirm.AddFlags(c, "do not ask for confirmation")
	return c
}

// releaseRollbackResult is the JSON output of flotilla rollback.
type releaseRollbackResult struct {
	admin.RollbackPlan
	DryRun bool `json:"dryRun,omitempty"`
}

func rollBackRelease(c *cobra.Command, r *cli.Remote, request admin.RollbackRequest, confirm cli.Confirmation, asJSON bool) error {
	plan, err := r.Client().PreviewRollback(c.Context(), request)
	if err != nil {
		return err
	}
	result := releaseRollbackResult{plan, confirm.DryRun}
	if len(plan.Changes) == 0 {
		return cli.PrintChangeResult(c, asJSON, result, "the tags already point to the images of the release "+plan.To)
	}
	if err := frame.PrintReleaseChanges(cli.MessageWriter(c, asJSON), plan.Changes); err != nil {
		return err
	}
	printFollowing(cli.MessageWriter(c, asJSON), plan.Following)
	cli.PrintWarnings(c, plan.Warnings)
	tags := cli.Pluralize(len(plan.Changes), "tag")
	if confirm.DryRun {
		return cmp.Or(cli.PrintChangeResult(c, asJSON, result, tags+" would be rolled back to the release "+plan.To), cli.ErrNotConfirmed)
	}
	if !confirm.Yes {
		if err := cli.ConfirmOnTerminal(c); err != nil {
			return err
		}
	}
	request.Plan = plan.Plan
	if _, err := r.Client().RollBackRelease(c.Context(), request); err != nil {
		return err
	}
	text := tags + " rolled back to the release " + plan.To
	if plan.Next != "" {
		text += "; running the command again would roll back to an even older release"
	}
	name := admin.ReleaseGroup{Repository: request.Repository, Tag: request.Tag}.Name()
	undo := cli.FormatCommand(c, fmt.Sprintf("rollback '%s' --to %s", name, plan.From))
	return cli.PrintChangeResult(c, asJSON, result, text+"\nTo undo: "+undo)
}
