package node

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"strings"

	"github.com/flotilla-registry/flotilla/node/internal/port"
)

// idleAfterDrain answers on the public port of a stopped node until ctx ends. If the process exited
// instead, the orchestrator would start it again, and the node would rejoin the mesh that it has just
// left.
func (n *Node) idleAfterDrain(ctx context.Context) error {
	ln, err := port.Listen(n.cfg.Network, "listen", n.Addr())
	if err != nil {
		return err
	}
	n.log.Info("idle: if this node is started again, it joins the mesh as a new member")
	server := port.NewServer(port.WithNoStore(http.HandlerFunc(serveIdle)), n.log)
	defer context.AfterFunc(ctx, func() { _ = server.Close() })()
	if n.certs != nil {
		n.certs.Attach(server)
		err = server.ServeTLS(ln, "", "")
	} else {
		err = server.Serve(ln)
	}
	if errors.Is(err, http.ErrServerClosed) {
		return nil
	}
	return fmt.Errorf("public port: %w", err)
}

// serveIdle reports the process as alive, and refuses everything else. The admin API answers 410, which
// tells a command that watches the drain that it is complete.
func serveIdle(w http.ResponseWriter, r *http.Request) {
	w.Header().Set("Connection", "close")
	if r.URL.Path == "/healthz" {
		fmt.Fprintln(w, "ok")
		return
	}
	status := http.StatusServiceUnavailable
	if strings.HasPrefix(r.URL.Path, "/flotilla/") {
		status = http.StatusGone
	}
	port.WriteUnavailableAs(w, status, errors.New("this node was drained and has left the mesh; restart it to join again"))
}
