package cli

import (
	"bufio"
	"cmp"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"strings"

	"github.com/spf13/cobra"
	"golang.org/x/term"

	"github.com/flotilla-registry/flotilla/api/client"
)

// LoginCommand returns the command login.
func LoginCommand() *cobra.Command {
	var r Remote
	var stdin, asJSON bool
	account := ""
	c := &cobra.Command{
		Use:   "login [SERVER]",
		Short: "Log in to a mesh or switch to a saved login, for later commands",
		Long: `Log in to a mesh. Later commands use this server and account, so an administrator
needs no copy of the mesh's secret. The account and its password are stored in a file
that only you can read, until you run flotilla logout.

Each server has one saved login. While it works, the command switches to it and asks for
no password, unless --username names another account. flotilla logins lists them.

--server and FLOTILLA_SERVER take precedence over the server of the last login, and the
mesh's secret over any login. flotilla whoami shows what commands use.`,
		Example: `  flotilla login https://registry.example --username ann
  flotilla login https://staging.example    # switch to a saved login`,
		Args: AtMostOneArgument("server"),
		RunE: func(c *cobra.Command, args []string) error {
			if len(args) > 0 {
				if r.serverSource == "--server" && r.Server != args[0] {
					Warnf(c, "--server is ignored, because the argument names the server")
				}
				r.Server = args[0]
			}
			r.serverSource = sourceArgument // the last login does not choose where the next password goes
			r.ignoreSecret()
			if err := r.logIn(c, account, stdin); err != nil {
				return err
			}
			if err := r.saveLogin(); err != nil {
				return fmt.Errorf("store the login: %w", err)
			}
			err := PrintResult(c, asJSON, loginResult{r.loginOrigin, r.login.Account}, func(out io.Writer, l loginResult) error {
				_, err := fmt.Fprintf(out, "logged in to %s as %s\n", l.Server, l.Account)
				return err
			})
			return cmp.Or(err, r.warnIfLoginIsOverridden(c))
		},
	}
	r.AddFlags(c)
	AddJSONFlag(c, &asJSON)
	c.PreRunE = func(c *cobra.Command, _ []string) error { return r.readConnectionFlags(c, "server", "ca") }
	c.Flags().StringVarP(&account, "username", "u", "", "account name (default: that of the saved login, or prompt for it)")
	AddFlagAlias(c.Flags(), "user", "username")
	AddPasswordStdinFlag(c, &stdin)
	return c
}

// logIn sets r.login to a login that the server has accepted: the saved one, or else one that the user enters.
func (r *Remote) logIn(c *cobra.Command, account string, readsStdin bool) error {
	if err := r.checkPasswordEncoding(); err != nil {
		return err
	}
	u, err := url.Parse(WithScheme(r.Server))
	if err != nil || u.Host == "" {
		return NewUsageError(errors.New("the server must be HOST:PORT, or a URL such as https://registry.example"))
	}
	account = cmp.Or(account, u.User.Username())
	saved := *r
	if err := saved.chooseTarget(); err != nil {
		return err
	}
	if saved.login != nil && !readsStdin && (account == "" || account == saved.login.Account) {
		saved.Server = saved.loginOrigin
		err := saved.verifyLoginWithFallbackCA(c, saved.login.CA)
		if err == nil {
			*r = saved
			return nil
		}
		if !IsInteractive(c) {
			return fmt.Errorf("the saved login of %s failed: %w; to replace it, use --username and --password-stdin", saved.login.Account, err)
		}
		Warnf(c, "the saved login of %s failed: %v", saved.login.Account, err)
	}
	if err := r.enterLogin(c, account, readsStdin); err != nil {
		return err
	}
	if saved.login == nil || serverOrigin(saved.Server) != r.Server {
		return explainOuterSpace(r.verifyLogin(c), r.login.Password)
	}
	r.loginOrigin = saved.loginOrigin
	return explainOuterSpace(r.verifyLoginWithFallbackCA(c, saved.login.CA), r.login.Password)
}

// explainOuterSpace adds a likely cause to a refused login. A password may have such a space, but a robot's secret has none.
func explainOuterSpace(err error, password string) error {
	if client.StatusCode(err) != http.StatusUnauthorized || password == strings.TrimSpace(password) {
		return err
	}
	return fmt.Errorf("%w; the password begins or ends with a space, as after \"echo SECRET > file\" on Windows", err)
}

// enterLogin settles the server's scheme, and sets r.login to what the user enters.
func (r *Remote) enterLogin(c *cobra.Command, account string, readsStdin bool) error {
	r.Server = r.serverWithDefaultTLS()
	if !strings.Contains(r.Server, "://") && RequiresTLS(c.Context(), serverOrigin(r.Server)) {
		r.Server = "https://" + r.Server
	}
	r.Server = serverOrigin(r.Server)
	r.loginOrigin = r.Server
	u, err := url.Parse(r.Server)
	if err != nil {
		return NewUsageError(err)
	}
	if err := r.CheckPasswordTransport(u); err != nil { // before the password is asked for or sent
		return err
	}
	password, err := promptCredentials(c, &account, readsStdin)
	r.login = &savedLogin{Account: account, Password: password}
	return err
}

// verifyLoginWithFallbackCA verifies the login. If the certificate's authority is unknown and --ca was not given, it
// changes r.CA to the file that was saved for this server, and tries again.
func (r *Remote) verifyLoginWithFallbackCA(c *cobra.Command, saved string) error {
	err := r.verifyLogin(c)
	if !errors.As(err, new(x509.UnknownAuthorityError)) || r.caSource == "--ca" || saved == "" || saved == r.CA {
		return err
	}
	r.CA = saved
	r.caSource = ""
	return r.verifyLogin(c)
}

// saveLogin stores r.login with the flags that it needs, and makes its server the default.
func (r *Remote) saveLogin() error {
	all, err := readLogins()
	if err != nil {
		return err
	}
	r.login.Plaintext = r.plaintext
	if r.CA != "" {
		if r.login.CA, err = filepath.Abs(r.CA); err != nil {
			return err
		}
	}
	if old, ok := all.Logins[r.loginOrigin]; ok && old.Account != r.login.Account {
		r.Warn("this replaces the saved login of " + old.Account + " for this server")
	}
	all.Server = r.loginOrigin
	all.Logins[r.loginOrigin] = *r.login
	return all.write()
}

// warnIfLoginIsOverridden names what keeps later commands from using the login that r has saved.
func (r *Remote) warnIfLoginIsOverridden(c *cobra.Command) error {
	later, err := chooseDefaultTarget(c.Context())
	if err != nil {
		Warnf(c, "later commands will fail: %v", err)
		return nil
	}
	all, err := readLogins()
	origin, _ := all.find(later.Server)
	t := later.describeTarget()
	if t.ServerSource == EnvVarName("server") && origin != r.loginOrigin {
		Warnf(c, "commands still go to %s, because FLOTILLA_SERVER takes precedence; to use this login, run: unset FLOTILLA_SERVER", t.Server)
	} else if t.CredentialsSource == sourceURL {
		Warnf(c, "commands still use the account %s in FLOTILLA_SERVER; to use this login, run: unset FLOTILLA_SERVER", t.Account)
	}
	if later.secretSource != "" {
		Warnf(c, "commands ignore all logins while FLOTILLA_SECRET_FILE is set (to %q); to use this login, run: unset FLOTILLA_SECRET_FILE", later.SecretFile)
	} else if later.hasSecret {
		fmt.Fprintf(c.ErrOrStderr(), "note: %s holds the secret of a mesh; commands on this machine use that instead of the login\n", later.SecretFile)
	}
	if later.caSource != "" && !isSameFile(later.CA, r.CA) {
		Warnf(c, "commands trust %q and not the CA of this login, because FLOTILLA_CA takes precedence; run: unset FLOTILLA_CA", later.CA)
	}
	return err
}

// serverWithDefaultTLS returns r.server with https:// added if it has no scheme, as docker login does. The
// address stays unchanged if sending a password there over plain HTTP is allowed.
func (r *Remote) serverWithDefaultTLS() string {
	u, err := url.Parse(WithScheme(r.Server))
	if err != nil || strings.Contains(r.Server, "://") || r.CheckPasswordTransport(u) == nil {
		return r.Server
	}
	return "https://" + r.Server
}

// loginResult is the JSON output of login and logout.
type loginResult struct {
	Server  string `json:"server"`
	Account string `json:"account"`
}

// verifyLogin checks that the mesh accepts the account. A mesh without accounts accepts any
// password, so the first request is sent without one.
func (r *Remote) verifyLogin(c *cobra.Command) error {
	anonymous := *r
	anonymous.login = nil
	if _, err := anonymous.Client().Status(c.Context()); err == nil {
		return errors.New("this mesh has no accounts, so no login is needed; flotilla user add NAME --admin creates the first account")
	}
	_, err := r.Client().Status(c.Context())
	return err
}

// promptCredentials prompts for the account if it is empty, and reads the password.
func promptCredentials(c *cobra.Command, account *string, stdin bool) (password string, err error) {
	terminal := term.IsTerminal(int(os.Stdin.Fd()))
	if *account == "" {
		if stdin || !terminal {
			return "", NewUsageError(errors.New("--username is required with --password-stdin, or without a terminal"))
		}
		fmt.Fprint(c.ErrOrStderr(), "Account: ")
		line, err := bufio.NewReader(io.LimitReader(os.Stdin, 1024)).ReadString('\n')
		if err != nil {
			return "", err
		}
		*account = strings.TrimSpace(line)
	}
	if stdin || !terminal {
		return ReadPassword(c, stdin)
	}
	fmt.Fprint(c.ErrOrStderr(), "Password: ")
	password, err = readWithoutEcho(c.Context(), int(os.Stdin.Fd()))
	fmt.Fprintln(c.ErrOrStderr())
	return password, err
}

// LogoutCommand returns the command logout.
func LogoutCommand() *cobra.Command {
	var r Remote
	var asJSON bool
	c := &cobra.Command{
		Use:   "logout [SERVER]",
		Short: "Remove a saved login",
		Long:  "Remove the saved login for SERVER. The default is the server in FLOTILLA_SERVER, or else\nthat of the last login.",
		Args:  AtMostOneArgument("server"),
		RunE: func(c *cobra.Command, args []string) error {
			if len(args) > 0 {
				r.Server = args[0]
				r.serverSource = sourceArgument
			} else if server := trimQuotes(strings.TrimSpace(os.Getenv(EnvVarName("server")))); server != "" {
				r.Server = server
				r.serverSource = EnvVarName("server")
			}
			defer warnOfOtherCredentials(c)
			all, err := readLogins()
			switch err = cmp.Or(err, r.chooseTarget()); {
			case err != nil:
				return err
			case r.serverSource == "":
				return errors.New("you are not logged in to a default server; flotilla logins lists the saved logins")
			case r.login == nil:
				return fmt.Errorf("you are not logged in to %s (from %s); flotilla logins lists the saved logins", removeAccount(r.Server), r.serverSource)
			}
			delete(all.Logins, r.loginOrigin)
			if all.Server == r.loginOrigin {
				all.Server = ""
			}
			if err := all.write(); err != nil {
				return fmt.Errorf("remove the login: %w", err)
			}
			return PrintResult(c, asJSON, loginResult{r.loginOrigin, r.login.Account}, func(out io.Writer, l loginResult) error {
				_, err := fmt.Fprintf(out, "logged out of %s\n", l.Server)
				return err
			})
		},
	}
	AddJSONFlag(c, &asJSON)
	return c
}

// warnOfOtherCredentials names credentials that commands use, and that no logout can remove.
func warnOfOtherCredentials(c *cobra.Command) {
	later, err := chooseDefaultTarget(c.Context())
	if t := later.describeTarget(); err == nil && t.CredentialsSource != "" && t.CredentialsSource != sourceLogin {
		Warnf(c, "commands still use %s", t)
	}
}
