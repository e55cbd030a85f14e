package node

import (
	"net"

	"github.com/flotilla-registry/flotilla/api"
	"github.com/flotilla-registry/flotilla/node/internal/webhook"
)

// openWebhooks connects package webhook to the other components.
func (n *Node) openWebhooks() *webhook.Service {
	host, _, _ := net.SplitHostPort(n.peerAddr)
	_, port, _ := net.SplitHostPort(n.Addr())
	cfg := webhook.Config{
		ID:            n.id(),
		Catalog:       n.catalog,
		Settings:      api.Settings(n.catalog),
		Peers:         n.memberClient,
		Alive:         n.members.Alive,
		FeatureLevel:  func() uint32 { return api.MeshLevel(n.catalog) },
		IsValidZone:   namePattern.MatchString,
		Seal:          n.trust.Seal,
		Unseal:        n.trust.Unseal,
		RegistryName:  n.cfg.RegistryName,
		PublicAddress: net.JoinHostPort(host, port),
		Log:           n.log,
		Timing:        n.cfg.timing().webhooks,
	}
	return webhook.New(cfg)
}
