package metadata

import (
	"context"
	"errors"
	"io"
	"os"
	"path/filepath"

	"github.com/flotilla-registry/flotilla/internal/backoff"
	"github.com/flotilla-registry/flotilla/internal/durable"
	"github.com/flotilla-registry/flotilla/metadata/state"
)

// A lone node whose images can be fetched again keeps a seed: its metadata without the repositories. If it loses
// both its log and its state, it continues from the seed, with its credentials, accounts and access policy. While
// it serves images that its source would not name again, the seed has the repositories too.

// seedWriter keeps Config.SeedFile current. It belongs to one goroutine.
type seedWriter struct {
	cfg         *Config
	state       *state.State
	needsImages func() (bool, error)

	// These fields describe the last successful update.
	roster          *state.Roster
	settingsVersion uint64
	seedVersion     string
	applied         uint64
	hasImages       bool
}

// updateSeedLoop updates the seed periodically, and a last time when ctx ends.
func (c *Catalog) updateSeedLoop(ctx context.Context) {
	w := seedWriter{cfg: &c.cfg, state: c.state, needsImages: func() (bool, error) { return c.cfg.HasSeedImages(c) }}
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
	applied := w.state.Applied()
	var err error
	switch {
	case roster == w.roster && settingsVersion == w.settingsVersion && (!w.hasImages || applied == w.applied):
		return nil
	case w.cfg.IsSeedSetting == nil || len(roster.Members) > 1:
		w.seedVersion = ""
		w.hasImages = false
		err = durable.RemoveWithCopy(w.cfg.SeedFile)
	case !isCurrent || len(roster.Members) == 0:
		return nil
	default:
		err = w.writeIfChanged()
	}
	if err == nil {
		w.roster = roster
		w.settingsVersion = settingsVersion
		w.applied = applied
	}
	return err
}

// writeIfChanged reads the state twice, which spares both the memory for a large seed and needless writes.
func (w *seedWriter) writeIfChanged() error {
	hasImages, err := w.needsImages()
	if err != nil {
		return err
	}
	var version string
	write := func(out io.Writer) (err error) {
		version, err = w.state.Seed(out, hasImages, func(key string) bool { return w.cfg.IsSeedSetting(key, hasImages) })
		return err
	}
	if err := write(io.Discard); err != nil || (version == w.seedVersion && hasImages == w.hasImages) {
		return err
	}
	f, err := os.OpenFile(w.cfg.SeedFile+".new", os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return err
	}
	if err := errors.Join(durable.WriteAndRename(f, w.cfg.SeedFile, write), durable.SyncFolder(filepath.Dir(w.cfg.SeedFile))); err != nil {
		return err
	}
	w.seedVersion = version
	w.hasImages = hasImages
	return nil
}
