package node

import (
	"fmt"
	"log/slog"

	"github.com/flotilla-registry/flotilla/node/internal/health"
	"github.com/flotilla-registry/flotilla/node/internal/port"
)

func (n *Node) auditFeature() feature {
	return feature{
		name:     "audit",
		metrics:  n.collectAuditMetrics,
		warnings: []health.Source{health.FromLines(health.AuditLog, n.audit.Warnings)},
	}
}

// openAuditLog returns the logger for --audit-log, or nil if the flag is not set.
func (n *Node) openAuditLog() (_ *slog.Logger, err error) {
	if n.cfg.AuditLog == "" {
		return nil, nil
	}
	if n.audit, err = port.OpenAuditWriter(n.cfg.AuditLog, n.log); err != nil {
		return nil, fmt.Errorf("%w: --audit-log: %w", ErrConfig, err)
	}
	return slog.New(slog.NewJSONHandler(n.audit, nil)), nil
}
