package cli

import (
	"errors"
	"fmt"
	"net/url"

	"github.com/spf13/cobra"

	"github.com/flotilla-registry/flotilla/api/admin"
)

// PasswordCommand returns the command user passwd.
func PasswordCommand() *cobra.Command {
	var r Remote
	var stdin, asJSON bool
	c := &cobra.Command{
		Use:   "passwd",
		Short: "Change your own password",
		Long: `Change the password of the account from flotilla login, or of the account in the server's
URL. The command asks for the new password, and updates the saved login. Your tokens and
web sessions end, and other clients must log in again.`,
		Args: NoArguments,
		RunE: func(c *cobra.Command, _ []string) error {
			account, old := r.findOwnCredentials()
			if account == "" {
				return NewUsageError(errors.New("you are not logged in: run flotilla login first; an administrator sets another user's password with flotilla user rotate"))
			}
			if !stdin {
				fmt.Fprintf(c.ErrOrStderr(), "Enter the new password of %s.\n", account)
			}
			password, err := ReadPassword(c, stdin)
			if err != nil {
				return err
			}
			done, err := r.Client().ChangePassword(c.Context(), admin.PasswordChange{Old: old, New: password})
			if err != nil {
				return err
			}
			if err := updateSavedPassword(r.loginOrigin, account, password); err != nil {
				return fmt.Errorf("the password was changed, but the saved login has the old one; run flotilla login: %w", err)
			}
			return ReportChange(c, asJSON, Change{Everywhere: done.Everywhere}, "the password of "+account+" was changed")
		},
	}
	r.AddFlags(c)
	AddJSONFlag(c, &asJSON)
	AddPasswordStdinFlag(c, &stdin)
	c.PreRunE = func(c *cobra.Command, _ []string) error { // unlike other commands, ignore the mesh's secret, which is no account
		if err := r.readConnectionFlags(c, "server", "ca"); err != nil {
			return err
		}
		if _, err := url.Parse(WithScheme(r.Server)); err != nil {
			return r.checkPasswordEncoding()
		}
		r.ignoreSecret()
		return r.chooseTarget()
	}
	return c
}

// findOwnCredentials returns the account with which the client logs in, or "" if there is none.
func (r *Remote) findOwnCredentials() (account, password string) {
	if u, err := url.Parse(WithScheme(r.Server)); err == nil && u.User != nil {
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
