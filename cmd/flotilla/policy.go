package main

import "github.com/spf13/cobra"

func policyCommand() *cobra.Command {
	c := &cobra.Command{
		Use:   "policy",
		Short: "Show or change the access policy and other mesh-wide configuration",
		Args:  noArguments,
		RunE:  func(c *cobra.Command, _ []string) error { return c.Help() },
	}
	c.AddCommand(getCommand("Same as flotilla get"), applyCommand("Same as flotilla apply"))
	for _, sub := range c.Commands() {
		sub.Args = ignoreArguments
	}
	return c
}

// ignoreArguments warns of positional arguments, for commands that a release has let take any.
func ignoreArguments(c *cobra.Command, args []string) error {
	if len(args) > 0 {
		warnf(c, "%s takes no arguments, and ignores %q", c.CommandPath(), args)
	}
	return nil
}

func tokenCommand() *cobra.Command {
	c := &cobra.Command{
		Use:   "token",
		Short: "Revoke the tokens issued to clients",
		Args:  noArguments,
		RunE:  func(c *cobra.Command, _ []string) error { return c.Help() },
	}
	c.AddCommand(revokeAllTokensCommand("revoke-all", "Revoke all issued tokens; clients with a stored password log in again automatically"))
	return c
}

func revokeAllTokensCommand(name, short string) *cobra.Command {
	var r remote
	var asJSON bool
	c := &cobra.Command{
		Use:   name,
		Short: short,
		Long: `Revoke all tokens that the registry has issued, and end all web sessions.
Clients with a stored password log in again automatically.`,
		Args: noArguments,
		RunE: func(c *cobra.Command, _ []string) error {
			done, err := r.client().RevokeTokens(c.Context())
			if err != nil {
				return err
			}
			return reportChange(c, asJSON, change{Everywhere: done.Everywhere}, "all tokens and web sessions were revoked")
		},
	}
	r.addFlags(c)
	addJSONFlag(c, &asJSON)
	return c
}
