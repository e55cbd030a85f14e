package cli

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"os"
	"strings"

	"github.com/spf13/cobra"
)

// These are the sources of a server and of credentials, beside the names of flags and variables.
const (
	sourceLogin    = "flotilla login"
	sourceArgument = "the argument"
	sourceMachine  = "this machine's node"
	sourceDefault  = "the default"
	sourceURL      = "the URL"
)

// readConnectionFlags sets the named flags from their variables, and records what has named each value.
func (r *Remote) readConnectionFlags(c *cobra.Command, names ...string) error {
	sources := map[string]string{}
	for _, name := range names {
		if c.Flags().Changed(name) {
			sources[name] = "--" + name
		} else if _, isSet := os.LookupEnv(EnvVarName(name)); isSet {
			sources[name] = EnvVarName(name)
		}
	}
	r.serverSource = sources["server"]
	r.secretSource = sources["secret-file"]
	r.caSource = sources["ca"]
	r.warnings = &warningPrinter{out: c.ErrOrStderr()}
	return SetFlagsFromEnv(c.Flags(), names)
}

// chooseTarget chooses the server and the login, for all commands. The server is that of the last login, unless
// something has named one, and the login is the one saved for that server. Saved logins are ignored on a machine that has
// the mesh's secret: a script there must not reach another mesh, or lose permissions, just because its user has logged
// in somewhere.
func (r *Remote) chooseTarget() error {
	all, err := readLogins()
	r.hasSecret = r.secretSource != "" || isReadable(r.SecretFile)
	if r.hasSecret {
		if err == nil && all.Server != "" && serverOrigin(all.Server) != serverOrigin(r.Server) && r.serverSource == "" && r.secretSource == "" {
			r.warnings.print(fmt.Sprintf("using the node on this machine, because %s exists; your login to %s is not used", r.SecretFile, serverOrigin(all.Server)))
		}
		return nil
	}
	if err != nil {
		return err
	}
	if r.serverSource == "" && all.Server != "" {
		r.Server = all.Server
		r.serverSource = sourceLogin
	}
	r.loginOrigin, r.login = all.find(r.Server)
	if r.login == nil {
		return nil
	}
	if !strings.Contains(r.Server, "://") && strings.HasPrefix(r.loginOrigin, "https://") {
		r.Server = "https://" + r.Server
	}
	r.plaintext = r.plaintext || r.login.Plaintext
	if r.caSource == "" {
		r.CA = r.login.CA
	}
	return nil
}

// SwitchServer makes host the server, with the login that is saved for it. It forgets the mesh's secret unless
// keepsSecret is set, because another registry could use a token that is made from it.
func (r *Remote) SwitchServer(host string, keepsSecret bool) {
	if r.login != nil && r.caSource == "" {
		r.CA = ""
	}
	if r.login != nil && r.login.Plaintext {
		r.plaintext = false
	}
	r.Server = host
	r.serverSource = sourceArgument
	r.login = nil
	r.NeedsTLSProbe = false
	if !keepsSecret {
		r.ignoreSecret()
		_ = r.chooseTarget() // without the file there is no login
	}
}

func (r *Remote) ignoreSecret() {
	r.SecretFile = ""
	r.secretSource = ""
}

// chooseDefaultTarget returns the connection of a command that is given no flags.
func chooseDefaultTarget(ctx context.Context) (*Remote, error) {
	r := new(Remote)
	c := new(cobra.Command)
	c.SetContext(ctx)
	c.SetErr(io.Discard)
	r.AddFlags(c)
	return r, c.PreRunE(c, nil)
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

// target says where a command sends its requests, as whom, and why. It is the JSON output of whoami.
type target struct {
	Server            string `json:"server"`
	ServerSource      string `json:"serverSource"`
	Account           string `json:"account,omitempty"`
	SecretFile        string `json:"secretFile,omitempty"`
	CredentialsSource string `json:"credentialsSource,omitempty"`
}

func (r *Remote) describeTarget() target {
	t := target{Server: removeAccount(WithScheme(r.Server)), ServerSource: cmp.Or(r.serverSource, sourceDefault)}
	if r.IsLocalNode() {
		t.ServerSource = sourceMachine
	}
	config := r.ClientConfig()
	account, _ := r.findOwnCredentials()
	switch {
	case config.Token != nil && isReadable(r.SecretFile):
		t.SecretFile = r.SecretFile
		t.CredentialsSource = cmp.Or(r.secretSource, sourceMachine)
	case config.Account != "":
		t.Account = config.Account
		t.CredentialsSource = sourceLogin
	case account != "":
		t.Account = account
		t.CredentialsSource = sourceURL
	}
	return t
}

// String returns one line, which has no password.
func (t target) String() string {
	who := "no account"
	if t.SecretFile != "" {
		who = fmt.Sprintf("the mesh's secret %s (from %s)", t.SecretFile, t.CredentialsSource)
	} else if t.Account != "" {
		who = fmt.Sprintf("account %s (from %s)", t.Account, t.CredentialsSource)
	}
	return QuoteIfUnprintable(fmt.Sprintf("server %s (from %s), %s", t.Server, t.ServerSource, who))
}

type remoteKey struct{}

// RemoteOf returns the connection that the PreRunE of c has prepared, or nil if c has none.
func RemoteOf(c *cobra.Command) *Remote {
	if c.Context() == nil {
		return nil
	}
	r, _ := c.Context().Value(remoteKey{}).(*Remote)
	return r
}

// PrintTarget names the server and the account of c on standard error.
func PrintTarget(c *cobra.Command) {
	if r := RemoteOf(c); r != nil {
		fmt.Fprintln(c.ErrOrStderr(), r.describeTarget())
	}
}
