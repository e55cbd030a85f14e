package cli

import (
	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
)

func listConnectionFlags() []string {
	return []string{"server", "secret-file", "ca", "insecure-tls", "plaintext"}
}

// ListConnectionFlagsApart makes the help of root's commands list the flags of Remote after the command's own.
func ListConnectionFlagsApart(root *cobra.Command) {
	printUsage := root.UsageFunc()
	root.SetUsageFunc(func(c *cobra.Command) error {
		connection := pflag.NewFlagSet("connection", pflag.ContinueOnError)
		connection.SortFlags = false
		for _, name := range listConnectionFlags() {
			flag := c.Flags().Lookup(name)
			if flag == nil { // such as serve, whose --secret-file is its own
				return printUsage(c)
			}
			connection.AddFlag(flag)
		}
		connection.VisitAll(func(f *pflag.Flag) { f.Hidden = true })
		err := printUsage(c)
		connection.VisitAll(func(f *pflag.Flag) { f.Hidden = false })
		c.Print("\nConnection flags:\n" + connection.FlagUsages())
		return err
	})
}

// ShowSwitchesWithoutValues makes the help of root's commands print "--json" where pflag prints "--json[=true|false]".
func ShowSwitchesWithoutValues(root *cobra.Command) {
	printHelp := root.HelpFunc()
	root.SetHelpFunc(func(c *cobra.Command, args []string) {
		c.Flags().VisitAll(func(f *pflag.Flag) {
			// pflag adds the suffix if the value has the method IsBoolFlag, which the embedding hides.
			if f.Value.Type() == "bool" {
				f.Value = struct{ pflag.Value }{f.Value}
			}
		})
		printHelp(c, args)
	})
}
