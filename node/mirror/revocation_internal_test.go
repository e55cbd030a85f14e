package mirror

import (
	"errors"
	"net/http"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/api/oci"
	"github.com/flotilla-registry/flotilla/deploy/test/simnet"
	"github.com/flotilla-registry/flotilla/mesh/upstream"
	"github.com/flotilla-registry/flotilla/mesh/upstream/registrytest"
	"github.com/flotilla-registry/flotilla/node/network"
)

func TestOnlyRepeatedRefusalsWithdraw(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		s, err := registrytest.StartOn(network.New(simnet.Of(t)), registrytest.Plain, "127.0.0.1")
		if err != nil {
			t.Fatal(err)
		}
		defer s.Close()
		r, err := upstream.New(upstream.Config{Network: network.New(simnet.Of(t)), URL: s.URL})
		if err != nil {
			t.Fatal(err)
		}
		defer r.Close()
		failure := func(f registrytest.Fault) error {
			s.Break(f)
			_, err := r.Head(t.Context(), "app", "v")
			return err
		}
		s.Block("app", s.Image("app", "amd64", nil, "v").Digest)
		results := map[rune]error{
			'r': failure(registrytest.Fault{Status: http.StatusForbidden}),
			'f': failure(registrytest.Fault{Status: http.StatusForbidden, WebPage: true}),
			'b': failure(registrytest.Fault{}),
			'd': errors.New("down"), 'n': oci.ErrManifestUnknown, 'o': nil,
		}
		// Each letter is a result, and each dot is 13 hours without a request.
		for history, want := range map[string]bool{
			"r.r.r":       true,
			"r.r.rd....d": true,
			"r.rdr.r":     true,
			"r.r":         false,
			"r....r":      false,
			"rrr....":     false,
			"r..rrrr":     false,
			"r.d.d.d.d":   false,
			"rd..rd..r":   false,
			"f.f.f.f":     false,
			"r.f.f.r":     false,
			"b.b.b.b":     false,
			"r.rbr.r":     false,
			"r.r.ro":      false,
			"r.rnr.r":     false,
		} {
			state, now := refusal{}, time.Unix(1e9, 0)
			for _, event := range history {
				if event == '.' {
					now = now.Add(13 * time.Hour)
				} else {
					state = state.withResult(results[event], now, defaultBackoff)
				}
			}
			if got := state.exceedsGracePeriod(defaultGracePeriod); got != want {
				t.Errorf("%s: withdrawn is %v", history, got)
			}
		}
	})
}
