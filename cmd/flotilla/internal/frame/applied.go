package frame

import (
	"cmp"
	"fmt"
	"io"

	"github.com/spf13/cobra"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/cli"
)

// ReportApplied prints the changes and warnings that result from applying a configuration document, and
// returns an error unless every live node has applied the changes.
func ReportApplied(c *cobra.Command, asJSON bool, done admin.Applied, isDryRun bool) error {
	if err := cli.PrintResult(c, asJSON, done, printApplied); err != nil {
		return err
	}
	err := cli.WarnAndCheckPropagation(c, done.Warnings, done.Everywhere)
	if isDryRun {
		fmt.Fprintln(c.ErrOrStderr(), cli.DryRunNote)
	}
	return err
}

func printApplied(out io.Writer, done admin.Applied) error {
	_, err := io.WriteString(out, cmp.Or(done.Changes, "nothing changes\n"))
	return err
}
