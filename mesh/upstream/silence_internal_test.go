package upstream

import (
	"net/http"
	"testing"

	"github.com/flotilla-registry/flotilla/internal/network"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
)

func TestDroppedPackets(t *testing.T) {
	simnet.CheckSilence(t, responseHeaderTimeout, "", func(t *testing.T, s simnet.Service) func() error {
		r, err := New(Config{URL: s.URL, CA: s.CA, Network: network.New(simnet.Of(t))})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(r.Close)
		return func() error {
			req, _ := http.NewRequestWithContext(t.Context(), http.MethodGet, s.URL+"/v2/", nil)
			resp, err := r.transport.send(req, responseHeaderTimeout)
			if err != nil {
				return err
			}
			return resp.Body.Close()
		}
	})
}
