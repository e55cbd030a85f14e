package datadir

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"slices"
	"time"

	"github.com/flotilla-registry/flotilla/internal/durable"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/failover"
)

// recoveriesFile lists the latest recoveries that continued with this node's log. It has several,
// because repeating a finished recovery starts another epoch.
const recoveriesFile = "recoveries.json"

const maxRecoveries = 8

// LogPosition identifies an entry of the Raft log in one epoch.
type LogPosition = failover.LogPosition

// LoadRecoveries returns where this node's log ended in each epoch that it recovered from.
func (f *Dir) LoadRecoveries() (ends []LogPosition, err error) {
	b, err := os.ReadFile(f.Path(recoveriesFile))
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err == nil {
		err = json.Unmarshal(b, &ends)
	}
	if err != nil {
		return nil, fmt.Errorf("read %s: %w", f.Path(recoveriesFile), err)
	}
	return ends, nil
}

// saveRecovery records that the mesh is being recovered from this node's Raft log. end is the last position
// of that log.
func (f *Dir) saveRecovery(end LogPosition) error { return f.replaceRecovery(end.Epoch, end) }

// replaceRecovery deletes the record of a recovery from epoch, and appends added.
func (f *Dir) replaceRecovery(epoch metadata.Epoch, added ...LogPosition) error {
	ends, _ := f.LoadRecoveries() // a damaged file must not prevent a recovery
	ends = append(slices.DeleteFunc(ends, func(p LogPosition) bool { return p.Epoch == epoch }), added...)
	b, err := json.Marshal(ends[max(0, len(ends)-maxRecoveries):])
	if err == nil {
		err = durable.WriteWithCopy(f.Path(recoveriesFile), b)
	}
	if err != nil {
		return fmt.Errorf("data folder: %w", err)
	}
	return nil
}

// StartNewEpoch recovers the metadata that found describes, and returns the new epoch. epoch is the node's
// epoch before the recovery. It fails on a fenced node, because recovering that node would create a second
// mesh.
func (f *Dir) StartNewEpoch(cfg metadata.RecoverConfig, found metadata.Recovered, epoch metadata.Epoch) (metadata.Epoch, error) {
	return f.startNewEpoch(cfg, found, epoch, failover.Plan{})
}

// startNewEpoch is StartNewEpoch for a recovery that may have a plan.
func (f *Dir) startNewEpoch(cfg metadata.RecoverConfig, found metadata.Recovered, epoch metadata.Epoch, plan failover.Plan) (metadata.Epoch, error) {
	if err := f.checkNotFenced(); err != nil {
		return epoch, fmt.Errorf("this node cannot be first in --voters: %w", err)
	}
	// node.json gets the new epoch last. After an interruption the node therefore refuses to start,
	// and comparing the epochs shows whether the metadata was already recovered.
	isInOldEpoch := found.Cluster.Epoch == epoch
	if isInOldEpoch {
		origin := newOrigin(cfg, found, plan)
		if err := f.saveRecovery(origin.From); err != nil {
			return epoch, err
		}
		if err := f.SaveOrigin(origin); err != nil {
			return epoch, err
		}
		cfg.Audit = newAuditEntry(origin)
	}
	if witness := f.CurrentState().OutdatedBy; witness != "" {
		cfg.Loss = &metadata.Loss{
			ID: "outdated." + cfg.ID + "." + epoch.String(), To: time.Now(),
			Cause: "the mesh was recovered from an old copy of a data folder, and " + witness + " had a later history",
		}
	}
	if isInOldEpoch || found.Unfinished {
		var err error
		if found, err = metadata.Recover(cfg); err != nil {
			return epoch, err
		}
	}
	if err := f.completeOrigin(found.Cluster.Epoch); err != nil {
		return epoch, err
	}
	return found.Cluster.Epoch, f.SaveMembership(found.Cluster, false)
}

// lostChangesFile is where releases up to 0.5.0 stored the warning of a managed node that rejoined a mesh which may
// lack its changes.
const lostChangesFile = "lost-changes"

// lostChangesTTL ends that warning.
const lostChangesTTL = 7 * 24 * time.Hour

// DeleteLostChanges deletes what ReadLostChanges returns.
func (f *Dir) DeleteLostChanges() error { return durable.RemoveWithCopy(f.Path(lostChangesFile)) }

// isLostChangesWarning reports whether b is a whole warning, which ends with the path from metadata.Aside.
func isLostChangesWarning(b []byte) bool {
	rest := bytes.TrimRight(b, "0123456789")
	return isText(b) && len(rest) < len(b) && bytes.HasSuffix(rest, []byte(".aside-"))
}

// ReadLostChanges returns the warning that an earlier release has stored, and its time, until it expires.
func (f *Dir) ReadLostChanges() (warning string, at time.Time) {
	info, err := durable.StatWithCopy(f.Path(lostChangesFile))
	if err != nil || time.Since(info.ModTime()) > lostChangesTTL {
		return "", at
	}
	line, _, err := f.readFile(lostChangesFile)
	if err != nil || !isText(line) {
		return "the file " + lostChangesFile + ", which had the details, was damaged", info.ModTime()
	}
	return string(line), info.ModTime()
}
