package commands

import (
	"fmt"
	"io"
	"runtime"
	"runtime/debug"

	"github.com/spf13/cobra"

	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/buildinfo"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/cli"
)

func versionCommand() *cobra.Command {
	var asJSON bool
	c := &cobra.Command{
		Use:   "version",
		Short: "Print the version",
		RunE: func(c *cobra.Command, _ []string) error {
			b := buildinfo.Parse(debug.ReadBuildInfo())
			answer := map[string]string{"version": b.Version, "commit": b.Commit, "date": b.Date, "go": runtime.Version(), "platform": buildinfo.Platform}
			return cli.PrintResult(c, asJSON, answer, func(out io.Writer, _ map[string]string) error {
				_, err := fmt.Fprintln(out, "flotilla", b.FullVersion())
				return err
			})
		},
	}
	cli.AddJSONFlag(c, &asJSON)
	return c
}
