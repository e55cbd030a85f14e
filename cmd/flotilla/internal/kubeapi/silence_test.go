package kubeapi

import (
	"os"
	"testing"

	"github.com/flotilla-registry/flotilla/internal/network"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
)

func TestDroppedPackets(t *testing.T) {
	simnet.CheckSilence(t, requestTimeout, `{"kind":"Pod"}`, func(t *testing.T, s simnet.Service) func() error {
		c := &Client{Server: s.URL, CAFile: s.CAFile, TokenFiles: []string{os.DevNull}, network: network.New(simnet.Of(t))}
		return func() error {
			_, err := c.Get(t.Context(), "/pod")
			return err
		}
	})
}
