package document

import (
	"slices"

	"github.com/flotilla-registry/flotilla/api/auth"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/metadata"
)

// New returns the configuration document of a mesh. featureSections are the sections that other packages provide.
func New(c *metadata.Catalog, a *auth.Authority, featureSections []settings.Section) settings.Document {
	sections := listSections(a, featureSections, meshSection{c})
	return settings.Document{Store: clusterStore{meshStore{NewStore(c), c}}, Sections: sections}
}

// earlyFeatureSections is how many sections of features precede those of package auth. Further ones go last, because
// the revision in an exported document lists the sections by position.
const earlyFeatureSections = 7

// listSections returns all sections in the order in which they are staged.
func listSections(a *auth.Authority, featureSections []settings.Section, mesh settings.Section) []settings.Section {
	early := min(len(featureSections), earlyFeatureSections)
	return slices.Concat(
		[]settings.Section{a.PolicySection()},
		featureSections[:early],
		[]settings.Section{a.TrustSection(), a.LoginSection()},
		a.AccountSections(),
		[]settings.Section{mesh, a.TeamSection(), a.TokenServerSection()},
		featureSections[early:],
	)
}
