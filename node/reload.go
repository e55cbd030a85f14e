package node

import "context"

// Reload reopens the audit log after log rotation, and applies the file of Config.Apply. The TLS
// certificate and the htpasswd file need no Reload: requests check them for changes, at most once a
// second.
func (n *Node) Reload() { n.reloadFiles(context.Background()) }

func (n *Node) reloadFiles(ctx context.Context) {
	n.audit.reopenAndLog()
	n.applier.Reload(ctx)
}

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
			n.reloadFiles(ctx)
			report(true)
		}
	}
}
