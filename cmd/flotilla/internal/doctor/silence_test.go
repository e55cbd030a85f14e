package doctor

import (
	"context"
	"net/http"
	"net/url"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/internal/network"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
)

const simulatedTimeout = 10 * time.Second

func newSimulatedDoctor(t *testing.T, server string) *doctor {
	d := &doctor{onFinding: func(finding) {}}
	d.server = *must(url.Parse(server))
	d.timeout = simulatedTimeout
	d.network = network.New(simnet.Of(t))
	d.chooseProxy = http.ProxyURL(nil)
	d.lookupHost = func(ctx context.Context, host string) (addresses []string, _ error) {
		ips, err := simnet.Of(t).LookupNetIP(ctx, "ip", host)
		for _, ip := range ips {
			addresses = append(addresses, ip.String())
		}
		return addresses, err
	}
	return d
}

func TestDroppedPacketsToTokenService(t *testing.T) {
	simnet.CheckSilence(t, simulatedTimeout, "", func(t *testing.T, s simnet.Service) func() error {
		d := newSimulatedDoctor(t, "https://registry.test")
		via := d.newHTTPClient(true)
		return func() error {
			_, err := d.send(t.Context(), via, must(http.NewRequest(http.MethodGet, s.URL, nil)))
			return err
		}
	})
}

func TestDroppedPacketsAreDiagnosed(t *testing.T) {
	for cause, drop := range map[string]func(*simnet.Network){
		"dns-failure":  func(n *simnet.Network) { n.SilenceDNS(true) },
		"address-down": func(n *simnet.Network) { n.Hold("", "first") },
		"no-answer":    func(n *simnet.Network) { n.LimitPacketSize("", "first", 1000) },
		"unreachable": func(n *simnet.Network) {
			n.Hold("", "first")
			n.Hold("", "second")
		},
	} {
		t.Run(cause, func(t *testing.T) {
			simnet.RunSimulated(t, func(t *testing.T) { // needs machines with their own addresses
				d := newSimulatedDoctor(t, simnet.Of(t).StartService("h2", http.NotFoundHandler()).URL)
				drop(simnet.Of(t))
				began := time.Now()
				d.runStages(t.Context(), [][]check{{{"name", d.checkName}}, {{"connection", d.checkConnection}}, {{"protocol", d.checkProtocol}}})
				if took := time.Since(began); !d.hasFound(cause) || took > simulatedTimeout+time.Second {
					t.Errorf("after %v: %+v", took, d.findings)
				}
			})
		})
	}
}
