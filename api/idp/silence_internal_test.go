package idp

import (
	"testing"

	"github.com/flotilla-registry/flotilla/internal/network"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
)

func TestDroppedPackets(t *testing.T) {
	simnet.CheckSilence(t, requestTimeout, "{}", func(t *testing.T, s simnet.Service) func() error {
		client, err := NewClient(ClientOptions{CA: string(s.CA), Network: network.New(simnet.Of(t))})
		if err != nil {
			t.Fatal(err)
		}
		return func() error {
			_, err := fetchBody(t.Context(), client, s.URL)
			return err
		}
	})
}
