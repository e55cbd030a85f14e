package metadata

import (
	"context"
	"path/filepath"
	"time"

	"github.com/flotilla-registry/flotilla/internal/durable"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

// LocalBackup is like Backup, but needs no leader. The backup has all changes until currentAsOf,
// and may lack later ones. A replica that was never complete refuses, because its backup could
// lack any part of the metadata, including the accounts.
func (c *Catalog) LocalBackup(ctx context.Context) (b *Backup, currentAsOf time.Time, err error) {
	_, leave, err := c.tasks.enter(ctx)
	if err != nil {
		return nil, time.Time{}, err
	}
	defer leave()
	if err := c.checkNotReadOnly(); err != nil { // a backup is read from a checkpoint on disk
		return nil, time.Time{}, err
	}
	_, markerErr := durable.StatWithCopy(filepath.Join(c.cfg.Dir, caughtUpFile))
	if c.Cluster().ID == "" || (markerErr != nil && !c.Proven()) {
		return nil, time.Time{}, oci.ErrUnavailable.Because("this node reaches no leader, and has not received all metadata yet: back up another node")
	}
	// Both times are read before the checkpoint is made, so it contains what they promise.
	c.readState.Lock()
	currentAsOf = c.readState.lastConfirmed
	c.readState.Unlock()
	if lastChange := c.LogTime(); lastChange.After(currentAsOf) {
		currentAsOf = lastChange
	}
	if b, err = c.createBackup(); err != nil {
		return nil, time.Time{}, oci.ErrUnavailable.Because("this node cannot make a backup").Wrap(err)
	}
	return b, currentAsOf, nil
}
