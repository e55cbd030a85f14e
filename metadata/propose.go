package metadata

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"time"

	"github.com/hashicorp/raft"
	"google.golang.org/protobuf/proto"

	"github.com/flotilla-registry/flotilla/internal/backoff"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/peer"
	"github.com/flotilla-registry/flotilla/metadata/internal/raftstore"
	"github.com/flotilla-registry/flotilla/metadata/state"
	"github.com/flotilla-registry/flotilla/metadata/wire"
)

const (
	writeTimeout   = time.Minute      // limit for a write with all retries; receipts last longer
	attemptTimeout = 10 * time.Second // limit for one attempt on one leader
	enqueueTimeout = 5 * time.Second  // limit for Raft to accept a proposal
	maxCommandSize = 6 << 20          // in bytes; fits the longest reference list of a 4 MiB index, with a margin
)

// errNotLeader guarantees that the command was not appended. It is used only between nodes. Detail
// holds the leader's UUID, if known.
var errNotLeader = &oci.Error{Kind: "not-leader", Code: "UNAVAILABLE", Message: "this node does not lead the mesh"}

// proposalResult is the log index and result of an applied command. It is sent between nodes as
// JSON.
type proposalResult struct {
	Index uint64          `json:"index"`
	Size  int64           `json:"size,omitempty"`  // see state.Result
	Err   json.RawMessage `json:"error,omitempty"` // encoded with oci.EncodeError
}

func (o proposalResult) err() error {
	if len(o.Err) == 0 {
		return nil
	}
	return oci.DecodeError(o.Err)
}

// write commits cmd and waits until this node has applied it, so that local reads see it. The error
// is the state's rejection, or ErrUnavailable if the outcome is unknown; the command may then still
// take effect later. A change of a manifest or tag may also wait for a second zone (writes_zones.go).
//
// An attempt with an unknown outcome, such as after a lost leader or connection, is retried with the
// same request ID, which the state applies only once. While no attempt has had an unknown outcome,
// or while the node is stopping, the write fails as soon as isElectionOverdue is true.
func (c *Catalog) write(ctx context.Context, cmd *wire.Command) (proposalResult, error) {
	ctx, leave, err := c.tasks.enter(ctx)
	if err != nil {
		return proposalResult{}, err
	}
	defer leave()
	ctx, cancel := context.WithTimeout(ctx, writeTimeout)
	defer cancel()
	cmd.Version = 1
	if err := c.confirmFeatureLevel(ctx, cmd); err != nil {
		return proposalResult{}, err
	}

	survivesZone := mustSurviveZone(ctx, cmd)
	if survivesZone {
		if err := c.awaitSecondZoneUp(ctx); err != nil {
			return proposalResult{}, err
		}
	}
	if oci.IsDryRun(ctx) {
		return proposalResult{}, c.checkWithoutProposing(ctx, cmd)
	}
	onCommit, err := c.attachAuditEntry(ctx, cmd)
	if err != nil {
		return proposalResult{}, err
	}
	cmd.RequestId = newRequestID(ctx, cmd)
	out, err := c.proposeWithRetry(ctx, cmd)
	if err != nil {
		return proposalResult{}, err
	}
	if onCommit != nil && out.err() == nil {
		onCommit()
	}
	if err := c.state.WaitApplied(ctx, out.Index); err != nil {
		return proposalResult{}, oci.ErrUnavailable.Because("the write succeeded, but this node has not applied it yet").Wrap(err)
	}
	if err := out.err(); err != nil || !survivesZone {
		return out, err
	}
	return out, c.awaitStoredInSecondZone(ctx, out.Index)
}

// proposeWithRetry sends cmd to the current leader, and retries with back-off until one returns a
// result.
func (c *Catalog) proposeWithRetry(ctx context.Context, cmd *wire.Command) (proposalResult, error) {
	leaderChanged := make(chan struct{}, 1)
	defer c.leaderWatchers.Add(func(string) { backoff.Wake(leaderChanged) })()
	hint, maybeAppended := "", false
	pauses := backoff.Exponential{First: 10 * time.Millisecond, Max: 500 * time.Millisecond}
	for pause := pauses.First; ; pause = pauses.Next(pause) {
		if err := c.checkTakesPart(); err != nil {
			return proposalResult{}, err
		}
		if c.isSuspended() {
			return proposalResult{}, errStalled
		}
		leader := hint
		if leader == "" {
			leader = c.leader()
		}
		out, err := c.proposeTo(ctx, leader, cmd)
		if err == nil {
			return out, nil
		}
		if errors.Is(err, peer.ErrRefused) || (!errors.Is(err, errNotLeader) && !errors.Is(err, oci.ErrUnavailable)) {
			return proposalResult{}, err
		}
		if ctx.Err() != nil {
			return proposalResult{}, c.ExplainLostQuorum(oci.ErrUnavailable.Because("no leader accepted the write").Wrap(err))
		}
		maybeAppended = maybeAppended || !errors.Is(err, errNotLeader)
		mayGiveUp := !maybeAppended || (c.cfg.IsStopping != nil && c.cfg.IsStopping())
		if mayGiveUp && c.leader() == "" && c.isElectionOverdue() {
			return proposalResult{}, c.ExplainLostQuorum(oci.ErrUnavailable.Because("no leader is reachable").Wrap(err))
		}
		if next := leaderHint(err); hint == "" && next != "" && next != leader {
			hint = next // follow only one hint without pausing: two nodes may point at each other
			continue
		}
		hint = ""
		select {
		case <-ctx.Done():
		case <-leaderChanged:
		case <-time.After(pause):
		}
	}
}

// leaderHint returns the leader named in an errNotLeader, or "".
func leaderHint(err error) string {
	var e *oci.Error
	if !errors.As(err, &e) || e.Kind != errNotLeader.Kind {
		return ""
	}
	id, _ := e.Detail.(string)
	return id
}

// proposeTo makes one attempt to propose cmd on leader, which may be this node.
func (c *Catalog) proposeTo(ctx context.Context, leader string, cmd *wire.Command) (proposalResult, error) {
	switch leader {
	case "":
		return proposalResult{}, errNotLeader
	case c.cfg.ID:
		return c.proposeAsLeader(ctx, cmd)
	}
	body, err := marshalCommand(cmd)
	if err != nil {
		return proposalResult{}, err
	}
	ctx, cancel := context.WithTimeout(ctx, attemptTimeout)
	defer cancel()
	// A suspended leader keeps its connections open, so cancel when a new leader is known.
	defer c.leaderWatchers.Add(func(now string) {
		if now != "" && now != leader {
			cancel()
		}
	})()
	var out proposalResult
	err = c.post(ctx, leader, "/metadata/propose", bytes.NewReader(body), &out)
	if isResponseLost(err) {
		c.cfg.Client.CloseIdleConnections() // make the next attempt dial a new connection
	}
	return out, err
}

func marshalCommand(cmd *wire.Command) ([]byte, error) {
	b, err := proto.Marshal(cmd)
	switch {
	case err != nil: // a string is not valid UTF-8
		return nil, oci.ErrManifestInvalid.Wrap(err)
	case len(b) > maxCommandSize:
		return nil, oci.ErrManifestTooLarge.Because("the manifest and its lists do not fit into a log entry")
	}
	return b, nil
}

// proposeAsLeader appends cmd to the log and waits until it is applied. It returns errNotLeader on
// any other node.
func (c *Catalog) proposeAsLeader(ctx context.Context, cmd *wire.Command) (proposalResult, error) {
	if err := c.checkFeatureLevel(cmd); err != nil {
		return proposalResult{}, err
	}
	if c.raft.State() != raft.Leader || c.IsReadOnly() || c.isSuspended() {
		return proposalResult{}, errNotLeader.WithDetail(c.leader())
	}
	if m := cmd.GetMember(); m.GetRemoved() {
		if err := c.prepareRemoval(m.Id); err != nil {
			return proposalResult{}, err
		}
	}
	cmd.Now = c.commandTimestamp(ctx).UnixNano()
	data, err := marshalCommand(cmd)
	if err != nil {
		return proposalResult{}, err
	}
	c.pendingProposals.Add(1)
	if c.restoring.Load() { // check after the increment: replaceState sets restoring and then waits for the counter
		c.pendingProposals.Add(-1)
		return proposalResult{}, oci.ErrUnavailable.Because("a backup is being restored")
	}
	c.proposals.Add(1)
	began := time.Now()
	var f raft.ApplyFuture
	err = c.awaitFuture(ctx, func() raft.Future {
		f = c.raft.Apply(data, enqueueTimeout)
		_ = c.failOnShutdown(f).Error() // only wait here; awaitFuture reads the error
		if c.pendingProposals.Add(-1) == 0 {
			c.requestAnnouncement(ctx)
		}
		return f
	})
	if err != nil {
		return proposalResult{}, translateApplyError(err)
	}
	if c.cfg.OnCommit != nil {
		c.cfg.OnCommit(time.Since(began))
	}
	res, ok := f.Response().(*state.Result)
	if !ok {
		return proposalResult{}, oci.ErrUnavailable.Because("the leader could not apply the write")
	}
	out := proposalResult{Index: f.Index(), Size: res.Size}
	if res.Err != nil {
		out.Err = oci.EncodeError(res.Err)
	}
	return out, nil
}

// translateApplyError maps the Raft errors which guarantee that the entry was not appended to
// errNotLeader. All others become ErrUnavailable, meaning that the outcome is unknown.
func translateApplyError(err error) error {
	for _, sure := range []error{raft.ErrNotLeader, raft.ErrEnqueueTimeout, raft.ErrLeadershipTransferInProgress} {
		if errors.Is(err, sure) {
			return errNotLeader
		}
	}
	return oci.ErrUnavailable.Because("the leader did not finish the write").Wrap(err)
}

// leader returns the UUID of the current leader, or "" if none is known.
func (c *Catalog) leader() string {
	if c.IsReadOnly() || c.history.outdated.Load() != nil { // an RPC in progress may have set a leader after the shutdown
		return ""
	}
	_, id := c.raft.LeaderWithID()
	if c.history.isSuspect(string(id)) || c.isSuspended() {
		return ""
	}
	return string(id)
}

// votersAndNonVoters returns the UUIDs of the voters and non-voters in Raft's latest configuration.
func (c *Catalog) votersAndNonVoters() (voters, others []string) {
	for _, s := range c.raft.GetConfiguration().Configuration().Servers {
		if s.Suffrage == raft.Voter {
			voters = append(voters, string(s.ID))
		} else {
			others = append(others, string(s.ID))
		}
	}
	return voters, others
}

func (c *Catalog) isSoleVoter() bool {
	return raftstore.FindSoleVoter(c.raft.GetConfiguration().Configuration()) == c.cfg.ID
}

// announceCommitsLoop tells followers about commits promptly. Followers learn the commit index only from
// Raft's next message, which on an idle mesh comes after CommitTimeout. So the leader appends a barrier
// unless a pending proposal will carry the index. No write waits for the barrier. One barrier at a time is
// enough, because each later commit requests another.
func (c *Catalog) announceCommitsLoop(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-c.barrierDue:
		}
		voters, others := c.votersAndNonVoters()
		if c.raft.State() != raft.Leader || len(voters)+len(others) < 2 || c.pendingProposals.Load() > 0 {
			continue
		}
		// An error means lost leadership; the next leader announces the commit.
		_ = c.awaitFuture(ctx, c.barrier)
	}
}

// sendBarrierAsync appends a barrier in the background if this node is the leader, even while
// proposals are pending.
func (c *Catalog) sendBarrierAsync() {
	c.tasks.Go(func(ctx context.Context) {
		if c.raft.State() == raft.Leader {
			_ = c.awaitFuture(ctx, c.barrier) // an error means lost leadership
		}
	})
}

// announceCommitAfterElectionLoop announces the commit index after this node wins an election. Raft commits an
// entry of the new term by itself, but only a message sent after that commit can tell the followers.
// So the loop waits for one barrier and then requests another.
func (c *Catalog) announceCommitAfterElectionLoop(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case leads := <-c.raft.LeaderCh():
			if leads && c.awaitFuture(ctx, c.barrier) == nil {
				backoff.Wake(c.barrierDue)
			}
		}
	}
}

func (c *Catalog) barrier() raft.Future { return c.raft.Barrier(enqueueTimeout) }
