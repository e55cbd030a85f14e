package node

import "context"

// Reload reopens the audit log after log rotation. The TLS certificate, the htpasswd file and the file
// of Config.Apply need no Reload: the node checks them for changes by itself.
func (n *Node) Reload() { n.audit.ReopenAndLog() }

// reloadOnSignal calls Reload for each signal on Config.Reload until ctx ends.
func (n *Node) reloadOnSignal(ctx context.Context) {
	report := func(bool) {}
	if n.cfg.Supervisor != nil {
		report = n.cfg.Supervisor.OnReload
	}
	for {
		select {
		case <-ctx.Done():
			return
		case <-n.cfg.Reload:
			report(false)
			n.Reload()
			report(true)
		}
	}
}
