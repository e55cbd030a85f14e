package mirroragent

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"net"
	"net/http"
	"net/url"
	"os"
	"slices"
	"time"

	"github.com/flotilla-registry/flotilla/api/client"
	"github.com/flotilla-registry/flotilla/api/textfile"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/runtimeconfig"
)

// requestTimeout bounds each request to the mesh or to Kubernetes.
const requestTimeout = 10 * time.Second

// fetchSetup asks the mesh for its registries, with the address, certificates and login that
// containerd will use.
func (a *Agent) fetchSetup(ctx context.Context) (s runtimeconfig.Setup, err error) {
	if s, err = a.readConnectionSettings(ctx); err != nil {
		return s, err
	}
	list, err := client.New(client.Config{
		Server: s.Nodes[0].String(), Account: s.Username, Password: s.Password, Timeout: requestTimeout,
		AllowPlaintext: true, // the command has checked --plaintext
		HTTPClient:     newHTTPClient([]byte(s.CAPEM), s.SkipVerify),
	}).Registries(ctx)
	if client.StatusCode(err) == http.StatusNotFound {
		err = fmt.Errorf("%w; the node may run an earlier release", err)
	}
	if err != nil {
		return s, fmt.Errorf("ask the mesh at %s for its registries: %w", s.Nodes[0], err)
	}
	if s.Name = list.Name; s.Name != "" {
		s.Registries = []string{s.Name}
	}
	for _, registry := range list.Upstreams {
		s.Registries = append(s.Registries, registry.Host)
		if registry.TakenOver { // not Setup.TakenOver, which would send pushes with the machine's login
			s.MeshOnly = append(s.MeshOnly, registry.Host)
		}
	}
	slices.Sort(s.Registries)
	s.Registries = slices.Compact(s.Registries)
	return s, nil
}

// readConnectionSettings returns a Setup with the mesh's address, CA certificates and credentials, but no
// registries.
func (a *Agent) readConnectionSettings(ctx context.Context) (s runtimeconfig.Setup, err error) {
	server := *a.cfg.Server
	if a.cfg.Service != "" {
		if a.clusterIP == "" {
			if a.clusterIP, err = fetchClusterIP(ctx, a.cfg.Kubernetes, a.cfg.Service); err != nil {
				return s, err
			}
		}
		server.Host = net.JoinHostPort(a.clusterIP, cmp.Or(server.Port(), map[string]string{"http": "80", "https": "443"}[server.Scheme]))
	}
	s.Nodes, s.SkipVerify = []*url.URL{&server}, a.cfg.SkipVerify
	if a.cfg.CAFile != "" {
		certificates, err := textfile.ReadCertificates(a.cfg.CAFile)
		if err != nil {
			return s, fmt.Errorf("read the certificate authorities: %w", err)
		}
		s.CAPEM = string(certificates)
	}
	if a.cfg.Username != "" {
		s.Username = a.cfg.Username
		if s.Password, err = readPassword(a.cfg.PasswordFile); err != nil {
			return s, fmt.Errorf("read the password: %w", err)
		}
	}
	return s, nil
}

func readPassword(file string) (string, error) {
	f, err := os.Open(file)
	if err != nil {
		return "", err
	}
	defer f.Close()
	password, err := textfile.FirstLine(f)
	if err == nil && password == "" {
		err = fmt.Errorf("%s is empty", file)
	}
	return password, err
}

// newHTTPClient returns a client for a single request. The client trusts the PEM certificates in authorities,
// or the system roots if authorities is empty. It uses no proxy and follows no redirect, so credentials go
// only to the named host.
func newHTTPClient(authorities []byte, skipVerify bool) *http.Client {
	config := &tls.Config{InsecureSkipVerify: skipVerify}
	if len(authorities) > 0 {
		config.RootCAs = x509.NewCertPool()
		config.RootCAs.AppendCertsFromPEM(authorities)
	}
	return &http.Client{
		Timeout:       requestTimeout,
		Transport:     &http.Transport{TLSClientConfig: config, DisableKeepAlives: true},
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
	}
}
