package accesscmd

import (
	"github.com/spf13/cobra"

	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/cli"
)

func userRevokeCommand() *cobra.Command {
	var r cli.Remote
	var asJSON bool
	c := &cobra.Command{
		Use:   "revoke NAME",
		Short: "Revoke the docker passwords and sessions of a user of single sign-on",
		Long: `Revoke all docker passwords, tokens and web sessions of a user of single sign-on.

The account stays. Its user can log in again through the identity provider, and create
new passwords. To deny someone all access, use flotilla user block.`,
		Args: cli.OneArgument("name"),
		RunE: func(c *cobra.Command, args []string) error {
			done, err := r.Client().RevokePasswords(c.Context(), args[0])
			if err == nil {
				err = cli.PrintChangeResult(c, asJSON, done, "the passwords and sessions of "+args[0]+" were revoked")
			}
			if err != nil {
				return err
			}
			return cli.WarnAndCheckPropagation(c, nil, done.Everywhere)
		},
	}
	r.AddFlags(c)
	cli.AddJSONFlag(c, &asJSON)
	return c
}
