package cli

import (
	"testing"
	"time"

	"github.com/spf13/cobra"

	"github.com/flotilla-registry/flotilla/deploy/test/simnet"
	"github.com/flotilla-registry/flotilla/node/network"
)

func TestDroppedPacketsWithCA(t *testing.T) {
	simnet.CheckSilence(t, time.Minute, `{"upstreams":[]}`, func(t *testing.T, s simnet.Service) func() error {
		r := newSimulatedRemote(t, s)
		r.CA = s.CAFile
		return func() error {
			_, err := r.Client().Registries(t.Context())
			return err
		}
	})
}

func TestDroppedPacketsWithoutCA(t *testing.T) {
	simnet.CheckSilence(t, time.Minute, `{"upstreams":[]}`, func(t *testing.T, s simnet.Service) func() error {
		r := newSimulatedRemote(t, s)
		transport, err := r.obtainTransport()
		if err != nil {
			t.Fatal(err)
		}
		transport.TLSClientConfig.InsecureSkipVerify = true // in place of a certificate that the system trusts
		return func() error {
			_, err := r.Client().Registries(t.Context())
			return err
		}
	})
}

func newSimulatedRemote(t *testing.T, s simnet.Service) *Remote {
	r := &Remote{network: network.New(simnet.Of(t))}
	r.AddFlags(&cobra.Command{})
	r.Server = s.URL
	r.SecretFile = ""
	return r
}
