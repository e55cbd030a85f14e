package upstreamcmd

import (
	"errors"

	"github.com/spf13/cobra"

	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/cli"
)

func upstreamTakeOverCommand() *cobra.Command {
	var r cli.Remote
	var force, undo, asJSON bool
	c := &cobra.Command{
		Use:   "take-over HOST",
		Short: "Finish a migration: the mesh replaces the old registry, and keeps its image names",
		Long: `Finish a migration. The mesh stops contacting the registry, forgets its credentials,
removes its syncs, and makes its repositories its own. Clients pull and push under the
old names once the registry's DNS name points to the mesh, or through the files of
flotilla mirror config.

The repositories keep the names that they have in the mesh, such as HOST/team/app, and
the access policy applies to these. The command fails unless the syncs of HOST are
current, and one of them copies all of it without filters. Untagged images are kept
only if they were pulled through the mesh.`,
		Example: `  flotilla sync add --all old.example
  flotilla sync status
  flotilla upstream take-over old.example`,
		Args: cli.OneArgument("host"),
		RunE: func(c *cobra.Command, args []string) error {
			if undo && force {
				return cli.NewUsageError(errors.New("--force cannot be combined with --undo"))
			}
			if undo {
				done, err := r.Client().UndoTakeOver(c.Context(), args[0])
				if err != nil {
					return err
				}
				return reportUpstreamChange(c, asJSON, done, "undid the take-over of "+args[0])
			}
			done, err := r.Client().TakeOver(c.Context(), args[0], force)
			if err != nil {
				return err
			}
			return reportUpstreamChange(c, asJSON, done, "took over "+args[0]+"; now point its DNS name at the mesh")
		},
	}
	r.AddFlags(c)
	cli.AddJSONFlag(c, &asJSON)
	c.Flags().BoolVar(&force, "force", false, "take over although images were not copied")
	c.Flags().BoolVar(&undo, "undo", false, "make the registry an offline upstream again")
	return c
}

func upstreamOfflineCommand() *cobra.Command {
	return newSetUpstreamOfflineCommand(true, " is offline, and its repositories accept pushes; flotilla upstream online ends that", &cobra.Command{
		Use:   "offline HOST",
		Short: "Stop contacting a registry, and accept pushes to its repositories",
		Long: `Stop contacting a registry, and accept pushes to its repositories, for example to
load an image into a site that is cut off. All other settings are kept.`,
		Example: `  flotilla upstream offline '*'`,
	})
}

func upstreamOnlineCommand() *cobra.Command {
	return newSetUpstreamOfflineCommand(false, " is online", &cobra.Command{
		Use:   "online HOST",
		Short: "Contact an offline registry again",
		Long: `Contact an offline registry again. Its tags replace those that were pushed to the
mesh meanwhile. Tags that it lacks stay, unless a sync with --prune removes them.`,
	})
}

// newSetUpstreamOfflineCommand turns c into a command that sets an upstream offline or online. The command
// prints the host, followed by the text in result.
func newSetUpstreamOfflineCommand(isOffline bool, result string, c *cobra.Command) *cobra.Command {
	var r cli.Remote
	var asJSON bool
	c.Args = cli.OneArgument("host")
	c.RunE = func(c *cobra.Command, args []string) error {
		done, err := r.Client().SetUpstreamOffline(c.Context(), args[0], isOffline)
		if err != nil {
			return err
		}
		return reportUpstreamChange(c, asJSON, done, args[0]+result)
	}
	r.AddFlags(c)
	cli.AddJSONFlag(c, &asJSON)
	return c
}
