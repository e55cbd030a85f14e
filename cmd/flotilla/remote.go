package main

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io/fs"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/flotilla-registry/flotilla/api/client"
	"github.com/flotilla-registry/flotilla/node"
)

// remote holds the connection flags and credentials of a command that talks to a node.
type remote struct {
	server        string
	secretFile    string // source of the operator token; "" to send none
	plaintext     bool
	ca            string      // PEM file of trusted CAs; "" for the system's
	insecure      bool        // skip verification of the node's certificate
	login         *savedLogin // saved account, used instead of the mesh's secret; nil if there is none
	hasSecret     bool        // the secret file is readable or was named; it takes precedence over an account in the URL
	needsTLSProbe bool        // the server is the default, local node, and has not been probed for TLS yet

	warnings *warningPrinter // nil discards warnings
}

// addFlags adds the connection flags to c, and a PreRunE that completes them from the environment
// and the saved login.
func (r *remote) addFlags(c *cobra.Command) {
	c.Flags().StringVar(&r.secretFile, "secret-file", localSecretFile, "file with the mesh's secret, which authorises the command; if the default does not exist, the Linux package's file is used")
	c.Flags().BoolVar(&r.plaintext, "plaintext", false, "allow sending credentials over plain HTTP to another machine")
	c.Flags().StringVar(&r.server, "server", "http://127.0.0.1:5000", "URL of any node")
	c.Flags().StringVar(&r.ca, "ca", "", "PEM file of the certificate authorities to trust (default: the system's)")
	c.Flags().BoolVar(&r.insecure, "insecure-tls", false, "do not verify the node's certificate")
	// Only these flags are read from the environment. A flag such as --yes must be given each time.
	c.PreRunE = func(c *cobra.Command, _ []string) error {
		if err := setFlagsFromEnv(c.Flags(), []string{"server", "secret-file", "ca"}); err != nil {
			return err
		}
		if !c.Flags().Changed("secret-file") {
			r.secretFile = localOrServicePath(localSecretFile, filepath.Join(serviceDataDir(), "mesh.secret"))
		}
		r.warnings = &warningPrinter{out: c.ErrOrStderr()}
		if err := r.applySavedLogin(c.Flags().Changed); err != nil {
			return err
		}
		r.needsTLSProbe = !c.Flags().Changed("server") && r.server == c.Flags().Lookup("server").DefValue
		if _, err := url.Parse(withScheme(r.server)); err != nil {
			return r.checkPasswordEncoding()
		}
		return nil
	}
}

// Default locations for a node that was started by hand in the current directory.
const (
	localDataDir    = "./flotilla-data"
	localSecretFile = "flotilla-data/mesh.secret"
)

// serviceDataDir returns the data directory of a node that runs from a Linux package or in this
// container.
func serviceDataDir() string { return cmp.Or(os.Getenv("FLOTILLA_DATA"), "/var/lib/flotilla") }

// localOrServicePath returns the path service if it exists and the path local does not, and otherwise returns
// local. An inaccessible path counts as existing, so that the later error names that path.
func localOrServicePath(local, service string) string {
	if _, err := os.Stat(local); !errors.Is(err, fs.ErrNotExist) {
		return local
	}
	if _, err := os.Stat(service); errors.Is(err, fs.ErrNotExist) {
		return local
	}
	return service
}

// client returns an API client for the server.
func (r *remote) client() *client.Client { return client.New(r.clientConfig()) }

// clientConfig translates the flags and the stored login, and selects the credentials.
func (r *remote) clientConfig() client.Config {
	config := client.Config{
		Server: withScheme(r.server), AllowPlaintext: r.plaintext,
		HTTPClient: r, OnWarning: r.warnings.printFirstFromNode, WrapError: r.addHint, OnProgress: newProgressPrinter(os.Stderr),
	}
	u, err := url.Parse(config.Server)
	switch hasAccount := err == nil && u.User != nil; {
	case hasAccount && !r.hasSecret:
	case r.login != nil:
		config.Account, config.Password = r.login.Account, r.login.Password
	case r.secretFile != "":
		config.Token = func() (string, error) { return node.OperatorToken(r.secretFile, time.Now()) }
	}
	return config
}

// Do implements client.Doer. It probes for TLS and reads --ca only now, so that a command
// that sends no request needs neither a node nor that file.
func (r *remote) Do(req *http.Request) (*http.Response, error) {
	if r.needsTLSProbe {
		r.needsTLSProbe = false
		// The certificate is for the name that clients use, so it is not verified. That is
		// safe: the port receives nothing that plain HTTP would not have sent to it.
		if requiresTLS(req.Context(), r.server) {
			r.server, r.insecure = "https"+strings.TrimPrefix(r.server, "http"), true
		}
	}
	if strings.HasPrefix(r.server, "https://") { // req may have been built before the probe
		req.URL.Scheme = "https"
	}
	httpClient, err := r.httpClient()
	if err != nil {
		return nil, err
	}
	return httpClient.Do(req)
}

// requiresTLS reports whether the port at an http:// URL answers that it expects TLS. Other
// errors are left to the command's own request, which reports them.
func requiresTLS(ctx context.Context, server string) bool {
	return errors.Is(client.New(client.Config{Server: server}).Ping(ctx), client.ErrTLSRequired)
}

// httpClient returns an HTTP client that trusts the certificates that the flags ask for.
func (r *remote) httpClient() (*http.Client, error) {
	if r.ca == "" && !r.insecure {
		return http.DefaultClient, nil
	}
	tlsConfig := &tls.Config{InsecureSkipVerify: r.insecure}
	if r.ca != "" {
		var err error
		if tlsConfig.RootCAs, err = node.Authorities(r.ca); err != nil {
			return nil, usageError{fmt.Errorf("--ca: %w", err)}
		}
	}
	// Each transport serves one request, so an idle connection would never be reused.
	return &http.Client{Transport: &http.Transport{
		Proxy: http.ProxyFromEnvironment, TLSClientConfig: tlsConfig, ForceAttemptHTTP2: true, DisableKeepAlives: true,
	}}, nil
}

// checkPasswordEncoding refuses a server URL that may contain a password with unescaped characters. It must
// run before any other error can reveal a part of that password.
func (r *remote) checkPasswordEncoding() error {
	if err := client.CheckPasswordEncoding(withScheme(r.server)); err != nil {
		return usageError{err}
	}
	return nil
}

// displayServer returns the server's URL for messages, without a password.
func (r *remote) displayServer() string {
	return cmp.Or(client.Redact(withScheme(r.server)), "the server")
}

// withScheme adds http:// to a server that has no scheme.
func withScheme(server string) string {
	if strings.Contains(server, "://") {
		return server
	}
	return "http://" + server
}

// checkPasswordTransport refuses to send a password to u over plain HTTP on the network, unless
// --plaintext allows it.
func (r *remote) checkPasswordTransport(u *url.URL) error {
	if r.plaintext || client.IsSecure(u) {
		return nil
	}
	return errPlaintextPassword
}
