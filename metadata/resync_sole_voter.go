package metadata

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"path/filepath"
	"sync/atomic"

	"github.com/hashicorp/raft"

	"github.com/flotilla-registry/flotilla/internal/durable"
	"github.com/flotilla-registry/flotilla/metadata/internal/reclaim"
	"github.com/flotilla-registry/flotilla/metadata/internal/repair"
	"github.com/flotilla-registry/flotilla/metadata/state"
)

// reclaimer connects package reclaim to a Catalog. It ends the abstention of a sole voter, for which no leader can.
type reclaimer struct {
	c        *Catalog
	file     reclaim.RecordFile     // belongs to Open, and then to reconcileLoop
	record   *reclaim.Record        // as of Open; nil unless this node was the only voter of several members
	obstacle atomic.Pointer[string] // why the last attempt has failed
}

func newReclaimer(c *Catalog) *reclaimer {
	r := &reclaimer{c: c, file: reclaim.RecordFile{Path: c.cfg.SoleVoterFile, Voter: c.cfg.ID}}
	r.record = r.file.Read(c.cfg.Epoch)
	return r
}

// updateRecord is called by the leader before it adds any member of roster to the Raft configuration.
func (r *reclaimer) updateRecord(roster *state.Roster, term uint64) error {
	if len(roster.Members) > 1 && r.c.isSoleVoter() {
		return r.file.Write(roster, term)
	}
	return r.file.Remove()
}

// removeOutdatedRecord deletes a record that an earlier release has left behind while another member got a vote.
func (r *reclaimer) removeOutdatedRecord() {
	if r.record != nil && r.c.resync.Load() == nil && !r.c.isSoleVoter() {
		_ = r.file.Remove() // the next tick retries
	}
}

func (r *reclaimer) newReplica() reclaim.Replica {
	c := r.c
	return reclaim.Replica{
		State: c.state, Log: c.logs, Snapshots: c.snaps, Client: c.cfg.Client, ReadStanding: r.readStanding,
		RecordLoss: c.RecordLoss, Now: c.cfg.Now,
	}
}

func (r *reclaimer) readStanding() (reclaim.Standing, error) {
	c := r.c
	if err := c.checkNotReadOnly(); err != nil {
		return reclaim.Standing{}, err
	}
	_, markerErr := durable.StatWithCopy(filepath.Join(c.cfg.Dir, caughtUpFile))
	isWhole := c.Cluster().ID != "" && (markerErr == nil || c.Proven())
	voters, _ := c.votersAndNonVoters()
	end, err := c.lastLogPosition()
	leader := ""
	if !c.isAbstaining() {
		leader = c.leader()
	}
	return reclaim.Standing{Term: c.raft.CurrentTerm(), End: end, Applied: c.state.Applied(), Voters: voters, IsWhole: isWhole, Leader: leader}, err
}

// ServeHTTP serves reclaim.Path.
func (r *reclaimer) ServeHTTP(w http.ResponseWriter, req *http.Request) {
	body, err := readBody(w, req)
	if err != nil {
		writePeerError(w, err)
		return
	}
	ctx, leave, err := r.c.tasks.enter(req.Context())
	if err == nil {
		defer leave()
		err = r.newReplica().Serve(ctx, w, body)
	}
	if err != nil {
		writePeerError(w, err)
	}
}

// attempt tries once to end the abstention, and publishes what prevents that.
func (r *reclaimer) attempt(ctx context.Context) { r.publishObstacle(ctx, r.resumeFromMembers(ctx)) }

// checkMembers reports whether attempt would find a member to copy from, and publishes what prevents that.
func (r *reclaimer) checkMembers(ctx context.Context) bool {
	err := r.newReplica().CheckMembers(ctx, r.record)
	r.publishObstacle(ctx, err)
	return err == nil
}

func (r *reclaimer) publishObstacle(ctx context.Context, err error) {
	if err == nil || ctx.Err() != nil {
		return
	}
	obstacle := fmt.Sprintf("this node is the only voter, and recovers its metadata once every member has answered, but %v; "+
		"if that cannot be mended, run flotilla recover on a member that has the metadata, or restore a backup", err)
	old := r.obstacle.Swap(&obstacle)
	if old == nil || *old != obstacle {
		r.c.log.Warn("cannot recover the metadata yet; retrying", "reason", obstacle)
	}
}

// describeObstacle returns what an abstaining sole voter waits for, or "".
func (r *reclaimer) describeObstacle() string {
	if obstacle := r.obstacle.Load(); obstacle != nil && r.c.isAbstaining() {
		return *obstacle
	}
	return ""
}

// resumeFromMembers changes the resync marker last, so that the next start repeats an interrupted call.
func (r *reclaimer) resumeFromMembers(ctx context.Context) error {
	c := r.c
	at, err := r.newReplica().Reclaim(ctx, r.record, func() error { return repair.RestoreRemains(c.cfg.Dir, c.state) })
	if err == nil {
		err = c.cfg.reachRepairStep("copy from a member")
	}
	if err == nil {
		err = r.installOwnState(at)
	}
	if err == nil {
		err = c.cfg.reachRepairStep("install the copy")
	}
	if err == nil {
		err = c.endAbstention(at)
	}
	if err != nil {
		return err
	}
	_ = c.electSelf() // otherwise Raft campaigns after its timeout
	return nil
}

// installOwnState sends the state to this node's Raft server as a leader of at.Term would, with this node as the only
// server. The node adds the other members again once it leads.
func (r *reclaimer) installOwnState(at state.Position) error {
	backup, err := r.c.createBackup()
	if err != nil {
		return err
	}
	defer backup.Close()
	id := r.c.cfg.ID
	self := raft.Server{ID: raft.ServerID(id), Address: raft.ServerAddress(id)}
	req := &raft.InstallSnapshotRequest{
		RPCHeader:       raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax, ID: []byte(id), Addr: []byte(id)},
		SnapshotVersion: raft.SnapshotVersionMax, Term: at.Term, LastLogTerm: at.Term, LastLogIndex: at.Index, Size: backup.Size,
		Configuration: raft.EncodeConfiguration(raft.Configuration{Servers: []raft.Server{self}}), ConfigurationIndex: at.Index,
	}
	var resp raft.InstallSnapshotResponse
	if err := r.c.trans.InstallSnapshot(self.ID, self.Address, req, &resp, backup); err != nil {
		return fmt.Errorf("the copy cannot be installed: %w", err)
	}
	if !resp.Success {
		return errors.New("a later term has begun")
	}
	return nil
}

// isOwnSnapshot reports whether rpc comes from installOwnState.
func (r *reclaimer) isOwnSnapshot(rpc raft.RPC) bool {
	req, isSnapshot := rpc.Command.(*raft.InstallSnapshotRequest)
	return isSnapshot && r.record != nil && string(req.ID) == r.c.cfg.ID
}
