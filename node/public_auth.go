package node

import (
	"cmp"
	"context"
	"crypto/x509"
	"fmt"
	"net/http"
	"time"

	"github.com/flotilla-registry/flotilla/api"
	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/auth"
	"github.com/flotilla-registry/flotilla/internal/textfile"
	"github.com/flotilla-registry/flotilla/mesh/upstream"
	"github.com/flotilla-registry/flotilla/node/internal/health"
	"github.com/flotilla-registry/flotilla/node/internal/port"
	"github.com/flotilla-registry/flotilla/node/internal/sealed"
	"github.com/flotilla-registry/flotilla/node/internal/upstreams"
)

func (n *Node) authFeature() feature {
	return feature{
		name: "auth",
		jobs: []job{
			{name: "note expired accounts", interval: n.cfg.timing().housekeepingInterval, run: n.saveAccountExpiryMark},
			{name: "refresh the keys of trusted issuers", interval: n.cfg.timing().housekeepingInterval, leaderOnly: true, run: n.auth.RefreshDueKeys},
			{name: "close an upgraded mesh that has accounts", interval: n.cfg.timing().housekeepingInterval, run: n.closeAfterUpgrade},
			{name: "note used accounts", interval: 10 * time.Minute, run: n.saveAccountLastUse},
		},
		peerRoutes: func(mux *http.ServeMux) {
			mux.HandleFunc("POST "+issuerKeysPath, n.serveIssuerKeysRequest)
		},
		metrics: n.collectAuthMetrics,
		secrets: []sealed.Kind{
			{Name: "token-keys", What: "the keys that sign tokens and sessions", Where: sealed.Plain,
				Replace: "run `flotilla token revoke-all`", List: auth.ListTokenKeys},
			{Name: "password", What: "the password of a user, or the secret of a robot", Where: sealed.Hashed,
				Replace: "run `flotilla user rotate NAME --password-stdin` or `flotilla robot rotate NAME`", List: auth.ListPasswordHashes},
			{Name: "login-secret", What: "the client secret of `login`", Where: sealed.Encrypted,
				Replace: "change it at the identity provider, and apply the section `login` with the new one",
				Purpose: "login secret .+", List: auth.ListClientSecret},
			{Name: "login-cookie", What: "the cookie of a login in progress", Where: sealed.Elsewhere, Purpose: "login attempt .+"},
		},
		warnings: []health.Source{
			health.FromLines(health.MeshOpen, n.auth.OpenWarnings),
			health.FromLines(health.IssuerKeys, n.auth.IssuerWarnings),
			health.FromLines(health.Accounts, n.auth.Notes),
			health.FromLines(health.SSO, n.auth.SSOWarnings),
			health.FromLines(health.TokenServer, n.auth.TokenServerWarnings),
			health.FromLines(health.NodeAccounts, func() []string { lines, _, _ := n.auth.NodeWarnings(); return lines }),
			health.FromLines(health.NodeSSO, func() []string { _, lines, _ := n.auth.NodeWarnings(); return lines }),
			health.FromLines(health.NodeTokenServer, func() []string { _, _, lines := n.auth.NodeWarnings(); return lines }),
		},
	}
}

func (n *Node) openAuth() (*auth.Authority, error) {
	a, err := auth.New(auth.Config{
		Settings:     api.Settings(n.catalog),
		Mesh:         func() string { return n.catalog.Cluster().ID },
		Node:         n.cfg.Name,
		Htpasswd:     n.cfg.Htpasswd,
		Certificates: n.cfg.TLSClientCA != "",
		PublicURL:    n.cfg.PublicURL,
		LookupSite:   n.fleet.LookupSite,
		LogTime:      n.catalog.LogTime,
		ExpiryMark:   n.loadAccountExpiryMark(),
		Log:          n.log,

		RequestKeys: n.requestIssuerKeys,
		CheckHost:   upstream.CheckHost,
		Network:     n.cfg.Network,
		Cost:        n.cfg.passwordCost,
		Sealer:      n.sealer,

		ListGrants: func() ([]admin.AuthoredGrant, error) {
			ofSites, sitesErr := n.fleet.ListGrants()
			ofWebhooks, webhooksErr := n.webhooks.ListGrants()
			return append(ofSites, ofWebhooks...), cmp.Or(sitesErr, webhooksErr)
		},
		ListUnconfirmed: func(ctx context.Context) []string { return n.confirmations.ListUnconfirmed(ctx, n.catalog.Applied()) },

		DirectLogin:    n.cfg.DirectLogin,
		TrustedProxies: n.cfg.trustedProxies,

		PatternResolver: upstreams.PatternResolver,
		TakenOverName:   func(host, name string) (string, bool) { return n.mirror.TakenOverName(host, name) },
	})
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrConfig, err)
	}
	return a, nil
}

func (n *Node) closeAfterUpgrade(ctx context.Context) {
	if err := n.auth.CloseAfterUpgrade(ctx); err != nil {
		n.log.Debug("cannot store that the mesh is not open; trying again later", "error", err)
	}
}

// saveAccountLastUse stores the day on which each account was last used at this node.
func (n *Node) saveAccountLastUse(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	if err := n.auth.SaveLastUse(ctx); err != nil {
		n.log.Debug("cannot store when accounts were last used; trying again later", "error", err)
	}
}

// Authorities reads a PEM file of CA certificates into a pool.
func Authorities(file string) (*x509.CertPool, error) {
	pem, err := textfile.ReadCertificates(file)
	if err != nil {
		return nil, err
	}
	pool := x509.NewCertPool()
	pool.AppendCertsFromPEM(pem)
	return pool, nil
}

// warnOfInsecureAccess logs whether the public port refuses other machines for lack of accounts, or takes their
// passwords without TLS. It first waits until this node has the mesh's accounts.
func (n *Node) warnOfInsecureAccess(ctx context.Context) {
	for n.auth.Prove(ctx, true) != nil {
		select {
		case <-ctx.Done():
			return
		case <-time.After(joinRetryInterval):
		}
	}
	isClosed := !n.auth.HasAccounts() && n.auth.Openness() == auth.Closed
	if isClosed && n.cfg.Open {
		n.log.Warn("--open has no effect: the mesh was created without it; to change that, use flotilla settings set open")
	}
	if isClosed && port.IsReachableFromNetwork(n.publicLn.Addr()) {
		n.log.Info("until there are accounts, other machines get only what anonymous.pull lists: " +
			"run flotilla user add NAME --admin, or flotilla settings set open to let everyone push and delete")
	}
	if n.auth.HasAccounts() && n.certs == nil && port.IsReachableFromNetwork(n.publicLn.Addr()) {
		n.log.Warn("the public port accepts passwords over plain HTTP: set --tls-cert and --tls-key, or let only a TLS proxy reach it",
			"listen", n.publicLn.Addr().String())
	}
}
