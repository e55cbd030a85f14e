package metadata

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/flotilla-registry/flotilla/metadata/state"
	"github.com/flotilla-registry/flotilla/node/durable"
)

// A node whose metadata is damaged, or differs from what the mesh agreed on,
// cannot repair it: what was applied cannot be undone. It discards its state,
// its snapshots and its log, and gets all of them from the leader, as a new
// member does. That happens at a start; a node that finds out while it runs
// writes a note and ends.
//
// What differs from a new member is that this one may vote, and that others may
// have counted on entries that it discards:
//
//   - Raft's term and vote stay;
//   - until the node has caught up, it votes for no node, itself included, whose log
//     ends before Floor: with its old log it would have refused them;
//   - until then it knows the members from its old metadata, since Raft's log may
//     begin with a mesh that has none of today's. If that part is damaged too, it
//     asks a member (RenewAmong).
//
// The only voter has no node to fetch metadata from, and ends with an error.

// renewal is the note of it, in renewalFile, from the decision until the node has
// caught up.
type renewal struct {
	Why     string
	Floor   state.Position
	Emptied bool // the old metadata is deleted; what is there now came from the leader
	Cluster Cluster
	Members []Member
}

const renewalFile = "renewal.json"

// decide writes the note that this node is to fetch its metadata, and returns
// what to tell the operator. From then on its log accepts nothing that others
// could count on.
func (c *Catalog) decide(u *state.Unfit, voters []string) error {
	if c.logs != nil {
		c.logs.sealed.Store(true)
		c.logs.checked.Store(false) // the node ends already
	}
	if len(without(voters, []string{c.cfg.ID})) == 0 {
		return fmt.Errorf("%w; no other voter has the metadata: start this node with an empty data folder and restore a backup into it (flotilla restore)", u)
	}
	r := renewal{Why: u.Error(), Floor: u.Floor}
	known := u.Known
	if known == nil && c.state != nil {
		known = c.state.Shown()
	}
	if known != nil {
		r.Cluster, r.Members = known.Cluster, known.Members
	}
	err := error(nil)
	if r.Floor == (state.Position{}) {
		r.Floor, err = c.end()
	}
	if old := c.renewing.Load(); old != nil && r.Floor.Before(old.Floor) { // the log is only partly back
		r.Floor = old.Floor
	}
	if err == nil {
		err = r.write(c.cfg.Dir)
	}
	if err != nil {
		return fmt.Errorf("%w; it cannot be discarded: %w", u, err)
	}
	return fmt.Errorf("%w; when this node starts again, it fetches the metadata from the leader", u)
}

// end returns where this node's log ends.
func (c *Catalog) end() (state.Position, error) {
	last, err := c.logs.LastIndex()
	if err != nil {
		return state.Position{}, err
	}
	end := state.Position{Term: c.logs.term(last), Index: last}
	metas, err := (&snapshotStore{dir: c.snapshotDir(), log: c.log}).metas()
	if err == nil && len(metas) > 0 && end.Before(state.Position{Term: metas[0].Term, Index: metas[0].Index}) {
		end = state.Position{Term: metas[0].Term, Index: metas[0].Index}
	}
	return end, err
}

func (c *Catalog) snapshotDir() string { return filepath.Join(c.cfg.Dir, "snapshots") }

func (r *renewal) write(dir string) error {
	b, err := json.Marshal(r)
	if err != nil {
		return err
	}
	return durable.WriteFile(filepath.Join(dir, renewalFile), b)
}

// readRenewal returns nil where none is under way.
func readRenewal(dir string) (*renewal, error) {
	b, err := os.ReadFile(filepath.Join(dir, renewalFile))
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	r := new(renewal)
	if err == nil {
		err = json.Unmarshal(b, r)
	}
	if err != nil {
		return nil, fmt.Errorf("read %s: %w", renewalFile, err)
	}
	return r, nil
}

// renew discards what a renewal is to replace, before anything is opened. It
// may be repeated after a crash.
func (c *Catalog) renew(fatal func(error)) error {
	r, err := readRenewal(c.cfg.Dir)
	if r == nil || err != nil {
		return err
	}
	if !r.Emptied {
		c.log.Warn("this node discards its metadata and fetches it from the leader", "reason", r.Why)
		if err := c.giveUp(fatal); err != nil {
			return fmt.Errorf("discard the metadata: %w", err)
		}
		r.Emptied = true
		if err := r.write(c.cfg.Dir); err != nil {
			return fmt.Errorf("discard the metadata: %w", err)
		}
	}
	c.renewing.Store(r)
	return nil
}

func (c *Catalog) giveUp(fatal func(error)) error {
	for _, dir := range []string{filepath.Join(c.cfg.Dir, "state"), c.snapshotDir()} {
		if err := os.RemoveAll(dir); err != nil {
			return err
		}
	}
	if err := durable.SyncFolder(c.cfg.Dir); err != nil {
		return err
	}
	logs, err := openLog(c.raftDir(), newRaftLog(c.log), c.bounds, fatal)
	if err != nil {
		return err
	}
	end, err := logs.LastIndex()
	if err == nil && end > 0 {
		err = emptyLog(logs, end)
	}
	if err == nil {
		err = logs.SetUint64([]byte(emptiedKey), 0)
	}
	return errors.Join(err, logs.Close())
}

// RenewAmong gives a renewal the members that the old metadata could not. It is called
// before any of them is admitted to Raft here, so the renewal cannot end meanwhile.
// Without such a renewal it does nothing.
func (c *Catalog) RenewAmong(mesh Cluster, members []Member) error {
	old := c.renewing.Load()
	if old == nil || len(old.Members) > 0 {
		return nil
	}
	r := *old
	r.Cluster, r.Members = mesh, members
	if err := r.write(c.cfg.Dir); err != nil {
		return fmt.Errorf("write %s: %w", renewalFile, err)
	}
	c.renewing.Store(&r)
	c.state.ShowMeanwhile(&state.Roster{Cluster: mesh, Members: members})
	wake(c.roster)
	return nil
}

// finishRenewal waits until this node has caught up: from then on it is a member
// like any other.
func (c *Catalog) finishRenewal(ctx context.Context) {
	if c.retryProof(ctx) != nil {
		return // the next start continues
	}
	if err := errors.Join(os.Remove(filepath.Join(c.cfg.Dir, renewalFile)), durable.SyncFolder(c.cfg.Dir)); err != nil {
		c.log.Warn("cannot delete renewal.json; the next start deletes it", "error", err)
	}
	c.state.ShowMeanwhile(nil)
	c.renewing.Store(nil)
	wake(c.roster)
	c.log.Info("this node has fetched the metadata from the leader")
}

// mayLead reports whether a node whose log ends there may lead, by what this
// node has discarded.
func (c *Catalog) mayLead(end state.Position) bool {
	r := c.renewing.Load()
	return r == nil || !end.Before(r.Floor)
}

// Renewing returns why this node is fetching the metadata anew, or "".
func (c *Catalog) Renewing() string {
	if r := c.renewing.Load(); r != nil {
		return r.Why
	}
	return ""
}
