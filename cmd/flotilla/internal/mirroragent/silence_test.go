package mirroragent

import (
	"testing"

	"github.com/flotilla-registry/flotilla/api/client"
	"github.com/flotilla-registry/flotilla/internal/network"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
)

func TestDroppedPackets(t *testing.T) {
	simnet.CheckSilence(t, requestTimeout, `{"upstreams":[]}`, func(t *testing.T, s simnet.Service) func() error {
		c := client.New(client.Config{Server: s.URL, HTTPClient: newHTTPClient(network.New(simnet.Of(t)), s.CA, false)})
		return func() error {
			_, err := c.Registries(t.Context())
			return err
		}
	})
}
