package main

import (
	"errors"
	"fmt"
	"net/url"

	"github.com/spf13/cobra"

	"github.com/flotilla-registry/flotilla/api/admin"
)

func passwordCommand() *cobra.Command {
	var r remote
	var stdin, asJSON bool
	c := &cobra.Command{
		Use:   "passwd",
		Short: "Change your own password",
		Long: `Change the password of the account from flotilla login, or of the account in the server's
URL. The command asks for the new password, and updates the saved login. Your tokens and
web sessions end, and other clients must log in again.`,
		Args: noArguments,
		RunE: func(c *cobra.Command, _ []string) error {
			account, old := r.findOwnCredentials()
			if account == "" {
				return usageError{errors.New("you are not logged in: run flotilla login first; an administrator sets another user's password with flotilla user rotate")}
			}
			if !stdin {
				fmt.Fprintf(c.ErrOrStderr(), "Enter the new password of %s.\n", account)
			}
			password, err := readPassword(c, stdin)
			if err != nil {
				return err
			}
			done, err := r.client().ChangePassword(c.Context(), admin.PasswordChange{Old: old, New: password})
			if err != nil {
				return err
			}
			if err := updateSavedPassword(serverOrigin(r.server), account, password); err != nil {
				return fmt.Errorf("the password was changed, but the saved login has the old one; run flotilla login: %w", err)
			}
			return reportChange(c, asJSON, change{Everywhere: done.Everywhere}, "the password of "+account+" was changed")
		},
	}
	r.addFlags(c)
	addJSONFlag(c, &asJSON)
	addPasswordStdinFlag(c, &stdin)
	c.PreRunE = func(c *cobra.Command, _ []string) error { // unlike other commands, ignore the mesh's secret, which is no account
		if err := setFlagsFromEnv(c.Flags(), []string{"server", "ca"}); err != nil {
			return err
		}
		if _, err := url.Parse(withScheme(r.server)); err != nil {
			return r.checkPasswordEncoding()
		}
		r.secretFile, r.warnings = "", &warningPrinter{out: c.ErrOrStderr()}
		return r.applySavedLogin(func(flag string) bool { return flag != "secret-file" && c.Flags().Changed(flag) })
	}
	return c
}

// findOwnCredentials returns the account with which the client logs in, or "" if there is none.
func (r *remote) findOwnCredentials() (account, password string) {
	if u, err := url.Parse(withScheme(r.server)); err == nil && u.User != nil {
		password, _ = u.User.Password()
		return u.User.Username(), password
	}
	if r.login != nil {
		return r.login.Account, r.login.Password
	}
	return "", ""
}

// updateSavedPassword replaces the password in the saved login for server, if the login belongs to account.
func updateSavedPassword(server, account, password string) error {
	all, err := readLogins()
	login := all.Logins[server]
	if err != nil || login.Account != account {
		return err
	}
	login.Password = password
	all.Logins[server] = login
	return all.write()
}
