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

// remote is a node's public port as the commands reach it.
type remote struct {
	server     string
	secretFile string // "" for calls without a token
	plaintext  bool
	ca         string // file of the authorities that signed the node's certificate; "" for the system's
	insecure   bool   // any certificate will do
	login      *login // the account to ask as, instead of the mesh's secret; nil for none
	operator   bool   // the secret is there, and comes before an account in the server's URL
	own        bool   // nobody named a server: it is the node on this machine, with or without TLS

	warnings *warnings // nil: they are not shown
}

// flags declares what a command needs to reach the mesh, and to show whose it is.
func (r *remote) flags(c *cobra.Command) {
	c.Flags().StringVar(&r.secretFile, "secret-file", ownSecret, "file with the mesh's secret, which authorises the command; if there is none by default, that of a node from a Linux package")
	c.Flags().BoolVar(&r.plaintext, "plaintext", false, "send the token over plain HTTP to another machine")
	c.Flags().StringVar(&r.server, "server", "http://127.0.0.1:5000", "URL of any node")
	c.Flags().StringVar(&r.ca, "ca", "", "PEM file of the certificate authorities to trust (default: the system's)")
	c.Flags().BoolVar(&r.insecure, "insecure-tls", false, "do not verify the node's certificate")
	// What an operator says anew each time, such as --yes, no variable says.
	c.PreRunE = func(c *cobra.Command, _ []string) error {
		if err := fromEnvironment(c.Flags(), []string{"server", "secret-file", "ca"}); err != nil {
			return err
		}
		if !c.Flags().Changed("secret-file") {
			r.secretFile = firstHere(ownSecret, filepath.Join(serviceData(), "mesh.secret"))
		}
		r.warnings = &warnings{to: c.ErrOrStderr()}
		if err := r.useLogin(c.Flags().Changed); err != nil {
			return err
		}
		r.own = !c.Flags().Changed("server") && r.server == c.Flags().Lookup("server").DefValue
		if _, err := url.Parse(withScheme(r.server)); err != nil {
			return r.checkPasswordEncoding()
		}
		return nil
	}
}

// Where an operator who has started a node finds its data, and the mesh's secret.
const (
	ownData   = "./flotilla-data"
	ownSecret = "flotilla-data/mesh.secret"
)

// serviceData is the data folder of the node that a Linux package installs, or that runs in
// this container.
func serviceData() string { return cmp.Or(os.Getenv("FLOTILLA_DATA"), "/var/lib/flotilla") }

// firstHere returns own unless only the service's file exists. One that may not be read
// counts, so that the error names it.
func firstHere(own, service string) string {
	if _, err := os.Stat(own); !errors.Is(err, fs.ErrNotExist) {
		return own
	}
	if _, err := os.Stat(service); errors.Is(err, fs.ErrNotExist) {
		return own
	}
	return service
}

// client returns an API client for the server.
func (r *remote) client() *client.Client { return client.New(r.clientConfig()) }

// clientConfig translates the flags and the stored login, and selects the credentials.
func (r *remote) clientConfig() client.Config {
	config := client.Config{
		Server: withScheme(r.server), AllowPlaintext: r.plaintext,
		HTTPClient: r, OnWarning: r.warnings.relay, WrapError: r.addHint,
	}
	u, err := url.Parse(config.Server)
	switch hasAccount := err == nil && u.User != nil; {
	case hasAccount && !r.operator:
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
	if r.own {
		r.own = false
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

// checkPasswordEncoding refuses a server URL that may contain a password with unescaped
// characters, before any other error can show a part of it.
func (r *remote) checkPasswordEncoding() error {
	if err := client.CheckPasswordEncoding(withScheme(r.server)); err != nil {
		return usageError{err}
	}
	return nil
}

// at returns the server as messages name it.
func (r *remote) at() string { return cmp.Or(client.Redact(withScheme(r.server)), "the server") }

// withScheme returns the URL of a server that may be named without one.
func withScheme(server string) string {
	if strings.Contains(server, "://") {
		return server
	}
	return "http://" + server
}

// private returns an error where others on the way to a server could read a password.
func (r *remote) private(u *url.URL) error {
	if r.plaintext || client.IsSecure(u) {
		return nil
	}
	return errPlaintextPassword
}

// oneArgument is the rule of commands that act on one thing.
func oneArgument(what string) cobra.PositionalArgs {
	return func(c *cobra.Command, args []string) error {
		if len(args) != 1 {
			return usageError{fmt.Errorf("%s needs one argument: the %s", c.CommandPath(), what)}
		}
		return nil
	}
}

// errNotSaid ends a command that has told what it would do.
var errNotSaid = errors.New("no changes made; add --yes to proceed")
