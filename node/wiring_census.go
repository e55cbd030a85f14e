package node

import (
	"net/http"

	"github.com/flotilla-registry/flotilla/node/internal/broken"
	"github.com/flotilla-registry/flotilla/node/internal/census"
)

func (n *Node) censusFeature() feature {
	return feature{
		name: "census",
		peerRoutes: func(mux *http.ServeMux) {
			mux.Handle("POST "+census.Path, n.census.Handler(writePeerError))
		},
	}
}

// censusConfig connects package census to the other components, which must all be open.
func (n *Node) censusConfig() census.Config {
	return census.Config{
		ID:        n.id(),
		Catalog:   n.catalog,
		Blobs:     n.blobs,
		Members:   n.members,
		Client:    n.memberClient,
		IsReady:   func() bool { return n.catalog.Ready() == nil },
		HasLeader: func() bool { return n.catalog.Status().Leader != "" },
		Log:       n.log,
	}
}

// newBrokenImageService connects package broken to the other components. n.auth must be open.
func (n *Node) newBrokenImageService() *broken.Service {
	return &broken.Service{
		Catalog:      n.catalog,
		CheckBlobs:   n.census.Check,
		ReadManifest: n.readManifestBlob,
		IsMirrored: func(repo string) bool {
			_, isMirrored := n.mirror.Resolve("", repo)
			return isMirrored
		},
		IsImmutable: n.auth.Immutable,
	}
}
