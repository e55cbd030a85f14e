package accesscmd

import (
	"github.com/spf13/cobra"

	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/cli"
)

// PolicyCommand builds the command "policy".
func PolicyCommand() *cobra.Command {
	c := &cobra.Command{
		Use:   "policy",
		Short: "Show or change the access policy and other mesh-wide configuration",
		Args:  cli.NoArguments,
		RunE:  func(c *cobra.Command, _ []string) error { return c.Help() },
	}
	c.AddCommand(GetCommand("Same as flotilla get"), ApplyCommand("Same as flotilla apply"))
	return c
}

// TokenCommand builds the command "token".
func TokenCommand() *cobra.Command {
	c := &cobra.Command{
		Use:   "token",
		Short: "Exchange a CI job's or pod's OIDC token for a password, or revoke the tokens issued to clients",
		Args:  cli.NoArguments,
		RunE:  func(c *cobra.Command, _ []string) error { return c.Help() },
	}
	c.AddCommand(cli.TokenExchangeCommand(), revokeAllTokensCommand())
	return c
}

func revokeAllTokensCommand() *cobra.Command {
	var r cli.Remote
	var asJSON bool
	c := &cobra.Command{
		Use:   "revoke-all",
		Short: "Revoke all issued tokens; clients with a stored password log in again automatically",
		Long: `Revoke all tokens that the registry has issued, and end all web sessions.
Clients with a stored password log in again automatically. Passwords from
flotilla token exchange end too.`,
		Args: cli.NoArguments,
		RunE: func(c *cobra.Command, _ []string) error {
			done, err := r.Client().RevokeTokens(c.Context())
			if err != nil {
				return err
			}
			return cli.ReportChange(c, asJSON, cli.Change{Everywhere: done.Everywhere}, "all tokens and web sessions were revoked")
		},
	}
	r.AddFlags(c)
	cli.AddJSONFlag(c, &asJSON)
	return c
}
