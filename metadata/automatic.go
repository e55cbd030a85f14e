package metadata

import (
	"context"
	"crypto/rand"
	"strings"

	"github.com/flotilla-registry/flotilla/metadata/wire"
)

// automaticPrefix starts the request ID of a command that no client has asked for. It is no field of wire.Command,
// because a leader of the previous version refuses a field that it does not know.
const automaticPrefix = "~"

type automaticKey struct{}

// WithAutomatic returns a context whose writes are the mesh's own, such as those of the mirror or of retention.
// The mesh makes them again by itself, so a recovery that drops them has lost nothing.
func WithAutomatic(ctx context.Context) context.Context {
	return context.WithValue(ctx, automaticKey{}, true)
}

// newRequestID returns the ID of cmd, which has its audit entry already. A write of settings needs no WithAutomatic,
// because the Auditor has described it unless it is bookkeeping.
func newRequestID(ctx context.Context, cmd *wire.Command) string {
	isAutomatic := ctx.Value(automaticKey{}) != nil || cmd.GetSettings() != nil
	if isAutomatic && cmd.Audit == nil {
		return automaticPrefix + rand.Text()
	}
	return rand.Text()
}

// isRequested reports whether a client may have asked for cmd. Earlier versions mark no command, so all of theirs count.
func isRequested(cmd *wire.Command) bool { return !strings.HasPrefix(cmd.RequestId, automaticPrefix) }
