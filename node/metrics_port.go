package node

import (
	"errors"
	"fmt"
	"net/http"

	"github.com/flotilla-registry/flotilla/node/internal/port"
)

// openMetricsPort listens on --metrics-listen, if that is set.
func (n *Node) openMetricsPort() (err error) {
	if n.cfg.MetricsListen == "" {
		return nil
	}
	n.metricsLn, err = port.Listen(n.cfg.Network, "metrics-listen", n.address.ResolveListen(n.cfg.MetricsListen))
	return err
}

// publicMetricsHandler returns the /metrics handler for the public port, or nil if metrics have
// their own port.
func (n *Node) publicMetricsHandler() http.Handler {
	if n.metricsLn != nil {
		return nil
	}
	return n.metrics.handler()
}

// serveMetrics serves only /metrics on the metrics port, if there is one. It uses plain HTTP,
// because the port is meant for an operators' network.
func (n *Node) serveMetrics() {
	if n.metricsLn == nil {
		return
	}
	mux := http.NewServeMux()
	mux.Handle("GET /metrics", n.metrics.handler())
	n.metricsServer = port.NewServer(port.WithNoStore(mux), n.log)
	n.running.Go(func() {
		if err := n.metricsServer.Serve(n.metricsLn); !errors.Is(err, http.ErrServerClosed) {
			n.fail(fmt.Errorf("metrics port: %w", err))
		}
	})
}

// closeMetricsPort closes the metrics server, or only its listener if startup failed before serving.
func (n *Node) closeMetricsPort() {
	switch {
	case n.metricsServer != nil:
		_ = n.metricsServer.Close()
	case n.metricsLn != nil:
		_ = n.metricsLn.Close()
	}
}
