package metadata

import (
	"context"
	"fmt"

	"github.com/flotilla-registry/flotilla/metadata/state"
	"github.com/flotilla-registry/flotilla/metadata/wire"
)

// Settings are small replicated values that this package does not interpret, such as accounts and
// the access policy.

// Change sets or deletes one setting.
type Change struct {
	Key   string
	Value []byte // nil deletes the setting, if it exists
	// If is the Revision that the setting must have, or 0 if it must not exist. nil makes the change
	// unconditional.
	If *uint64
}

// Change applies changes atomically; their keys must be distinct. actor is the requesting user,
// recorded in the log for operators. everywhere reports that every live node has applied the
// changes, so none acts on the old values.
//
// Change returns ErrConflict if a setting does not have the expected revision; read the settings
// again. It returns ErrDenied if the changes are malformed or exceed 4 MiB, or if the mesh would
// hold more than 10,000 settings or 16 MiB.
func (c *Catalog) Change(ctx context.Context, actor string, changes ...Change) (everywhere bool, err error) {
	op := &wire.Settings{Changes: toWireSettings(changes)}
	if err := state.CheckChanges(op.Changes); err != nil { // keep malformed changes out of the log
		return false, fmt.Errorf("change settings: %w", err)
	}
	cmd := &wire.Command{Actor: actor, Op: &wire.Command_Settings{Settings: op}}
	job := findJob(ctx)
	if job == nil {
		return c.writeAndAwaitMembers(ctx, "change settings", cmd)
	}
	return false, wrapWrite("change settings", c.writeInJob(ctx, job, cmd))
}

func toWireSettings(changes []Change) []*wire.Setting {
	converted := make([]*wire.Setting, len(changes))
	for i, ch := range changes {
		converted[i] = &wire.Setting{Key: ch.Key, Value: ch.Value, Revision: ch.If}
	}
	return converted
}

// Settings returns copies of the settings whose keys start with prefix, in key order, from the local
// replica.
func (c *Catalog) Settings(prefix string) ([]Setting, error) {
	all, err := c.state.Settings(prefix)
	return all, wrapReadError("settings", err)
}

// SettingsVersion returns a number that increases when this node applies a change of settings. It
// has increased on every live node by the time Change reports everywhere. To cache data derived from
// settings, read the version first and Settings second; the cache is valid while the version stays
// the same. The version may increase without a change, and is not comparable between processes.
func (c *Catalog) SettingsVersion() uint64 { return c.state.SettingsVersion() }
