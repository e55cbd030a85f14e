package bench

import (
	"context"
	"net/http"
	"net/url"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/internal/network"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
)

func TestDroppedPackets(t *testing.T) {
	const limit = 20 * time.Second
	for name, isHTTP2 := range map[string]bool{"default": false, "http2": true} {
		t.Run(name, func(t *testing.T) {
			simnet.CheckSilence(t, limit+cancelGraceTimeout, "", func(t *testing.T, service simnet.Service) func() error {
				o := &Options{InsecureTLS: true, network: network.New(simnet.Of(t))}
				s := newSession(&url.URL{}, o) // a host other than the registry's may speak either protocol
				t.Cleanup(s.close)
				if isHTTP2 {
					s.http2 = newHTTP2Transport(o)
				}
				return func() error {
					ctx, cancel := context.WithTimeout(t.Context(), limit)
					defer cancel()
					u, err := url.Parse(service.URL)
					if err == nil {
						_, err = s.do(ctx, request{method: http.MethodGet, url: u, wantStatus: http.StatusOK})
					}
					return err
				}
			})
		})
	}
}
