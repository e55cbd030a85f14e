package cli

import (
	"bufio"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net/url"
	"os"
	"path/filepath"
	"strings"

	"github.com/spf13/cobra"
	"golang.org/x/term"

	"github.com/flotilla-registry/flotilla/node/durable"
)

// savedLogin is an account of a mesh, with the connection flags that were given at login.
type savedLogin struct {
	Account   string `json:"account"`
	Password  string `json:"password"`
	CA        string `json:"ca,omitempty"`
	Plaintext bool   `json:"plaintext,omitempty"`
}

// savedLogins is the file that `flotilla login` writes. Only its owner can read it.
type savedLogins struct {
	Server string                `json:"server"` // the most recent login, which is the default server
	Logins map[string]savedLogin `json:"logins"` // keyed by serverOrigin
}

func loginsFile() (string, error) {
	dir, err := os.UserConfigDir()
	return filepath.Join(dir, "flotilla", "logins.json"), err
}

// readLogins returns an empty set if the file or the user's config directory does not exist.
func readLogins() (l savedLogins, err error) {
	l.Logins = map[string]savedLogin{}
	name, err := loginsFile()
	if err != nil { // a service may have no home directory
		return l, nil
	}
	b, err := os.ReadFile(name)
	if errors.Is(err, fs.ErrNotExist) {
		return l, nil
	}
	if err == nil {
		err = json.Unmarshal(b, &l)
	}
	if err != nil {
		return l, fmt.Errorf("read %s: %w; delete the file and log in again", name, err)
	}
	if l.Logins == nil {
		l.Logins = map[string]savedLogin{}
	}
	return l, nil
}

func (l savedLogins) write() error {
	name, err := loginsFile()
	if err != nil {
		return err
	}
	b, err := json.MarshalIndent(l, "", "  ")
	if err != nil {
		return err
	}
	if err := os.MkdirAll(filepath.Dir(name), 0o700); err != nil {
		return err
	}
	return durable.WriteFile(name, b) // creates the file with mode 0600
}

// serverOrigin returns the scheme, host and port of a server, which is the key of its saved login.
func serverOrigin(server string) string {
	u, err := url.Parse(WithScheme(server))
	if err != nil {
		return server
	}
	return u.Scheme + "://" + strings.ToLower(u.Host)
}

// applySavedLogin switches to the saved server, unless a flag or environment variable names a server, and
// uses the account saved for the chosen server. Saved logins are ignored on a machine that has the mesh's
// secret: a script there must not reach another mesh, or lose permissions, just because its user has logged
// in somewhere.
func (r *Remote) applySavedLogin(isFlagSet func(flag string) bool) error {
	all, err := readLogins()
	r.hasSecret = isFlagSet("secret-file") || isReadable(r.SecretFile)
	if r.hasSecret {
		if err == nil && all.Server != "" && serverOrigin(all.Server) != serverOrigin(r.Server) && !isFlagSet("server") && !isFlagSet("secret-file") {
			r.warnings.print(fmt.Sprintf("using the node on this machine, because %s exists; your login to %s is not used", r.SecretFile, serverOrigin(all.Server)))
		}
		return nil
	}
	if err != nil {
		return err
	}
	if !isFlagSet("server") && all.Server != "" {
		r.Server = all.Server
	}
	if l, ok := all.Logins[serverOrigin(r.Server)]; ok {
		r.login = &l
		r.plaintext = r.plaintext || l.Plaintext
		if !isFlagSet("ca") {
			r.CA = l.CA
		}
	}
	return nil
}

// SwitchServer makes host the server, with the login that is saved for it. It forgets the mesh's secret unless
// keepsSecret is set, because another registry could use a token that is made from it.
func (r *Remote) SwitchServer(host string, keepsSecret bool) {
	if r.login != nil && r.CA == r.login.CA {
		r.CA = ""
	}
	if r.login != nil && r.login.Plaintext {
		r.plaintext = false
	}
	r.Server = host
	r.login = nil
	r.NeedsTLSProbe = false
	if keepsSecret {
		return
	}
	r.SecretFile = ""
	all, _ := readLogins() // without the file there is no login
	for _, origin := range []string{serverOrigin(host), serverOrigin("https://" + host)} {
		if l, ok := all.Logins[origin]; ok {
			r.login, r.CA, r.plaintext = &l, cmp.Or(r.CA, l.CA), r.plaintext || l.Plaintext
		}
	}
}

// UsesLoginOf reports whether requests are sent with the saved login of this account.
func (r *Remote) UsesLoginOf(account string) bool {
	return r.login != nil && r.login.Account == account
}

func isReadable(file string) bool {
	f, err := os.Open(file)
	if err != nil {
		return false
	}
	_ = f.Close()
	return true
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

// LoginCommand returns the command login.
func LoginCommand() *cobra.Command {
	var r Remote
	var stdin, asJSON bool
	account := ""
	c := &cobra.Command{
		Use:   "login [SERVER]",
		Short: "Log in to a mesh, and use that account for later commands",
		Long: `Log in to a mesh. Later commands use this server and account, so an administrator
needs no copy of the mesh's secret. The account and its password are stored in a file
that only you can read, until you run flotilla logout.`,
		Example: `  flotilla login https://registry.example --username ann`,
		Args:    AtMostOneArgument("server"),
		RunE: func(c *cobra.Command, args []string) error {
			if len(args) > 0 {
				r.Server = args[0]
			}
			if err := r.checkPasswordEncoding(); err != nil {
				return err
			}
			r.Server = r.serverWithDefaultTLS()
			if !strings.Contains(r.Server, "://") && RequiresTLS(c.Context(), serverOrigin(r.Server)) {
				r.Server = "https://" + r.Server
			}
			server := serverOrigin(r.Server)
			u, err := url.Parse(WithScheme(r.Server))
			if err != nil || u.Host == "" {
				return NewUsageError(errors.New("the server must be HOST:PORT, or a URL such as https://registry.example"))
			}
			if account == "" {
				account = u.User.Username()
			}
			if err := r.CheckPasswordTransport(u); err != nil { // before the password is asked for or sent
				return err
			}
			password, err := promptCredentials(c, &account, stdin)
			if err != nil {
				return err
			}
			secret := r.SecretFile
			r.Server = server
			r.SecretFile = ""
			r.login = &savedLogin{Account: account, Password: password, Plaintext: r.plaintext}
			if r.CA != "" {
				if r.login.CA, err = filepath.Abs(r.CA); err != nil {
					return err
				}
			}
			if err := r.verifyLogin(c); err != nil {
				return err
			}
			all, err := readLogins()
			if err != nil {
				return err
			}
			all.Server, all.Logins[server] = server, *r.login
			if err := all.write(); err != nil {
				return fmt.Errorf("store the login: %w", err)
			}
			err = PrintResult(c, asJSON, loginResult{server, account}, func(out io.Writer, l loginResult) error {
				_, err := fmt.Fprintf(out, "logged in to %s as %s\n", l.Server, l.Account)
				return err
			})
			if c.Flags().Changed("secret-file") || isReadable(secret) {
				fmt.Fprintf(c.ErrOrStderr(), "note: %s holds the secret of a mesh; commands on this machine use that instead of the login\n", secret)
			}
			return err
		},
	}
	r.AddFlags(c)
	AddJSONFlag(c, &asJSON)
	c.PreRunE = func(c *cobra.Command, _ []string) error { // unlike other commands, ignore saved logins
		return SetFlagsFromEnv(c.Flags(), []string{"server", "secret-file", "ca"})
	}
	c.Flags().StringVarP(&account, "username", "u", "", "account name (default: prompt for it)")
	AddFlagAlias(c.Flags(), "user", "username")
	AddPasswordStdinFlag(c, &stdin)
	return c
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
		return errors.New("this mesh has no accounts, so no login is needed; flotilla user add creates the first account")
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
	var asJSON bool
	c := &cobra.Command{
		Use:   "logout [SERVER]",
		Short: "Remove a saved login",
		Args:  AtMostOneArgument("server"),
		RunE: func(c *cobra.Command, args []string) error {
			all, err := readLogins()
			if err != nil {
				return err
			}
			server := all.Server
			if len(args) > 0 {
				server = serverOrigin(args[0])
				if _, ok := all.Logins[server]; !ok && !strings.Contains(args[0], "://") {
					server = serverOrigin("https://" + args[0])
				}
			}
			old, ok := all.Logins[server]
			if !ok {
				return errors.New("you are not logged in there")
			}
			delete(all.Logins, server)
			if all.Server == server {
				all.Server = ""
			}
			if err := all.write(); err != nil {
				return fmt.Errorf("remove the login: %w", err)
			}
			return PrintResult(c, asJSON, loginResult{server, old.Account}, func(out io.Writer, l loginResult) error {
				_, err := fmt.Fprintf(out, "logged out of %s\n", l.Server)
				return err
			})
		},
	}
	AddJSONFlag(c, &asJSON)
	return c
}
