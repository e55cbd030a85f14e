package node

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/flotilla-registry/flotilla/api"
)

// shutdownDelay is the state of the delay that lets clients move to other nodes before this one
// stops. Load balancers and Kubernetes learn of a stop only when it begins, or from /readyz, and
// keep sending new clients until then.
type shutdownDelay struct {
	isActive    atomic.Bool  // the delay has begun, and /readyz reports that the node is stopping
	isLeaving   atomic.Bool  // the same, for a drained node that is about to leave its mesh
	lastRequest atomic.Int64 // time of the last client request, in Unix nanoseconds
}

// recentClientWindow is how long after the last client request a stop is still delayed.
const recentClientWindow = time.Minute

// observeRequest records the time of a client request. Probes and operator requests do not count.
func (n *shutdownDelay) observeRequest(s api.Served) {
	switch s.Route {
	case "none", "health", "ready", "metrics", "status", "where", "admin":
	default:
		n.lastRequest.Store(time.Now().UnixNano())
	}
}

// isNeeded reports whether clients must be given time to move: always with Config.AlwaysDelayStop,
// otherwise only if there were recent clients.
func (n *shutdownDelay) isNeeded(cfg Config) bool {
	return cfg.StopDelay > 0 && (cfg.AlwaysDelayStop || time.Since(time.Unix(0, n.lastRequest.Load())) <= recentClientWindow)
}

// failReadinessAndWait makes /readyz answer 503, and waits for at least Config.StopDelay or until ctx ends.
// It does nothing if no delay is needed (see isNeeded), or if isLeaving is already set. A drained node must
// wait while it is still a member, because it can serve nothing once it has left. The caller clears isLeaving
// if the drain is cancelled.
func (n *shutdownDelay) failReadinessAndWait(ctx context.Context, cfg Config) {
	if !n.isNeeded(cfg) || n.isLeaving.Swap(true) {
		return
	}
	delay := cfg.StopDelay
	if cfg.Managed {
		delay += cfg.timing().failedProbesDelay
	}
	cfg.Log.Info("drained, and leaving soon: /readyz answers 503, new clients are still served", "for", delay)
	select {
	case <-time.After(delay):
	case <-ctx.Done():
	}
}

// delayShutdown keeps serving for Config.StopDelay while /readyz answers 503. It skips the delay if
// it is not needed, or the mesh has no other node. A fatal error ends the delay and is returned.
func (n *Node) delayShutdown() error {
	if !n.shutdownDelay.isNeeded(n.cfg) || len(n.catalog.Members()) < 2 {
		return nil
	}
	n.shutdownDelay.isActive.Store(true)
	n.log.Info("stopping soon: /readyz answers 503, new clients are still served", "for", n.cfg.StopDelay)
	if n.cfg.Managed { // other voters may be stopping too
		var resigning sync.WaitGroup
		ctx, cancel := context.WithCancel(context.Background())
		resigning.Go(func() { n.catalog.Resign(ctx) })
		defer resigning.Wait()
		defer cancel()
	}
	select {
	case <-time.After(n.cfg.StopDelay):
		return nil
	case err := <-n.fatal:
		return err
	}
}
