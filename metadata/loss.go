package metadata

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/flotilla-registry/flotilla/internal/backoff"
	"github.com/flotilla-registry/flotilla/internal/durable"
	"github.com/flotilla-registry/flotilla/internal/peer"
	"github.com/flotilla-registry/flotilla/metadata/internal/repair"
)

// Any member may hold the last copy of a blob whose tag is lost. So each member stores every loss itself, and passes it
// on to the members that are not known to have it. The record is no part of the replicated state, because a
// loss sets that state back, and a restore replaces it.

// Loss says that confirmed changes may be lost.
type Loss = repair.Loss

// RecordLoss makes all members warn of loss, and collect no blobs for a week.
func (c *Catalog) RecordLoss(loss Loss) error {
	c.lossMu.Lock()
	defer c.lossMu.Unlock()
	if !slices.ContainsFunc(c.listLosses(), func(known Loss) bool { return known.Cause == loss.Cause }) {
		c.log.Warn("confirmed pushes may be lost", "reason", loss.Summarize(), "changes", loss.Changes)
	}
	defer backoff.Wake(c.lossRecorded)
	return repair.RecordLoss(c.cfg.Dir, loss, c.cfg.Now())
}

func (c *Catalog) listLosses() []Loss {
	losses, _ := repair.ListLosses(c.cfg.Dir, c.cfg.Now()) // an unreadable directory is no sign of a loss
	return losses
}

// MayLackReferences reports whether the tags of stored blobs may be lost, so that none must be collected.
func (c *Catalog) MayLackReferences() bool {
	losses, err := repair.ListLosses(c.cfg.Dir, c.cfg.Now())
	return len(losses) > 0 || err != nil
}

// DescribeSplit returns a problem while a node of another epoch has changes that this mesh lacks, and otherwise "". That
// ends when the node has given them up and joined again, although the warning of the loss stays.
func (c *Catalog) DescribeSplit() string {
	for _, loss := range c.listLosses() {
		if loss.NodeName != "" && !c.HasRejoined(loss.NodeID, loss.NodeName) {
			return "the registry is split: " + loss.NodeName + " has another history, with changes that this mesh may lack"
		}
	}
	return ""
}

// IsReseeded reports whether a site lacks the tags of its blobs, and FinishReseed has not been called since.
func (c *Catalog) IsReseeded() bool {
	return slices.ContainsFunc(c.listLosses(), func(l Loss) bool { return l.EndsWithList })
}

// FinishReseed records that the images are back.
func (c *Catalog) FinishReseed() error {
	c.lossMu.Lock()
	defer c.lossMu.Unlock()
	return repair.EndListLosses(c.cfg.Dir, c.cfg.Now())
}

// shareLossesLoop reads the record only while there is a loss.
func (c *Catalog) shareLossesLoop(ctx context.Context) {
	var attempts backoff.Schedule
	for {
		var retry <-chan time.Time
		if c.shareLosses(ctx, c.cfg.Alive, &attempts) {
			retry = time.After(c.cfg.Timing.Tick)
		}
		select {
		case <-ctx.Done():
			return
		case <-c.lossRecorded:
		case <-retry:
		}
	}
}

// shareLosses sends each loss to the members among listTargets that lack it, as attempts allows. It reports whether there
// is any loss.
func (c *Catalog) shareLosses(ctx context.Context, listTargets func() []string, attempts *backoff.Schedule) (hasLoss bool) {
	if c.history.outdated.Load() != nil {
		return false
	}
	losses := slices.DeleteFunc(c.listLosses(), func(l Loss) bool { return l.OldFile != "" })
	for _, loss := range losses {
		loss.Told = append(loss.Told, c.cfg.ID)
		untold := slices.DeleteFunc(without(listTargets(), loss.Told), func(id string) bool {
			return !isMember(c.state.Shown().Members, id) || !attempts.Allow(id, time.Now())
		})
		answers, _ := peer.Gather(ctx, untold, nil, c.responseTimeout(untold...), func(ctx context.Context, id string) (struct{}, error) {
			return struct{}{}, c.reclaimer.newReplica().SendLoss(ctx, id, loss)
		})
		for _, a := range answers {
			attempts.Forget(a.Member)
			loss.Told = append(loss.Told, a.Member)
		}
		if len(answers) > 0 {
			_ = c.RecordLoss(loss) // otherwise they are told again
		}
	}
	return len(losses) > 0
}

// Discard deletes the metadata of a stopped node, except its record of losses.
func Discard(dir string) error {
	entries, err := os.ReadDir(dir)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	for _, e := range entries {
		if e.Name() != repair.LossFile {
			err = errors.Join(err, os.RemoveAll(filepath.Join(dir, e.Name())))
		}
	}
	return errors.Join(err, durable.SyncFolder(dir))
}
