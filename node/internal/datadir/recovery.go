package datadir

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"slices"
	"time"

	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/durable"
)

// recoveriesFile lists the latest recoveries that continued with this node's log. It has several,
// because repeating a finished recovery starts another epoch.
const recoveriesFile = "recoveries.json"

const maxRecoveries = 8

// LogPosition identifies an entry of the Raft log in one epoch.
type LogPosition struct {
	Epoch metadata.Epoch `json:"epoch"`
	Term  uint64         `json:"term"`
	Index uint64         `json:"index"`
}

// IsAfter reports whether p is newer than q, which must be of the same epoch.
func (p LogPosition) IsAfter(q LogPosition) bool {
	return cmp.Or(cmp.Compare(p.Term, q.Term), cmp.Compare(p.Index, q.Index)) > 0
}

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
func (f *Dir) saveRecovery(end LogPosition) error {
	ends, _ := f.LoadRecoveries() // a damaged file must not prevent a recovery
	ends = append(slices.DeleteFunc(ends, func(p LogPosition) bool { return p.Epoch == end.Epoch }), end)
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
	if err := f.checkNotFenced(); err != nil {
		return epoch, fmt.Errorf("this node cannot be first in --voters: %w", err)
	}
	// node.json gets the new epoch last. After an interruption the node therefore refuses to start,
	// and comparing the epochs shows whether the metadata was already recovered.
	isInOldEpoch := found.Cluster.Epoch == epoch
	if isInOldEpoch {
		if err := f.saveRecovery(LogPosition{Epoch: epoch, Term: found.Term, Index: found.Index}); err != nil {
			return epoch, err
		}
	}
	if isInOldEpoch || found.Unfinished {
		var err error
		if found, err = metadata.Recover(cfg); err != nil {
			return epoch, err
		}
	}
	return found.Cluster.Epoch, f.SaveMembership(found.Cluster, false)
}

// lostChangesFile holds the warning of a managed node that rejoined a mesh which may lack its changes.
const lostChangesFile = "lost-changes"

// lostChangesTTL ends that warning, because a container may have no shell with which to delete the file.
const lostChangesTTL = 7 * 24 * time.Hour

// SaveLostChangesWarning stores the warning that a recovery may have dropped changes of this node.
func (f *Dir) SaveLostChangesWarning(line string) error {
	return durable.WriteWithCopy(f.Path(lostChangesFile), []byte(line))
}

// isLostChangesWarning reports whether b is a whole warning, which ends with the path from metadata.Aside.
func isLostChangesWarning(b []byte) bool {
	rest := bytes.TrimRight(b, "0123456789")
	return isText(b) && len(rest) < len(b) && bytes.HasSuffix(rest, []byte(".aside-"))
}

// LostChangesWarnings returns the stored warning until it expires.
func (f *Dir) LostChangesWarnings() []string {
	info, err := durable.StatWithCopy(f.Path(lostChangesFile))
	if err != nil || time.Since(info.ModTime()) > lostChangesTTL {
		return nil
	}
	line, _, err := f.readFile(lostChangesFile)
	if err == nil && !isText(line) {
		err = errors.New("the file " + lostChangesFile + ", which has the details, is damaged")
	}
	if err != nil {
		return []string{"confirmed pushes may be lost: " + err.Error()}
	}
	return []string{string(line)}
}
