package chartcmd

import (
	"github.com/spf13/cobra"

	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/cli"
)

// ChartJobsCommand groups the commands that the Helm chart runs in its jobs. The image has no shell and
// no other program.
func ChartJobsCommand() *cobra.Command {
	c := &cobra.Command{
		Use:    "chart",
		Short:  "Commands for the jobs of the Helm chart",
		Hidden: true,
		Args:   cli.NoArguments,
		RunE:   func(c *cobra.Command, _ []string) error { return c.Help() },
	}
	c.AddCommand(createSecretsCommand(), checkPushCommand(), copyProgramCommand())
	return c
}
