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
	"strings"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/client"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/runtimeconfig"
	"github.com/flotilla-registry/flotilla/internal/network"
	"github.com/flotilla-registry/flotilla/internal/textfile"
)

// requestTimeout bounds each request to the mesh or to Kubernetes.
const requestTimeout = 10 * time.Second

// plan is the files that a machine should have, and what the mesh says about pulls with them.
type plan struct {
	runtimeconfig.Setup
	receipt  string // the mesh's answer to a probe; "" if it cannot answer one
	denial   error  // set if the machine's account may pull nothing of a registry
	warnings []string
}

// fetchPlan asks the mesh for its registries, with the address, certificates and login that
// containerd will use.
func (a *Agent) fetchPlan(ctx context.Context) (plan, error) {
	s, err := a.readConnectionSettings(ctx)
	if err != nil {
		return plan{}, err
	}
	a.reporter.connectTo(s)
	list, err := client.New(client.Config{
		Server: s.Nodes[0].String(), Account: s.Username, Password: s.Password, Timeout: requestTimeout,
		AllowPlaintext: true, // the command has checked --plaintext
		HTTPClient:     newHTTPClient(network.Network{}, []byte(s.CAPEM), s.SkipVerify),
	}).Registries(ctx)
	if err != nil {
		return plan{}, fmt.Errorf("ask the mesh at %s for its registries: %w", s.Nodes[0], err)
	}
	p := plan{Setup: s, receipt: list.ProbeReceipt}
	p.ContainerdMajor = a.runtime.containerdMajor()
	p.addRegistries(list, a.cfg.Only)
	p.checkAccess(list)
	if a.cfg.RuntimeSocket != "" {
		p.Registries, p.MeshOnly = append(p.Registries, probeHost), append(p.MeshOnly, probeHost)
	}
	slices.Sort(p.Registries)
	p.Registries = slices.Compact(p.Registries)
	return p, nil
}

// addRegistries adds the mesh's name and upstreams. A host in only loses its fallback if the mesh serves it.
func (p *plan) addRegistries(list admin.RegistryList, only []string) {
	p.Name = list.Name
	p.NameIsCentre = list.NameIsCentre
	if p.Name != "" {
		p.Registries = []string{p.Name}
	}
	for _, registry := range list.Upstreams {
		p.Registries = append(p.Registries, registry.Host)
		if registry.TakenOver || slices.Contains(only, "*") { // not Setup.TakenOver, which would send pushes with the machine's login
			p.MeshOnly = append(p.MeshOnly, registry.Host)
		}
	}
	for _, host := range only {
		switch {
		case host == "*":
		case slices.Contains(p.Registries, host) || slices.Contains(p.Registries, "*"):
			p.Registries, p.MeshOnly = append(p.Registries, host), append(p.MeshOnly, host)
		default:
			p.warnings = append(p.warnings, fmt.Sprintf("--only %s has no effect, because the mesh does not mirror that registry for this machine", host))
		}
	}
}

// checkAccess finds the registries whose pulls the mesh would refuse. A machine without an account only gets a
// warning, because its pods may have logins of their own.
func (p *plan) checkAccess(list admin.RegistryList) {
	var denied []string
	for _, registry := range list.Upstreams {
		if registry.Denied {
			denied = append(denied, registry.Host)
		}
	}
	const advice = "allow it in the access policy (chart: machines.repositories)"
	switch {
	case !list.Denied && len(denied) == 0:
	case p.Username == "":
		p.warnings = append(p.warnings, "the mesh refuses pulls without a login: pods need their own, unless you add --username")
	case list.Denied:
		p.denial = fmt.Errorf("the account %s may pull nothing from the mesh: %s", p.Username, advice)
	default:
		p.denial = fmt.Errorf("the account %s may pull no image of %s, so those pulls bypass the mesh or fail: %s", p.Username, strings.Join(denied, ", "), advice)
	}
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
	s.Nodes = []*url.URL{&server}
	s.SkipVerify = a.cfg.SkipVerify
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
func newHTTPClient(on network.Network, authorities []byte, skipVerify bool) *http.Client {
	config := &tls.Config{InsecureSkipVerify: skipVerify}
	if len(authorities) > 0 {
		config.RootCAs = x509.NewCertPool()
		config.RootCAs.AppendCertsFromPEM(authorities)
	}
	transport := on.NewTransport(network.Command, config)
	transport.DisableKeepAlives = true
	return &http.Client{
		Timeout:       requestTimeout,
		Transport:     transport,
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
	}
}
