package webhook

import (
	"errors"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/network"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
)

func TestDroppedPackets(t *testing.T) {
	simnet.CheckSilence(t, 10*time.Second, "", func(t *testing.T, s simnet.Service) func() error {
		p := openTestEndpoint(t, New(Config{Network: network.New(simnet.Of(t))}), admin.Webhook{URL: s.URL, CA: string(s.CA)})
		return func() error {
			if o := p.post(t.Context(), []byte("{}"), cloudEventsMediaType); o.failure != "" {
				return errors.New(o.failure)
			}
			return nil
		}
	})
}
