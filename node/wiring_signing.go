package node

import (
	"time"

	"github.com/flotilla-registry/flotilla/api"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/node/internal/health"
	"github.com/flotilla-registry/flotilla/node/internal/signing"
	"github.com/flotilla-registry/flotilla/node/mirror"
)

func (n *Node) signingFeature() feature {
	return feature{
		name: "signing",
		sections: &documentSections{
			live: n.verifier.Sections,
			dryRun: func(*mirror.Mirror) []settings.Section {
				return signing.New(signing.Config{}).Sections()
			},
			addChecks: func(c *api.EntryChecks) { c.Signer, c.Requirement = signing.CheckSigner, signing.CheckRequirement },
		},
		metrics: func(out scrape) {
			stats := n.verifier.Stats()
			out.count("signature_checks_passed_total", "Tags for which this node found the required signatures and attestations.", float64(stats.Passed))
			out.count("signature_checks_refused_total", "Tags that this node refused for lack of a signature or an attestation.", float64(stats.Refused))
			out.count("signature_checks_unavailable_total", "Tags that this node refused because it could not read their signatures.", float64(stats.Unavailable))
		},
		warnings: []health.Source{health.FromLines(health.Signing, n.verifier.Warnings)},
	}
}

func (n *Node) openVerifier() *signing.Verifier {
	return signing.New(signing.Config{
		Catalog:    n.catalog,
		Settings:   api.Settings(n.catalog),
		OpenBlob:   n.blobs.Open,
		IsMirrored: func(repo string) bool { return n.mirror.Names()(repo) },
		Now:        time.Now,
		Log:        n.log,
	})
}
