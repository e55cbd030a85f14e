package mirrorcmd

import (
	"errors"
	"net/url"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/internal/network"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
)

func TestDroppedPackets(t *testing.T) {
	const timeout = 10 * time.Second
	simnet.CheckSilence(t, timeout, "", func(t *testing.T, s simnet.Service) func() error {
		return func() error {
			node, err := url.Parse(s.URL)
			if err == nil && fetchCertificate(t.Context(), network.New(simnet.Of(t)), node, timeout) == nil {
				return errors.New("no certificate")
			}
			return err
		}
	})
}
