package node

import "github.com/flotilla-registry/flotilla/node/internal/release"

// newReleaseService connects package release to the other components. They must be open.
func (n *Node) newReleaseService() *release.Service {
	return &release.Service{Catalog: n.catalog, ClassifySites: n.fleet.ClassifySites, InspectImages: n.newBrokenImageService().InspectImages}
}
