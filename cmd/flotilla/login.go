package main

import (
	"bufio"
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

// login is an account of a mesh, with what it takes to reach it.
type login struct {
	Account   string `json:"account"`
	Password  string `json:"password"`
	CA        string `json:"ca,omitempty"`
	Plaintext bool   `json:"plaintext,omitempty"`
}

// logins is what `flotilla login` has stored, in a file that only its user can read.
type logins struct {
	Server string           `json:"server"` // the last one, which commands ask by default
	Logins map[string]login `json:"logins"` // by server, as origin returns it
}

func loginsFile() (string, error) {
	dir, err := os.UserConfigDir()
	return filepath.Join(dir, "flotilla", "logins.json"), err
}

// readLogins returns no logins where there is no file, or no place for one.
func readLogins() (l logins, err error) {
	l.Logins = map[string]login{}
	name, err := loginsFile()
	if err != nil { // a service has no home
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
		l.Logins = map[string]login{}
	}
	return l, nil
}

func (l logins) write() error {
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
	return durable.WriteFile(name, b) // which makes it with mode 0600
}

// origin is a server's scheme, host and port, by which logins are found.
func origin(server string) string {
	u, err := url.Parse(withScheme(server))
	if err != nil {
		return server
	}
	return u.Scheme + "://" + strings.ToLower(u.Host)
}

// useLogin has r ask the server that was logged in to, unless the command line or the
// environment name another, and with that account. Where the mesh's secret is, nothing
// changes: a script there must not ask another mesh, nor lose a right, since its user
// has logged in somewhere.
func (r *remote) useLogin(said func(flag string) bool) error {
	all, err := readLogins()
	if r.operator = said("secret-file") || readable(r.secretFile); r.operator {
		if err == nil && all.Server != "" && origin(all.Server) != origin(r.server) && !said("server") && !said("secret-file") {
			r.warnings.say(fmt.Sprintf("asking the node on this machine, because %s is here; your login to %s is not used", r.secretFile, origin(all.Server)))
		}
		return nil
	}
	if err != nil {
		return err
	}
	if !said("server") && all.Server != "" {
		r.server = all.Server
	}
	if l, ok := all.Logins[origin(r.server)]; ok {
		r.login = &l
		r.plaintext = r.plaintext || l.Plaintext
		if !said("ca") {
			r.ca = l.CA
		}
	}
	return nil
}

func readable(file string) bool {
	f, err := os.Open(file)
	if err != nil {
		return false
	}
	_ = f.Close()
	return true
}

// secured returns the server as docker login takes it: without a scheme, it uses TLS, unless a
// password may be shown to it without.
func (r *remote) secured() string {
	u, err := url.Parse(withScheme(r.server))
	if err != nil || strings.Contains(r.server, "://") || r.private(u) == nil {
		return r.server
	}
	return "https://" + r.server
}

func loginCommand() *cobra.Command {
	var r remote
	var stdin, asJSON bool
	account := ""
	c := &cobra.Command{
		Use:   "login [SERVER]",
		Short: "Log in to a mesh with an account, for all further commands",
		Long: `Log in to a mesh with an account, for all further commands. They then ask this
server, and do what the account may do: an administrator needs no copy of the mesh's
secret. The account and its password are stored in a file that only you can read, until
flotilla logout.`,
		Example: `  flotilla login https://registry.example --user ann`,
		Args:    atMostOne("server"),
		RunE: func(c *cobra.Command, args []string) error {
			if len(args) > 0 {
				r.server = args[0]
			}
			if err := r.checkPasswordEncoding(); err != nil {
				return err
			}
			if r.server = r.secured(); !strings.Contains(r.server, "://") && requiresTLS(c.Context(), origin(r.server)) {
				r.server = "https://" + r.server
			}
			server := origin(r.server)
			u, err := url.Parse(withScheme(r.server))
			if err != nil || u.Host == "" {
				return usageError{errors.New("the server must be HOST:PORT, or a URL such as https://registry.example")}
			}
			if account == "" {
				account = u.User.Username()
			}
			if err := r.private(u); err != nil { // before anything is asked or sent
				return err
			}
			password, err := askLogin(c, &account, stdin)
			if err != nil {
				return err
			}
			secret := r.secretFile
			r.server, r.secretFile = server, ""
			r.login = &login{Account: account, Password: password, Plaintext: r.plaintext}
			if r.ca != "" {
				if r.login.CA, err = filepath.Abs(r.ca); err != nil {
					return err
				}
			}
			if err := r.tryLogin(c); err != nil {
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
			err = show(c, asJSON, loggedIn{server, account}, func(out io.Writer, l loggedIn) error {
				_, err := fmt.Fprintf(out, "logged in to %s as %s\n", l.Server, l.Account)
				return err
			})
			if c.Flags().Changed("secret-file") || readable(secret) {
				fmt.Fprintf(c.ErrOrStderr(), "commands that find the secret of a mesh, as here in %s, use that instead\n", secret)
			}
			return err
		},
	}
	r.flags(c)
	jsonFlag(c, &asJSON)
	c.PreRunE = func(c *cobra.Command, _ []string) error { // nothing of an earlier login
		return fromEnvironment(c.Flags(), []string{"server", "secret-file", "ca"})
	}
	c.Flags().StringVarP(&account, "user", "u", "", "name of the account (default: asks for it)")
	passwordFlag(c, &stdin)
	return c
}

// loggedIn is the account at a server that the commands use, or have used until now.
type loggedIn struct {
	Server  string `json:"server"`
	Account string `json:"account"`
}

// tryLogin proves that the mesh knows the account. One without accounts takes any
// password, so it is asked without one first.
func (r *remote) tryLogin(c *cobra.Command) error {
	open := *r
	open.login = nil
	if _, err := open.client().Status(c.Context()); err == nil {
		return errors.New("this mesh has no accounts, so there is nothing to log in with; flotilla user add makes the first")
	}
	_, err := r.client().Status(c.Context())
	return err
}

// askLogin asks for what the command line does not say.
func askLogin(c *cobra.Command, account *string, stdin bool) (password string, err error) {
	terminal := term.IsTerminal(int(os.Stdin.Fd()))
	if *account == "" {
		if stdin || !terminal {
			return "", usageError{errors.New("--user is required where there is no terminal to ask for it")}
		}
		fmt.Fprint(c.ErrOrStderr(), "Account: ")
		line, err := bufio.NewReader(io.LimitReader(os.Stdin, 1024)).ReadString('\n')
		if err != nil {
			return "", err
		}
		*account = strings.TrimSpace(line)
	}
	if stdin || !terminal {
		return readPassword(c, stdin)
	}
	fmt.Fprint(c.ErrOrStderr(), "Password: ")
	password, err = readHidden(c.Context(), int(os.Stdin.Fd()))
	fmt.Fprintln(c.ErrOrStderr())
	return password, err
}

func forgetLoginCommand() *cobra.Command {
	var asJSON bool
	c := &cobra.Command{
		Use:   "logout [SERVER]",
		Short: "Forget the account of flotilla login",
		Args:  atMostOne("server"),
		RunE: func(c *cobra.Command, args []string) error {
			all, err := readLogins()
			if err != nil {
				return err
			}
			server := all.Server
			if len(args) > 0 {
				server = origin(args[0])
				if _, ok := all.Logins[server]; !ok && !strings.Contains(args[0], "://") {
					server = origin("https://" + args[0])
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
				return fmt.Errorf("forget the login: %w", err)
			}
			return show(c, asJSON, loggedIn{server, old.Account}, func(out io.Writer, l loggedIn) error {
				_, err := fmt.Fprintf(out, "logged out of %s\n", l.Server)
				return err
			})
		},
	}
	jsonFlag(c, &asJSON)
	return c
}
