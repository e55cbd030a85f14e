package node

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"time"

	"github.com/flotilla-registry/flotilla/api"
	"github.com/flotilla-registry/flotilla/api/auth"
	"github.com/flotilla-registry/flotilla/api/textfile"
)

func (n *Node) openAuth() (*auth.Authority, error) {
	a, err := auth.New(auth.Config{
		Settings:     api.Settings(n.catalog),
		Mesh:         func() string { return n.catalog.Cluster().ID },
		Htpasswd:     n.cfg.Htpasswd,
		Certificates: n.cfg.TLSClientCA != "",
		PublicURL:    n.cfg.PublicURL,
		Log:          n.log,
	})
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrConfig, err)
	}
	return a, nil
}

// Authorities reads a file of certificate authorities.
func Authorities(file string) (*x509.CertPool, error) {
	pem, err := textfile.ReadCertificates(file)
	if err != nil {
		return nil, err
	}
	pool := x509.NewCertPool()
	pool.AppendCertsFromPEM(pem)
	return pool, nil
}

// publicTLS is the TLS configuration of the public port. A client may show a
// certificate where an authority for these is named, and need not.
func (n *Node) publicTLS() *tls.Config {
	c := n.pair.config()
	if n.clientCAs != nil {
		c.ClientCAs, c.ClientAuth = n.clientCAs, tls.VerifyClientCertIfGiven
	}
	return c
}

// warnOfAccess logs a warning where clients can do more on the public port than an
// operator may expect. It first waits until this node has the accounts of the mesh.
func (n *Node) warnOfAccess(ctx context.Context) {
	for n.auth.Prove(ctx, true) != nil {
		select {
		case <-ctx.Done():
			return
		case <-time.After(retryJoin):
		}
	}
	if n.auth.Open() && exposed(n.publicLn.Addr()) {
		n.log.Warn("the public port is reachable from other machines and there are no accounts: every client that reaches it can pull, push and delete; create an account with flotilla user add",
			"listen", n.publicLn.Addr().String())
	}
	if !n.auth.Open() && n.pair == nil && exposed(n.publicLn.Addr()) {
		n.log.Warn("the public port accepts passwords over plain HTTP: set --tls-cert and --tls-key, or let only a TLS proxy reach it",
			"listen", n.publicLn.Addr().String())
	}
}
