package node

import (
	"crypto/tls"
	"errors"
	"net/http"
	"net/http/httputil"
	"net/url"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/internal/network"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
)

// networkOf returns the test's network, for a component that is not part of a node.
func networkOf(t testing.TB) network.Network { return network.New(simnet.Of(t)) }

// dialTLS is tls.Dial on the test's network.
func dialTLS(t *testing.T, address string, config *tls.Config) (*tls.Conn, error) {
	raw, err := simnet.Of(t).DialContext(t.Context(), "tcp", address)
	if err != nil {
		return nil, err
	}
	conn := tls.Client(raw, config)
	if err := conn.HandshakeContext(t.Context()); err != nil {
		return nil, errors.Join(err, raw.Close())
	}
	return conn, nil
}

// newProxy returns a reverse proxy to target on the test's network.
func newProxy(t *testing.T, target *url.URL) http.Handler {
	return simnet.Of(t).Relay(httputil.NewSingleHostReverseProxy(target))
}

// clientPause separates the rounds of a client that works throughout a test. Without it, a simulated second would have
// thousands of rounds.
const clientPause = 20 * time.Millisecond

// withProductionTiming gives a node the intervals and timeouts that users have.
func withProductionTiming(cfg *Config) {
	cfg.Quick = false
	cfg.adjustTiming = func(t *timing) { t.createsShardsAtStart = false }
}

// changeLinksOf calls change, such as Network.Hold, for the links between node i and all other nodes.
func (c *cluster) changeLinksOf(i int, change func(a, b string)) {
	for _, other := range c.others(i) {
		change(c.cfgs[i].Name, c.cfgs[other].Name)
	}
}
