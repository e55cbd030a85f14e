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
	return c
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
