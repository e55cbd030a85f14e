package cli

import (
	"cmp"
	"context"
	"errors"
	"io/fs"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/flotilla-registry/flotilla/api/client"
	"github.com/flotilla-registry/flotilla/internal/network"
	"github.com/flotilla-registry/flotilla/internal/outbound"
	"github.com/flotilla-registry/flotilla/node"
)

// Remote holds the connection flags and credentials of a command that talks to a node.
type Remote struct {
	Server        string
	SecretFile    string // source of the operator token; "" to send none
	plaintext     bool
	CA            string      // PEM file of trusted CAs; "" for the system's
	Insecure      bool        // skip verification of the node's certificate
	login         *savedLogin // saved account, used instead of the mesh's secret; nil if there is none
	loginOrigin   string      // the key of login among the saved logins
	hasSecret     bool        // the secret file is readable or was named; it takes precedence over an account in the URL
	NeedsTLSProbe bool        // the server is the default, local node, and has not been probed for TLS yet
	localAddress  string      // host and port from the settings of the node on this machine; see IsLocalNode

	// These say what has named a value, such as a flag or a variable. They are "" for a default.
	serverSource, secretSource, caSource string

	warnings *warningPrinter // nil discards warnings

	network    network.Network
	transports *transportCache // shared by copies; nil gives each request a connection of its own
}

// AddFlags adds the connection flags to c, and a PreRunE that completes them from the environment
// and the saved login.
func (r *Remote) AddFlags(c *cobra.Command) {
	r.transports = &transportCache{byKey: map[transportKey]*outbound.Transport{}}
	c.Flags().StringVar(&r.SecretFile, "secret-file", localSecretFile, "file with the mesh's secret, which authorises the command; if the default does not exist, the Linux package's file is used (env FLOTILLA_SECRET_FILE)")
	c.Flags().BoolVar(&r.plaintext, "plaintext", false, "allow sending credentials over plain HTTP to another machine")
	c.Flags().StringVar(&r.Server, "server", "http://127.0.0.1:5000", "URL of any node; the default follows the last flotilla login, or on a node its settings (env FLOTILLA_SERVER)")
	c.Flags().StringVar(&r.CA, "ca", "", "PEM file of the certificate authorities to trust in place of the login's or the system's (env FLOTILLA_CA)")
	c.Flags().BoolVar(&r.Insecure, "insecure-tls", false, "do not verify the node's certificate")
	// Only these flags are read from the environment. A flag such as --yes must be given each time.
	c.PreRunE = func(c *cobra.Command, _ []string) error {
		if err := r.readConnectionFlags(c, "server", "secret-file", "ca"); err != nil {
			return err
		}
		if !c.Flags().Changed("secret-file") {
			r.SecretFile = LocalOrServicePath(localSecretFile, filepath.Join(cmp.Or(os.Getenv("FLOTILLA_DATA"), packageDataDir), "mesh.secret"))
		}
		c.SetContext(context.WithValue(c.Context(), remoteKey{}, r))
		if err := r.chooseTarget(); err != nil {
			return err
		}
		r.NeedsTLSProbe = !c.Flags().Changed("server") && r.Server == c.Flags().Lookup("server").DefValue
		if r.login == nil {
			r.useLocalNode(c.Context(), c.Flags().Changed("secret-file"))
		}
		if _, err := url.Parse(WithScheme(r.Server)); err != nil {
			return r.checkPasswordEncoding()
		}
		return r.resolveRepositoryFlags(c)
	}
}

// Default locations for a node that was started by hand in the current directory.
const (
	LocalDataDir    = "./flotilla-data"
	localSecretFile = "flotilla-data/mesh.secret"
)

// LocalOrServicePath returns the path service if it exists and the path local does not, and otherwise returns
// local. An inaccessible path counts as existing, so that the later error names that path.
func LocalOrServicePath(local, service string) string {
	if _, err := os.Stat(local); !errors.Is(err, fs.ErrNotExist) {
		return local
	}
	if _, err := os.Stat(service); errors.Is(err, fs.ErrNotExist) {
		return local
	}
	return service
}

// Client returns an API client for the server.
func (r *Remote) Client() *client.Client { return client.New(r.ClientConfig()) }

// ClientConfig translates the flags and the stored login, and selects the credentials.
func (r *Remote) ClientConfig() client.Config {
	config := client.Config{
		Server: WithScheme(r.Server), AllowPlaintext: r.plaintext || r.IsLocalNode(), PingsWhenSilent: true,
		HTTPClient: r, OnWarning: r.warnings.printFirstFromNode, WrapError: r.addHint, OnProgress: newProgressPrinter(os.Stderr),
	}
	u, err := url.Parse(config.Server)
	switch hasAccount := err == nil && u.User != nil; {
	case hasAccount && !r.hasSecret:
	case r.login != nil:
		config.Account = r.login.Account
		config.Password = r.login.Password
	case r.SecretFile != "":
		config.Token = func() (string, error) { return node.OperatorToken(r.SecretFile, time.Now()) }
	}
	return config
}

// Do implements client.Doer. It probes for TLS and reads --ca only now, so that a command
// that sends no request needs neither a node nor that file.
func (r *Remote) Do(req *http.Request) (*http.Response, error) {
	r.ProbeTLS(req.Context())
	if strings.HasPrefix(r.Server, "https://") { // req may have been built before the probe
		req.URL.Scheme = "https"
	}
	transport, err := r.obtainTransport()
	if err != nil {
		return nil, err
	}
	return (&http.Client{Transport: transport}).Do(req)
}

// ProbeTLS switches the default server to HTTPS if it expects that. Its certificate is for the name that clients
// use, so it is not verified. That is safe: the port receives nothing that plain HTTP would not have sent to it.
func (r *Remote) ProbeTLS(ctx context.Context) {
	if !r.NeedsTLSProbe {
		return
	}
	r.NeedsTLSProbe = false
	if errors.Is(client.New(client.Config{Server: r.Server, HTTPClient: r}).Ping(ctx), client.ErrTLSRequired) {
		r.Server = "https" + strings.TrimPrefix(r.Server, "http")
		r.Insecure = true
	}
}

// RequiresTLS reports whether the port at an http:// URL answers that it expects TLS. Other
// errors are left to the command's own request, which reports them.
func RequiresTLS(ctx context.Context, server string) bool {
	return errors.Is(client.New(client.Config{Server: server, HTTPClient: &Remote{Server: server}}).Ping(ctx), client.ErrTLSRequired)
}

// checkPasswordEncoding refuses a server URL that may contain a password with unescaped characters. It must
// run before any other error can reveal a part of that password.
func (r *Remote) checkPasswordEncoding() error {
	if err := client.CheckPasswordEncoding(WithScheme(r.Server)); err != nil {
		return NewUsageError(err)
	}
	return nil
}

// DisplayServer returns the server's URL for messages, without a password.
func (r *Remote) DisplayServer() string {
	return cmp.Or(client.Redact(WithScheme(r.Server)), "the server")
}

// WithScheme adds http:// to a server that has no scheme.
func WithScheme(server string) string {
	if strings.Contains(server, "://") {
		return server
	}
	return "http://" + server
}

// CheckPasswordTransport refuses to send a password to u over plain HTTP on the network, unless
// --plaintext allows it.
func (r *Remote) CheckPasswordTransport(u *url.URL) error {
	if r.plaintext || r.IsLocalNode() || client.IsSecure(u) {
		return nil
	}
	return errPlaintextPassword
}

// Identify asks the server which mesh it belongs to, with a short timeout and no credentials.
func (r *Remote) Identify(ctx context.Context) (client.Identity, error) {
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	return r.Client().Identify(ctx)
}
