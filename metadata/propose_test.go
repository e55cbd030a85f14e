package metadata

import (
	"cmp"
	"errors"
	"io"
	"net/http"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
	"github.com/opencontainers/go-digest"
	"google.golang.org/protobuf/proto"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/peer"
	"github.com/flotilla-registry/flotilla/metadata/internal/raftstore"
	"github.com/flotilla-registry/flotilla/metadata/internal/repair"
	"github.com/flotilla-registry/flotilla/metadata/wire"
)

// An election is overdue 4 seconds after the last heartbeat.
func TestWhichFailuresOfAWriteAreRetried(t *testing.T) {
	hint := func(leader string) error { return errNotLeader.WithDetail(leader) }
	keepRunning := func(n *scriptedNode) { n.cfg.IsStopping = func() bool { return false } }
	for name, row := range map[string]struct {
		answers     []error // the last is repeated
		change      condition
		losesLeader bool // with the first answer
		isStopping  bool

		want      error
		wantAsked string        // the first members that get the command
		wantTook  time.Duration // in whole seconds
	}{
		"accepted":                    {answers: []error{nil}, wantAsked: "b"},
		"denied":                      {answers: []error{oci.ErrDenied, nil}, want: oci.ErrDenied, wantAsked: "b"},
		"this node is no member":      {answers: []error{peer.ErrRefused, nil}, want: peer.ErrRefused, wantAsked: "b"},
		"an unknown outcome":          {answers: []error{errSilent, nil}, wantAsked: "bb"},
		"a hint":                      {answers: []error{hint("c"), nil}, wantAsked: "bc"},
		"only one hint in a row":      {answers: []error{hint("c"), hint("d"), nil}, wantAsked: "bcb"},
		"a leader that never accepts": {answers: []error{hint("b")}, want: oci.ErrUnavailable, wantAsked: "bbb", wantTook: writeTimeout},
		"no leader, and not appended": {answers: []error{hint("")}, losesLeader: true, want: oci.ErrUnavailable, wantAsked: "b", wantTook: 4 * time.Second},
		"no leader, maybe appended":   {answers: []error{errSilent}, losesLeader: true, want: oci.ErrUnavailable, wantAsked: "b", wantTook: writeTimeout},
		"the same while running": {
			answers: []error{errSilent}, losesLeader: true, change: keepRunning, want: oci.ErrUnavailable, wantAsked: "b", wantTook: writeTimeout,
		},
		"the same while stopping": {
			answers: []error{errSilent}, losesLeader: true, isStopping: true, want: oci.ErrUnavailable, wantAsked: "b", wantTook: 4 * time.Second,
		},
		"an old copy":      {change: markOutdated, want: errOldCopy},
		"a read-only disk": {change: turnReadOnly, want: oci.ErrDiskFull},
		"a stalled disk":   {change: stallDisk, want: errStalled},
	} {
		asFollower.run(t, name, func(t *testing.T, n *scriptedNode) {
			n.follow("b", 2)
			row.change.applyTo(n)
			if row.isStopping {
				n.cfg.IsStopping = func() bool { return true }
			}
			asked := ""
			requestIDs := map[string]bool{}
			n.answer = func(member string, r *http.Request) (any, error) {
				cmd := new(wire.Command)
				body, err := io.ReadAll(r.Body)
				must(t, errors.Join(err, proto.Unmarshal(body, cmd)))
				requestIDs[cmd.RequestId] = true
				asked += member
				if row.losesLeader {
					n.refuseLeader("b", errOldCopy, false)
				}
				return proposalResult{Index: n.Applied()}, row.answers[min(len(asked), len(row.answers))-1]
			}
			began := time.Now()

			_, err := n.write(t.Context(), newPushCommand())

			took := time.Since(began).Truncate(time.Second)
			if !errors.Is(err, row.want) || asked[:min(3, len(asked))] != row.wantAsked || took != row.wantTook {
				t.Errorf("the write gives %v after %v, and asks %q; want %v after %v, and %q", err, took, asked, row.want, row.wantTook, row.wantAsked)
			}
			if len(requestIDs) > 1 || requestIDs[""] {
				t.Errorf("the attempts have the request IDs %v, want one for all", requestIDs)
			}
		})
	}
}

func TestWriteSucceedsOnlyOnceItIsAppliedHere(t *testing.T) {
	for name, row := range map[string]struct {
		result    proposalResult // the node has applied entry 4
		isDryRun  bool
		want      error
		isAudited bool
	}{
		"applied":         {result: proposalResult{Index: 4, Size: 7}, isAudited: true},
		"not applied yet": {result: proposalResult{Index: 5}, want: oci.ErrUnavailable, isAudited: true},
		"rejected":        {result: proposalResult{Index: 4, Err: oci.EncodeError(oci.ErrDenied)}, want: oci.ErrDenied},
		"a dry run":       {result: proposalResult{Index: 4}, isDryRun: true, want: oci.ErrUnsupported},
	} {
		asFollower.run(t, name, func(t *testing.T, n *scriptedNode) {
			n.answer = func(string, *http.Request) (any, error) { return row.result, nil }
			isAudited := false
			ctx := WithAuditor(oci.WithDryRun(t.Context(), row.isDryRun), func(string, []Edit) (AuditEntry, func()) {
				return AuditEntry{}, func() { isAudited = true }
			})
			edit := &wire.Settings{Changes: []*wire.Setting{{Key: "key", Value: []byte("value")}}}

			got, err := n.write(ctx, &wire.Command{Op: &wire.Command_Settings{Settings: edit}})

			if !errors.Is(err, row.want) || got.Size != row.result.Size || isAudited != row.isAudited {
				t.Errorf("the write gives %+v, %v, and is audited: %t; want %v and %t", got, err, isAudited, row.want, row.isAudited)
			}
		})
	}
}

func TestWhatALeaderAppends(t *testing.T) {
	removal := func(id string) *wire.Command {
		return &wire.Command{Version: 1, Op: &wire.Command_Member{Member: &wire.Member{Id: id, Removed: true}}}
	}
	untag := &wire.Command{Version: 1, Op: &wire.Command_Untag{Untag: &wire.Untag{Repo: "r", Tag: "unknown"}}}
	pulls := &wire.Command{Version: 1, Op: &wire.Command_Pulls{Pulls: &wire.Pulls{}}}
	restore := func(n *scriptedNode) { n.restoring.Store(true) }
	for name, row := range map[string]struct {
		level      uint32
		change     condition
		cmd        *wire.Command // nil for a push
		want       error
		isRejected bool // by the state
	}{
		"a push":                       {},
		"what the state rejects":       {cmd: untag, isRejected: true},
		"the removal of a non-voter":   {cmd: removal("d")},
		"the removal of a voter":       {cmd: removal("c"), want: oci.ErrUnavailable},
		"what a member would not know": {level: 1, cmd: pulls, want: oci.ErrUnavailable},
		"during a restore":             {change: restore, want: oci.ErrUnavailable},
		"on a read-only disk":          {change: turnReadOnly, want: errNotLeader},
		"on a stalled disk":            {change: stallDisk, want: errNotLeader},
		"a removal after a lost lead":  {change: loseLead, cmd: removal("c"), want: errNotLeader},
	} {
		leader := asLeader
		leader.level = row.level
		leader.run(t, name, func(t *testing.T, n *scriptedNode) {
			row.change.applyTo(n)
			next := n.raft.LastIndex() + 1
			proposals := n.Status().Proposals
			now := time.Now()

			got, err := n.proposeAsLeader(t.Context(), cmp.Or(row.cmd, newPushCommand()))

			if !errors.Is(err, row.want) || (got.err() != nil) != row.isRejected {
				t.Fatalf("the proposal gives %v, and the state %v; want %v, and a rejection: %t", err, got.err(), row.want, row.isRejected)
			}
			if isAppended := n.raft.LastIndex() == next; isAppended != (err == nil) || n.pendingProposals.Load() != 0 {
				t.Errorf("appended is %t, with %d proposals pending; want an entry only on success, and none pending", isAppended, n.pendingProposals.Load())
			}
			if made := n.Status().Proposals - proposals; err == nil && made != 1 {
				t.Errorf("%d proposals are counted, want 1", made)
			}
			if err == nil && (got.Index != next || !n.LogTime().Equal(now) || len(n.barrierDue) == 0) {
				t.Errorf("the result is %+v at %v, with %d barriers due; want entry %d, now, and its commit announced", got, n.LogTime(), len(n.barrierDue), next)
			}
		})
	}
}

// A write that may be in the log must not fail as one that certainly is not.
func TestWhichErrorsOfRaftProveThatNothingWasAppended(t *testing.T) {
	for cause, want := range map[error]error{
		raft.ErrNotLeader:                    errNotLeader,
		raft.ErrEnqueueTimeout:               errNotLeader,
		raft.ErrLeadershipTransferInProgress: errNotLeader,
		raft.ErrLeadershipLost:               oci.ErrUnavailable,
		raft.ErrRaftShutdown:                 oci.ErrUnavailable,
	} {
		if got := translateApplyError(cause); !errors.Is(got, want) {
			t.Errorf("%q becomes %v, want %v", cause, got, want)
		}
	}
}

func TestWhenANodeNamesItsLeaderAndTakesPart(t *testing.T) {
	refuse := func(id string) condition {
		return func(n *scriptedNode) { n.refuseLeader(id, errOldCopy, false) }
	}
	wait := func(n *scriptedNode) {
		loseTail(n)
		n.wait = &resyncWait{found: new(repair.Findings)}
	}
	for name, row := range map[string]struct {
		change                     condition
		leader                     string
		takesPart, countsForQuorum bool
	}{
		"a follower":             {leader: "b", takesPart: true, countsForQuorum: true},
		"it refuses its leader":  {change: refuse("b"), takesPart: true, countsForQuorum: true},
		"it refuses another":     {change: refuse("c"), leader: "b", takesPart: true, countsForQuorum: true},
		"a stalled disk":         {change: stallDisk, takesPart: true, countsForQuorum: true},
		"an old copy":            {change: markOutdated, countsForQuorum: true},
		"a read-only disk":       {change: turnReadOnly},
		"it has lost entries":    {change: loseTail, leader: "b", takesPart: true},
		"and waits for a source": {change: wait, leader: "b"},
	} {
		asFollower.run(t, name, func(t *testing.T, n *scriptedNode) {
			row.change.applyTo(n)

			if got := n.leader(); got != row.leader {
				t.Errorf("the leader is %q, want %q", got, row.leader)
			}
			if err := n.checkTakesPart(); (err == nil) != row.takesPart {
				t.Errorf("its part in writes gives %v, want one: %t", err, row.takesPart)
			}
			if err := n.checkCountsForQuorum(); (err == nil) != row.countsForQuorum {
				t.Errorf("its part in a quorum gives %v, want one: %t", err, row.countsForQuorum)
			}
		})
	}
}

// A restore waits for the pending proposals, or it would replace the state before they are applied.
func TestProposalIsPendingUntilRaftHasFinishedIt(t *testing.T) {
	script{voters: "abc", leader: "a", isUncommitted: true}.run(t, "uncommitted", func(t *testing.T, n *scriptedNode) {
		var pending atomic.Int64
		time.AfterFunc(time.Second, func() {
			pending.Store(n.pendingProposals.Load())
			loseLead(n)
		})

		_, err := n.proposeAsLeader(t.Context(), newPushCommand())

		if !errors.Is(err, oci.ErrUnavailable) || pending.Load() != 1 {
			t.Errorf("the proposal gives %v, and %d were pending meanwhile; want an unknown outcome, and one", err, pending.Load())
		}

		synctest.Wait()
		if _, err := n.proposeAsLeader(t.Context(), newPushCommand()); leaderHint(err) != "c" {
			t.Errorf("the next proposal gives %v, want a hint at the new leader c", err)
		}
	})
}

func TestLeaderPassesOnWhatItsStateHasAnswered(t *testing.T) {
	asSoleVoter.run(t, "sole voter", func(t *testing.T, n *scriptedNode) {
		link := &wire.Command{Op: &wire.Command_Link{Link: &wire.Link{Repo: "r", Digest: digest.FromString("").String(), Size: 7}}}
		if got, err := n.write(t.Context(), link); got.Size != 7 || err != nil {
			t.Errorf("a link gives %+v, %v; want the size of its blob", got, err)
		}

		n.state.StopApplying(errClosed)
		if got, err := n.proposeAsLeader(t.Context(), newPushCommand()); err == nil && got.err() == nil {
			t.Errorf("a push at a failed state gives %+v, want an error", got)
		}
	})
}

// slowWAL takes a second for each write of entries.
type slowWAL struct{ raftstore.WAL }

func (w slowWAL) StoreLogs(entries []*raft.Log) error {
	time.Sleep(time.Second)
	return w.WAL.StoreLogs(entries)
}

func TestLeaderReportsHowLongACommitTook(t *testing.T) {
	script{voters: "a", leader: "a"}.run(t, "a slow disk", func(t *testing.T, n *scriptedNode) {
		var took time.Duration
		n.cfg.OnCommit = func(d time.Duration) { took += d }
		n.logs.WAL = slowWAL{n.logs.WAL}

		if _, err := n.proposeAsLeader(t.Context(), newPushCommand()); took != time.Second || err != nil {
			t.Errorf("the push gives %v, and is reported with %v; want the second of its write", err, took)
		}
	})
}
