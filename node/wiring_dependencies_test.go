package node

import (
	"log/slog"
	"testing"
)

// Package api finds the full interfaces of its dependencies by type assertion. If a signature differed, it
// would use an adapter that lacks the features.
func TestPublicPortNeedsNoAdapter(t *testing.T) {
	t.Parallel()
	var log logRecord
	newCluster(t, 1, func(cfg *Config) {
		cfg.Log = slog.New(slog.NewTextHandler(&log, &slog.HandlerOptions{Level: slog.LevelDebug}))
	})
	const message = "resolved a dependency of the public port"
	if len(log.with(message, "full=true")) == 0 {
		t.Error("no dependency was logged")
	}
	for _, line := range log.with(message, "full=false") {
		t.Error(line)
	}
}
