package client

import (
	"crypto/tls"
	"net/http"
	"testing"

	"github.com/flotilla-registry/flotilla/internal/outbound"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
)

func TestDroppedPackets(t *testing.T) {
	simnet.CheckSilence(t, defaultTimeout, `{"upstreams":[]}`, func(t *testing.T, s simnet.Service) func() error {
		transport := outbound.NewTransport(&outbound.Dialer{Stack: simnet.Of(t), Timeout: outbound.DefaultTimeout})
		transport.ForceAttemptHTTP2 = true
		transport.TLSClientConfig = &tls.Config{InsecureSkipVerify: true}
		return func() error {
			_, err := New(Config{Server: s.URL, HTTPClient: &http.Client{Transport: transport}}).Registries(t.Context())
			return err
		}
	})
}
