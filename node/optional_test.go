package node

import (
	"github.com/flotilla-registry/flotilla/api"
	"github.com/flotilla-registry/flotilla/internal/optionaltest"
)

// Optional interfaces are found by type assertion, so a mismatch would silently turn a feature off.
var (
	_ api.ZoneLocator      = new(Node).prefetch
	_ optionaltest.Archive = new(Node).archiver
	_ optionaltest.Names   = catalogAdapter{}
)
