package metadata

import (
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/metadata/wire"
)

// newSettledReconcileState returns the state of a leader that has seen all members up for an hour, and some of them slow.
func newSettledReconcileState(n *scriptedNode, slow string) *reconcileState {
	since := time.Now().Add(-time.Hour)
	t := &reconcileState{
		term: 2, liveness: map[string]memberLiveness{}, removedSince: map[string]time.Time{},
		ranking: &reachRanking{self: "a", stablePeriod: time.Minute},
	}
	t.updateLiveness(n.Members(), n.cfg.Alive(), n.cfg.Alive(), since, 0)
	t.ranking.observeSlowMembers(strings.Split(slow, ""), since)
	t.ranking.observeSlowMembers(strings.Split(slow, ""), time.Now())
	return t
}

func resignVote(id string) condition {
	return func(n *scriptedNode) { n.demotions.add(id, time.Now().Add(time.Hour)) }
}

// No member has caught up, so the leader tries each of its successors, in each of two passes in which it wants one.
func TestWhomALeaderAsksToSucceedIt(t *testing.T) {
	preferFarZone := func(n *scriptedNode) {
		_, err := n.write(n.t.Context(), &wire.Command{Op: &wire.Command_Policy{Policy: &wire.Policy{MainZone: new("far")}}})
		must(n.t, err)
	}
	for name, row := range map[string]struct {
		script     script
		change     condition
		slow, want string
	}{
		"only voters that stay":        {script: script{voters: "abcd", leader: "a"}, slow: "a", want: "bc"},
		"slow ones, if it must leave":  {script: asLeader, change: resignVote("a"), slow: "bc", want: "bcbc"},
		"the main zone first":          {script: script{voters: "abc", nonVoters: "de", leader: "a", remote: "ac"}, change: preferFarZone, slow: "a", want: "cb"},
		"or the zone with more voters": {script: script{voters: "abc", nonVoters: "d", leader: "a", remote: "bd"}, slow: "a", want: "cb"},
	} {
		row.script.run(t, name, func(t *testing.T, n *scriptedNode) {
			row.change.applyTo(n)
			reconciler := newSettledReconcileState(n, row.slow)
			asked := ""
			n.answer = func(member string, r *http.Request) (any, error) {
				if r.URL.Path == "/metadata/applied" {
					asked += member
				}
				return nil, errSilent
			}

			for range 2 {
				_, _ = n.reconcileMembership(t.Context(), reconciler) // each transfer fails
				time.Sleep(time.Second)
			}

			if asked != row.want {
				t.Errorf("the leader asks %q, want %q", asked, row.want)
			}
		})
	}
}

func TestWhenALeaderLeavesTheVotersAsTheyAre(t *testing.T) {
	for name, row := range map[string]struct {
		script                   script
		change                   condition
		nonVoters, alive, silent string
		isNewLeader, wantErr     bool
	}{
		"Raft does not list the next voters yet": {script: script{voters: "a", nonVoters: "bc", leader: "a"}, alive: "a b c"},
		"it has no successor yet":                {script: script{voters: "ab", leader: "a"}, change: resignVote("a"), alive: "a b", isNewLeader: true},
		"a live voter waits for its replacement": {
			script: script{voters: "abcd", nonVoters: "e", leader: "a"}, change: resignVote("d"),
			nonVoters: "e", alive: "a b d e", silent: "bd", wantErr: true,
		},
	} {
		row.script.run(t, name, func(t *testing.T, n *scriptedNode) {
			row.change.applyTo(n)
			reconciler := newSettledReconcileState(n, "")
			if row.isNewLeader {
				clear(reconciler.liveness)
			}
			n.answer = func(member string, r *http.Request) (any, error) {
				switch {
				case strings.Contains(row.silent, member):
					return nil, errSilent
				case r.URL.Path == "/metadata/term":
					return termMessage{2}, nil
				}
				return indexMessage{n.raft.LastIndex()}, nil
			}
			voters := strings.Split(row.script.voters, "")

			changed, err := n.reconcileVoters(t.Context(), reconciler, n.Members(), voters, strings.Split(row.nonVoters, ""), set(row.alive))

			if changed || (err != nil) != row.wantErr {
				t.Errorf("the pass gives %s and %v; want no change, and an error: %t", n.describeConfiguration(), err, row.wantErr)
			}
		})
	}
}

func TestLeaderThatLosesItsVoteDuringAPassChangesNothing(t *testing.T) {
	asLeader.run(t, "leader", func(t *testing.T, n *scriptedNode) {
		reconciler := newSettledReconcileState(n, "")
		alive := n.cfg.Alive()
		n.cfg.Alive = func() []string {
			n.raft.DemoteVoter("a", 0, 0)
			time.Sleep(time.Second)
			return alive
		}
		n.answer = func(member string, r *http.Request) (any, error) {
			t.Errorf("the former leader asks %s for %s, want no request", member, r.URL.Path)
			return nil, errSilent
		}

		// A full pass would note when the number of voters became even.
		if changed, err := n.reconcileMembership(t.Context(), reconciler); changed || err != nil || !reconciler.evenSince.IsZero() {
			t.Errorf("the pass reports a change: %t, %v, and leaves %+v; want it to end at once", changed, err, reconciler)
		}
	})
}
