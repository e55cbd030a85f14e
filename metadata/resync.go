package metadata

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"

	"github.com/flotilla-registry/flotilla/internal/backoff"
	"github.com/flotilla-registry/flotilla/internal/durable"
	"github.com/flotilla-registry/flotilla/metadata/internal/raftstore"
	"github.com/flotilla-registry/flotilla/metadata/internal/reclaim"
	"github.com/flotilla-registry/flotilla/metadata/internal/repair"
	"github.com/flotilla-registry/flotilla/metadata/state"
)

// A node resyncs if its metadata has diverged from the mesh, or is damaged beyond what its own stores can repair. It
// sets its state, snapshots and log aside, and fetches them from the leader like a new member. Exported names and the
// marker file call this a renewal. A resync begins at startup (open_repair.go), so a running node that needs one
// writes a marker and exits. One that finds the need at startup first waits for a source (resync_wait.go).
//
// Until the node has caught up, its vote is limited (resync_votes.go). It uses the members from its old metadata,
// because the start of the log may list none of the current ones. If they are unreadable too, it gets them from
// another member (RenewAmong).

// resyncMarker is the content of resyncFile, which exists from the decision to resync until the node
// has caught up. Its field names are the stored JSON format.
type resyncMarker struct {
	Why     string
	Floor   state.Position
	Emptied bool // the old metadata is gone; any present metadata came from the leader
	Cluster Cluster
	Members []Member

	IsTailLost    bool // the end of the old log, or its term, is unknown, and no leader has been confirmed since
	KeepsOldFiles bool `json:",omitempty"` // the old metadata has confirmed changes that the mesh lacks
}

const resyncFile = "renewal.json"

// scheduleResync writes the marker that makes the next start resync, and returns the error to show
// to the operator. It first seals the log, so that this node acknowledges no further entries.
// The next start trusts none of the local stores, whatever their checksums say.
func (c *Catalog) scheduleResync(u *state.Unfit, voters []string) error {
	if c.logs != nil {
		c.logs.Seal()
	}
	if len(without(voters, []string{c.cfg.ID})) == 0 {
		return fmt.Errorf("%w; no other voter has the metadata: start this node again, which repairs what it can; "+
			"if that fails, start it with an empty data folder and restore a backup into it (flotilla restore)", u)
	}
	r := resyncMarker{Why: u.Error(), Floor: u.Floor, KeepsOldFiles: u.IsOverwritten}
	known := u.Known
	if known == nil && c.state != nil {
		known = c.state.Shown()
	}
	if known != nil {
		r.Cluster = known.Cluster
		r.Members = known.Members
	}
	err := error(nil)
	if r.Floor == (state.Position{}) {
		r.Floor, err = c.lastLogPosition()
	}
	if old := c.resync.Load(); old != nil && r.Floor.Before(old.Floor) { // an earlier resync has not restored the whole log yet
		r.Floor = old.Floor
	}
	r.IsTailLost = c.isAbstaining()
	if err == nil && u.IsOverwritten {
		err = c.RecordLoss(c.describeDroppedHistory(newerMember{c.cfg.ID, c.lastAppliedEntry()}))
	}
	if err == nil {
		err = r.write(c.cfg.Dir)
	}
	if err != nil {
		return fmt.Errorf("%w; it cannot be discarded: %w", u, err)
	}
	return fmt.Errorf("%w; when this node starts again, it fetches the metadata from the leader", u)
}

// lastLogPosition returns the position of the last log entry or of the newest snapshot, whichever is
// later.
func (c *Catalog) lastLogPosition() (state.Position, error) {
	if c.wait != nil {
		return c.wait.found.SalvagedEnd(), nil
	}
	last, err := c.logs.LastIndex()
	if err != nil {
		return state.Position{}, err
	}
	end := state.Position{Term: c.logs.TermAt(last), Index: last}
	metas, err := raftstore.ViewSnapshots(c.snapshotDir(), nil, c.log).ListMeta()
	if err == nil && len(metas) > 0 && end.Before(state.Position{Term: metas[0].Term, Index: metas[0].Index}) {
		end = state.Position{Term: metas[0].Term, Index: metas[0].Index}
	}
	return end, err
}

func (c *Catalog) snapshotDir() string { return filepath.Join(c.cfg.Dir, "snapshots") }

func (r *resyncMarker) write(dir string) error {
	b, err := json.Marshal(r)
	if err != nil {
		return err
	}
	return durable.WriteWithCopy(filepath.Join(dir, resyncFile), b)
}

func removeResyncMarker(dir string) error {
	return durable.RemoveWithCopy(filepath.Join(dir, resyncFile))
}

// isObsolete reports whether the closed state in dir has been fetched again, beyond all that the node had
// acknowledged. That tells a copy which an earlier release has left behind from one whose file is lost.
func (r *resyncMarker) isObsolete(dir string) bool {
	applied, _, err := state.Examine(filepath.Join(dir, "state"))
	if !r.Emptied && !r.IsTailLost && r.Floor.Index == 0 { // the diverged state itself may be in the floor's term
		return err == nil && applied.Term > r.Floor.Term
	}
	return err == nil && r.Floor.Before(applied)
}

// readResyncMarker returns the marker in dir, or nil if no resync is pending.
func readResyncMarker(dir string) (*resyncMarker, error) {
	path := filepath.Join(dir, resyncFile)
	if _, err := durable.StatWithCopy(path); errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	b, isFromCopy, err := durable.ReadWithCopy(path, json.Valid)
	r := new(resyncMarker)
	if err == nil {
		err = json.Unmarshal(b, r)
	}
	if durable.IsDamage(err) {
		return &resyncMarker{Why: resyncFile + " is damaged", IsTailLost: true}, nil
	}
	if err != nil {
		return nil, fmt.Errorf("read %s: %w", resyncFile, err)
	}
	if isFileMissing(path) && r.isObsolete(dir) {
		_ = durable.RemoveCopy(path) // it stays obsolete on a read-only disk
		return nil, nil
	}
	r.IsTailLost = r.IsTailLost || isFromCopy // after a crash, the copy may have an older floor
	return r, nil
}

// extendResyncMarker returns the marker for stores that are about to be emptied. It keeps the limits of old, which is
// nil unless a resync is pending. soleVoter is nil unless the node was the only voter.
func extendResyncMarker(old *resyncMarker, found *repair.Findings, soleVoter *reclaim.Record) *resyncMarker {
	r := resyncMarker{Why: found.Problem().Error()}
	if old != nil {
		r = *old
		r.Emptied = false
	}
	floor := found.Floor
	if found.IsTailLost() || soleVoter != nil {
		r.IsTailLost = true
		floor = state.Position{Term: found.Term + 1} // for an earlier release, which knows only the floor
	}
	if r.Floor.Before(floor) {
		r.Floor = floor
	}
	if old == nil && found.Known != nil {
		r.Cluster = found.Known.Cluster
		r.Members = found.Known.Members
	}
	if soleVoter != nil {
		r.Cluster = soleVoter.Cluster
		r.Members = soleVoter.Members
	}
	return &r
}

// RenewAmong supplies the members for a resync that could not read them from the old metadata;
// otherwise it does nothing. Call it before any of them is allowed a Raft connection, so that the
// resync cannot finish concurrently.
func (c *Catalog) RenewAmong(mesh Cluster, members []Member) error {
	old := c.resync.Load()
	if old == nil || len(old.Members) > 0 {
		return nil
	}
	r := *old
	r.Cluster = mesh
	r.Members = members
	if c.wait == nil { // a waiting node writes the marker once its source is confirmed
		if err := r.write(c.cfg.Dir); err != nil {
			return fmt.Errorf("write %s: %w", resyncFile, err)
		}
	}
	c.resync.Store(&r)
	c.state.ShowMeanwhile(&state.Roster{Cluster: mesh, Members: members})
	backoff.Wake(c.membersChanged)
	return nil
}

// finishResync waits until this node has caught up, then deletes the marker and leaves resync mode.
func (c *Catalog) finishResync(ctx context.Context) {
	c.awaitConfirmedLeader(ctx)
	if c.catchUpWithRetry(ctx) != nil || c.logs.MarkSoleVoter(raftstore.FindSoleVoter(c.raft.GetConfiguration().Configuration())) != nil {
		return // the next start continues the resync
	}
	if err := repair.DeleteRemains(c.cfg.Dir); err != nil {
		c.log.Warn("cannot delete the remains of the old metadata", "error", err)
	}
	if err := removeResyncMarker(c.cfg.Dir); err != nil {
		c.log.Warn("cannot delete renewal.json; the next start deletes it", "error", err)
	}
	c.state.ShowMeanwhile(nil)
	c.resync.Store(nil)
	backoff.Wake(c.membersChanged)
	c.log.Info("this node has fetched the metadata from the leader")
}

// Renewing returns the reason for the running or awaited resync, or "" if there is none.
func (c *Catalog) Renewing() string {
	r := c.resync.Load()
	if r == nil {
		return ""
	}
	if obstacle := c.reclaimer.describeObstacle(); obstacle != "" {
		return r.Why + "; " + obstacle
	}
	return r.Why
}
