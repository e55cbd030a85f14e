package node

import (
	"net/http"

	"github.com/flotilla-registry/flotilla/api"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/node/internal/health"
	"github.com/flotilla-registry/flotilla/node/internal/sealed"
	"github.com/flotilla-registry/flotilla/node/mirror"
)

// feature lists the parts that one component adds to the shared machinery of a node. Every field is optional.
// Constructing, starting and stopping the component is left to node.go, where the order is visible.
//
// Building a row must not call a component: the checks of a document read the rows of a Node that has
// only its Config.
type feature struct {
	name     string
	sections *documentSections
	jobs     []job
	// runsDuringUpgrade is set if the jobs keep the mesh together. All others wait for awaitUpgraded.
	runsDuringUpgrade bool
	peerRoutes        func(*http.ServeMux) // adds routes that only members may call
	metrics           func(scrape)
	secrets           []sealed.Kind // the confidential values that it stores; nothing else can be encrypted
	warnings          []health.Source
}

// documentSections are a feature's parts of the configuration document. Every field is required, so that
// a node and the checks without a mesh reject the same documents.
type documentSections struct {
	live func() []settings.Section
	// dryRun returns the same sections for an empty mesh, whose upstreams are staged in m.
	dryRun func(m *mirror.Mirror) []settings.Section
	// addChecks sets the checks that hold whatever the state of the mesh.
	addChecks func(*api.EntryChecks)
}

// listFeatures returns the rows of all features. Add new ones at the end: sections are staged in this
// order, and their revisions are compared by position.
func (n *Node) listFeatures() []feature {
	return []feature{
		n.statusFeature(),
		n.membershipFeature(),
		n.diskFeature(),
		n.blobsFeature(),
		n.censusFeature(),
		n.linksFeature(),
		n.rejoinFeature(),
		n.repairFeature(),
		n.failoverFeature(),
		n.straysFeature(),
		n.backupFeature(),
		n.applyFeature(),
		n.auditFeature(),
		n.mirrorFeature(),
		n.prefetchFeature(),
		n.fleetFeature(),
		n.logbookFeature(),
		n.spaceFeature(),
		n.retentionFeature(),
		n.edgeFeature(),
		n.bundlesFeature(),
		n.webhooksFeature(),
		n.authFeature(),
		n.admissionFeature(),
		n.signingFeature(),
		n.blocksFeature(),
		n.diagnosticsFeature(),
		n.secretsFeature(),
		n.runningFeature(),
		n.findingsFeature(),
		n.outcomesFeature(),
		n.warningMetricsFeature(),
		n.fitnessFeature(),
		n.logFeature(),
		n.bucketFeature(),
		n.unsafeSettingsFeature(),
		n.survivalFeature(),
	}
}

// featureSections returns the sections of the configuration document that package api does not have.
func (n *Node) featureSections() (sections []settings.Section) {
	for _, f := range n.features {
		if f.sections != nil {
			sections = append(sections, f.sections.live()...)
		}
	}
	return sections
}

// listSecretKinds returns the confidential values of all features. It works before the components are open.
func (n *Node) listSecretKinds() (kinds []sealed.Kind) {
	for _, f := range n.listFeatures() {
		kinds = append(kinds, f.secrets...)
	}
	return kinds
}

func (n *Node) warningSources() (sources []health.Source) {
	for _, f := range n.features {
		sources = append(sources, f.warnings...)
	}
	return sources
}

// peerRoutes returns the router for all requests between members.
func (n *Node) peerRoutes() *http.ServeMux {
	mux := http.NewServeMux()
	for _, f := range n.features {
		if f.peerRoutes != nil {
			f.peerRoutes(mux)
		}
	}
	return mux
}
