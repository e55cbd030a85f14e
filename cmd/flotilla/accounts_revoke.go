package main

import "github.com/spf13/cobra"

func userRevokeCommand() *cobra.Command {
	var r remote
	var asJSON bool
	c := &cobra.Command{
		Use:   "revoke NAME",
		Short: "Revoke the docker passwords and sessions of a user of single sign-on",
		Long: `Revoke all docker passwords, tokens and web sessions of a user of single sign-on.

The account stays. Its user can log in again through the identity provider, and create
new passwords. To shut someone out, disable them at the provider as well.`,
		Args: oneArgument("name"),
		RunE: func(c *cobra.Command, args []string) error {
			done, err := r.client().RevokePasswords(c.Context(), args[0])
			if err == nil {
				err = printChangeResult(c, asJSON, done, "the passwords and sessions of "+args[0]+" were revoked")
			}
			if err != nil {
				return err
			}
			return warnAndCheckPropagation(c, nil, done.Everywhere)
		},
	}
	r.addFlags(c)
	addJSONFlag(c, &asJSON)
	return c
}
