package metadata

import (
	"context"
	"encoding/json"
	"strings"

	"github.com/flotilla-registry/flotilla/metadata/state"
	"github.com/flotilla-registry/flotilla/metadata/wire"
)

// MaxAuditDetailsSize is the limit of AuditEntry.Details, in bytes.
const MaxAuditDetailsSize = state.MaxAuditDetailsSize

// clusterEditKey is the Edit.Key of the settings that are fields of Cluster.
const clusterEditKey = "settings"

// Edit is the change that a write makes to one setting or site record. The values may contain secrets, and are nil for a
// record that does not exist.
type Edit struct {
	Key           string
	Before, After []byte
}

// Auditor is called before each write of settings, of site records or of the mesh's own settings. It returns the entry
// that is committed together with the write, and a function to call after that commit. If that function is nil, the write
// is not audited.
type Auditor func(actor string, edits []Edit) (entry AuditEntry, onCommit func())

type auditorKey struct{}

// WithAuditor returns a context whose writes are described to a. Writes without one are the mesh's own bookkeeping.
func WithAuditor(ctx context.Context, a Auditor) context.Context {
	return context.WithValue(ctx, auditorKey{}, a)
}

// attachAuditEntry sets cmd.Audit to the entry of the context's Auditor. onCommit is nil if cmd is not audited.
func (c *Catalog) attachAuditEntry(ctx context.Context, cmd *wire.Command) (onCommit func(), err error) {
	audit, ok := ctx.Value(auditorKey{}).(Auditor)
	if !ok {
		return nil, nil
	}
	edits, err := c.listEdits(ctx, cmd)
	if err != nil || len(edits) == 0 {
		return nil, err
	}
	entry, onCommit := audit(cmd.Actor, edits)
	if onCommit != nil {
		cmd.Audit = toWireAuditEntry(entry)
	}
	return onCommit, nil
}

func toWireAuditEntry(e AuditEntry) *wire.AuditEntry {
	return &wire.AuditEntry{Account: strings.ToValidUTF8(e.Account, "?"), Operation: e.Operation, ByAdmin: e.ByAdmin, Details: e.Details}
}

// listEdits returns what cmd does to the local replica. Edit.Before is exact for a change that expects a revision,
// because the command is rejected if the record has another.
func (c *Catalog) listEdits(ctx context.Context, cmd *wire.Command) (edits []Edit, err error) {
	for _, change := range cmd.GetSettings().GetChanges() {
		before, err := c.state.SettingValue(change.Key)
		if err != nil {
			return nil, wrapReadError("settings", err)
		}
		edits = append(edits, Edit{change.Key, before, change.Value})
	}
	for _, change := range cmd.GetSites().GetChanges() {
		stored, err := c.SiteRecords([]string{change.Key})
		if err != nil {
			return nil, err
		}
		edit := Edit{Key: change.Key, After: change.Value}
		if len(stored) > 0 {
			edit.Before = stored[0].Value
		}
		edits = append(edits, edit)
	}
	policies := listPolicies(cmd)
	if len(policies) == 0 {
		return edits, nil
	}
	if err := c.Sync(ctx); err != nil { // a policy expects no revision, so a stale replica could hide the change
		return nil, err
	}
	before, after := c.state.PreviewPolicies(policies)
	return append(edits, Edit{clusterEditKey, encodeClusterSettings(before), encodeClusterSettings(after)}), nil
}

// encodeClusterSettings returns the settings of c as JSON, under their names in the configuration document.
func encodeClusterSettings(c Cluster) []byte {
	fields := struct {
		Copies       int    `json:"copies"`
		Survive      string `json:"survive"`
		MainZone     string `json:"mainZone,omitempty"`
		KeepUntagged string `json:"keepUntagged"`
	}{c.Replicas, "node", c.MainZone, "forever"}
	if c.SurviveZone {
		fields.Survive = "zone"
	}
	if c.UntaggedAfter != 0 {
		fields.KeepUntagged = c.UntaggedAfter.String()
	}
	encoded, _ := json.Marshal(fields) // cannot fail for numbers and strings
	return encoded
}

// AppendAuditEntry adds an entry to the trail for an operation that changes no settings. The mesh assigns its Number
// and Time.
func (c *Catalog) AppendAuditEntry(ctx context.Context, e AuditEntry) error {
	_, err := c.write(ctx, &wire.Command{Audit: toWireAuditEntry(e), Op: &wire.Command_AuditOnly{AuditOnly: &wire.AuditOnly{}}})
	if err != nil {
		c.auditFailures.Add(1)
	}
	return wrapWrite("append to the audit trail", err)
}

// AuditTrail lists entries of the audit trail, newest first.
func (c *Catalog) AuditTrail(ctx context.Context, q AuditQuery) (List[AuditEntry], error) {
	return readList(ctx, c, func() ([]AuditEntry, bool, error) { return c.state.AuditTrail(ctx, q) })
}

// AuditStats describes the audit trail of the local replica.
type AuditStats struct {
	Entries, Bytes int64
	Dropped        int64 // entries that have made room for newer ones
	Failures       int64 // calls of AppendAuditEntry that have failed on this node since it started
}

// AuditStats returns the figures of the audit trail.
func (c *Catalog) AuditStats() (AuditStats, error) {
	kept, dropped, err := c.state.MeasureAuditTrail()
	return AuditStats{kept.Entries, kept.Bytes, dropped, c.auditFailures.Load()}, wrapReadError("audit trail", err)
}
