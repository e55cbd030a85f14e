package doctor

import (
	"context"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"sync"

	"github.com/flotilla-registry/flotilla/api/admin"
)

// minIdentitySamples is how many connections checkIdentity opens at least. A load balancer has one
// address, and gives each connection to another node.
const minIdentitySamples = 8

// identity is who has answered at an address.
type identity struct{ address, node, meshID string }

// checkIdentity finds a second mesh behind the name, as a node creates one when it starts without --join.
// Meshes that mirror each other can share a name for pulls, so that is a fault only for a push.
func (d *doctor) checkIdentity(ctx context.Context) []finding {
	samples := make([]identity, max(len(d.addresses), minIdentitySamples))
	var wg sync.WaitGroup
	for i := range samples {
		other := *d
		other.addresses = []string{d.addresses[i%len(d.addresses)]}
		wg.Go(func() { samples[i] = other.fetchIdentity(ctx) })
	}
	wg.Wait()
	var meshIDs, places []string
	for _, s := range samples {
		if s.meshID != "" && !slices.Contains(meshIDs, s.meshID) {
			meshIDs = append(meshIDs, s.meshID)
			places = append(places, fmt.Sprintf("the node %.80s at %s is in mesh %.40s", s.node, s.address, s.meshID))
		}
	}
	if len(meshIDs) < 2 {
		return nil
	}
	f := warning("second-mesh", "%s leads to %d meshes, each with its own images and accounts: %s",
		d.server.Host, len(meshIDs), strings.Join(places, "; "))
	if d.checksPush {
		f.Result = resultFault
	}
	return one(f.withRemedy("stop the node that flotilla status at your other nodes does not list, move its data directory away, " +
		"and start it with --join and their secret"))
}

// fetchIdentity sends no credentials. The mesh's ID is empty if the server does not tell it.
func (d *doctor) fetchIdentity(ctx context.Context) identity {
	resp, err := d.send(ctx, d.newHTTPClient(d.skipsVerify), d.newRequest(http.MethodGet, admin.ProbePath))
	if err != nil || !resp.isFromNode() {
		return identity{}
	}
	return identity{
		address: d.addresses[0],
		node:    resp.Header.Get("Flotilla-Node"),
		meshID:  resp.Header.Get("Flotilla-Mesh-Id"),
	}
}
