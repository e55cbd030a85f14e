package node

import (
	"net"
	"net/http"

	"github.com/flotilla-registry/flotilla/api"
	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/node/internal/health"
	"github.com/flotilla-registry/flotilla/node/internal/webhook"
	"github.com/flotilla-registry/flotilla/node/mirror"
)

func (n *Node) webhooksFeature() feature {
	return feature{
		name: "webhooks",
		sections: &documentSections{
			live: func() []settings.Section { return []settings.Section{n.webhooks.Section()} },
			dryRun: func(*mirror.Mirror) []settings.Section {
				return []settings.Section{webhook.SectionForDryRun(namePattern.MatchString)}
			},
			addChecks: func(c *api.EntryChecks) { c.Webhook = CheckWebhook },
		},
		peerRoutes: func(mux *http.ServeMux) {
			mux.HandleFunc("POST "+webhook.TestPath, n.webhooks.TestHandler(writePeerError))
		},
		metrics:  n.collectWebhookMetrics,
		secrets:  webhook.SecretKinds(),
		warnings: []health.Source{health.FromQuery(health.Webhooks, n.webhooks.Warnings)},
	}
}

// openWebhooks connects package webhook to the other components.
func (n *Node) openWebhooks() *webhook.Service {
	host, _, _ := net.SplitHostPort(n.peerAddr)
	_, port, _ := net.SplitHostPort(n.Addr())
	cfg := webhook.Config{
		ID:            n.id(),
		Catalog:       n.catalog,
		Settings:      api.Settings(n.catalog),
		Peers:         n.memberClient,
		Network:       n.cfg.Network,
		Alive:         n.members.Alive,
		IsValidZone:   namePattern.MatchString,
		Seal:          n.sealer.Seal,
		Unseal:        n.sealer.Unseal,
		RegistryName:  n.cfg.RegistryName,
		PublicAddress: net.JoinHostPort(host, port),
		Log:           n.log,
		Timing:        n.cfg.timing().webhooks,
	}
	return webhook.New(cfg)
}

// CheckWebhook returns the mistakes in a webhook that do not depend on the state of a mesh.
func CheckWebhook(w admin.Webhook) error { return webhook.Check(w, namePattern.MatchString) }
