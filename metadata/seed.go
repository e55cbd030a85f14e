package metadata

import (
	"context"
	"errors"
	"io/fs"
	"path/filepath"

	"github.com/flotilla-registry/flotilla/metadata/internal/repair"
	"github.com/flotilla-registry/flotilla/metadata/state"
	"github.com/flotilla-registry/flotilla/node/backoff"
	"github.com/flotilla-registry/flotilla/node/durable"
)

// A lone node whose images can be fetched again keeps a seed: its metadata without the repositories. If it loses
// both its log and its state, it continues from the seed, with its credentials, accounts and access policy.

// seedWriter keeps Config.SeedFile current. It belongs to one goroutine.
type seedWriter struct {
	cfg   *Config
	state *state.State

	// These fields describe the last successful update.
	roster          *state.Roster
	settingsVersion uint64
	seedVersion     string
}

// updateSeedLoop updates the seed periodically, and a last time when ctx ends.
func (c *Catalog) updateSeedLoop(ctx context.Context) {
	w := seedWriter{cfg: &c.cfg, state: c.state}
	hasFailed := false
	for ctx.Err() == nil && !c.IsReadOnly() {
		backoff.Sleep(ctx, stateSyncInterval)
		err := w.update(c.Proven() && c.isSoleVoter())
		if err != nil && !hasFailed {
			c.log.Warn("cannot update the second copy of the settings", "error", err)
		}
		hasFailed = err != nil
	}
}

// update writes the seed if it has changed. It deletes the seed of a mesh with several members, from which a second
// mesh could start.
func (w *seedWriter) update(isCurrent bool) error {
	roster := w.state.Shown()
	settingsVersion := w.state.SettingsVersion()
	version := ""
	var err error
	switch {
	case roster == w.roster && settingsVersion == w.settingsVersion:
		return nil
	case w.cfg.IsSeedSetting == nil || len(roster.Members) > 1:
		err = durable.RemoveWithCopy(w.cfg.SeedFile)
	case !isCurrent || len(roster.Members) == 0:
		return nil
	default:
		var stream []byte
		stream, version, err = w.state.Seed(w.cfg.IsSeedSetting)
		if err == nil && version != w.seedVersion {
			err = durable.WriteFile(w.cfg.SeedFile, stream)
		}
	}
	if err == nil {
		w.roster = roster
		w.settingsVersion = settingsVersion
		w.seedVersion = version
	}
	return err
}

// IsReseeded reports whether the replica has continued from its seed, and FinishReseed has not been called since.
// A blob that it does not reference may then still be needed.
func (c *Catalog) IsReseeded() bool {
	_, err := durable.StatWithCopy(filepath.Join(c.cfg.Dir, repair.ReseededFile))
	return !errors.Is(err, fs.ErrNotExist)
}

// FinishReseed records that the images are back.
func (c *Catalog) FinishReseed() error {
	return durable.RemoveWithCopy(filepath.Join(c.cfg.Dir, repair.ReseededFile))
}
