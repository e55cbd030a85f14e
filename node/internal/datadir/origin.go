package datadir

import (
	"encoding/json"
	"fmt"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/auth"
	"github.com/flotilla-registry/flotilla/internal/durable"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/failover"
)

// originFile holds the failover.Origin of the last recovery that this node has carried out or followed.
const originFile = "origin.json"

// FailoverBackupFile has the metadata from before the last failover that continued with this node's log.
const FailoverBackupFile = "before-failover.tar"

// LoadOrigin returns the recovery with which this node's epoch began, or nil if that is unknown.
func (f *Dir) LoadOrigin() *failover.Origin {
	origin := f.readOrigin()
	if origin == nil || origin.Epoch == 0 || origin.Epoch != f.CurrentState().Epoch {
		return nil
	}
	return origin
}

// readOrigin returns nil for a damaged file, because a node that is fenced then stays out.
func (f *Dir) readOrigin() (origin *failover.Origin) {
	b, _ := os.ReadFile(f.Path(originFile))
	if json.Unmarshal(b, &origin) != nil || origin == nil || len(origin.Kept) == 0 {
		return nil
	}
	return origin
}

// SaveOrigin stores origin. LoadOrigin returns it once this node is in its epoch.
func (f *Dir) SaveOrigin(origin failover.Origin) error { return f.writeJSON(originFile, origin) }

// completeOrigin gives the stored origin of a recovery in progress its epoch, which is chosen last.
func (f *Dir) completeOrigin(epoch metadata.Epoch) error {
	origin := f.readOrigin()
	if origin == nil || origin.Epoch != 0 {
		return nil
	}
	origin.Epoch = epoch
	return f.SaveOrigin(*origin)
}

func (f *Dir) writeJSON(name string, value any) error {
	b, err := json.MarshalIndent(value, "", "  ")
	if err == nil {
		err = durable.WriteFile(f.Path(name), b)
	}
	if err != nil {
		return fmt.Errorf("data folder: %w", err)
	}
	return nil
}

// newOrigin describes the recovery that cfg is about to make of the metadata found.
func newOrigin(cfg metadata.RecoverConfig, found metadata.Recovered, plan failover.Plan) failover.Origin {
	origin := failover.Origin{
		From: LogPosition{Epoch: found.Cluster.Epoch, Term: found.Term, Index: found.Index, Written: max(found.LogTime.Unix(), 0)},
		At:   time.Now().UTC(), Zone: plan.Zone, Backup: plan.Backup,
	}
	for _, m := range slices.Concat(found.Kept, found.Buried) {
		switch {
		case m.ID == cfg.ID:
			origin.Kept = slices.Insert(origin.Kept, 0, failover.NewNode(m))
		case slices.Contains(cfg.Keep, m.ID):
			origin.Kept = append(origin.Kept, failover.NewNode(m))
		default:
			origin.Removed = append(origin.Removed, failover.NewNode(m))
		}
	}
	return origin
}

// newAuditEntry returns the entry of a recovery by flotilla failover, and nil for any other.
func newAuditEntry(origin failover.Origin) *metadata.AuditEntry {
	if origin.Zone == "" {
		return nil
	}

	var removed []string
	for _, n := range origin.Removed {
		removed = append(removed, n.Name)
	}
	slices.Sort(removed)

	// The trail refuses a large entry, and with it the recovery.
	const maxListLen = 1024
	parameters := map[string]string{"removed": admin.Truncate(strings.Join(removed, ","), maxListLen)}
	details, _ := json.Marshal(admin.AuditDetails{Node: origin.Kept[0].Name, Subject: origin.Zone, Parameters: parameters}) // texts always encode
	return &metadata.AuditEntry{Account: auth.OperatorName, Operation: "startFailover", ByAdmin: true, Details: details}
}
