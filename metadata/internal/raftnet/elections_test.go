package raftnet

import (
	"errors"
	"reflect"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
)

// A remote voter lets others campaign first, for one round, and only while there are others.
func TestElectionDelay(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		hasPreferred := true
		d := &electionDelay{electionTimeout: time.Second, hasPreferredVoter: func() bool { return hasPreferred }}
		for range 2 {
			if !d.shouldWait(7) {
				t.Error("it campaigns at once")
			}
		}
		hasPreferred = false
		if d.shouldWait(7) {
			t.Error("it waits without a preferred voter")
		}
		hasPreferred = true
		time.Sleep(time.Second)
		if d.shouldWait(7) {
			t.Error("it still waits in the next round")
		}
		if !d.shouldWait(8) {
			t.Error("it campaigns at once in the next term")
		}
	})
}

// Long rounds must not restart the delay each time, or a voter outside the preferred zones would never
// campaign.
func TestElectionDelayWithLongRounds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tr, _ := newThinLink(t)
		tr.SetRoundTimeout(10 * time.Second)
		if !tr.electionDelay.shouldWait(2) {
			t.Error("the first round is not skipped")
		}
		time.Sleep(20 * time.Second)
		if tr.electionDelay.shouldWait(2) {
			t.Error("the second round is skipped too")
		}
	})
}

func TestOnlyAnEligibleNodeAsksForVotes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tr, port := newLink(t, &raft.RequestVoteResponse{Granted: true})
		port.rate = 1 << 30
		port.roundTrip = time.Second
		replies := make(chan time.Duration, 3)
		tr.cfg.Server = fakeServer{floor: 5, voteReplies: replies}
		ask := func(target raft.ServerAddress, lastIndex uint64) (vote raft.RequestVoteResponse, err error) {
			err = tr.RequestVote("there", target, &raft.RequestVoteRequest{LastLogTerm: 1, LastLogIndex: lastIndex}, &vote)
			return vote, err
		}

		if vote, err := ask("there", 4); !errors.Is(err, errNotCampaigning) {
			t.Errorf("with a short log the vote is %+v, %v; want no campaign", vote, err)
		}
		if vote, err := ask("", 5); err == nil {
			t.Errorf("an unreachable voter gives %+v, want an error", vote)
		}
		if vote, err := ask("there", 5); err != nil || !vote.Granted {
			t.Errorf("with a whole log the vote is %+v, %v; want it granted", vote, err)
		}
		if len(replies) != 1 || (<-replies).Round(time.Second) != port.roundTrip {
			t.Error("the server has not got exactly the round trip of the one reply")
		}
	})
}

// The first round of each term is left to a preferred voter.
func TestOnlyAnEligibleNodeAsksForPreVotes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tr, _ := newLink(t, &raft.RequestPreVoteResponse{Term: 2, Granted: true})
		tr.cfg.Server = fakeServer{floor: 5}
		for i, step := range []struct {
			term, lastIndex uint64
			want            raft.RequestPreVoteResponse
			wantErr         error
		}{
			{term: 2, lastIndex: 5, want: raft.RequestPreVoteResponse{Term: 2}},
			{term: 2, lastIndex: 5, want: raft.RequestPreVoteResponse{Term: 2, Granted: true}},
			{term: 2, lastIndex: 4, wantErr: errNotCampaigning},
			{term: 3, lastIndex: 5, want: raft.RequestPreVoteResponse{Term: 3}},
		} {
			var got raft.RequestPreVoteResponse
			err := tr.RequestPreVote("there", "there", &raft.RequestPreVoteRequest{Term: step.term, LastLogTerm: 1, LastLogIndex: step.lastIndex}, &got)
			if !errors.Is(err, step.wantErr) || !reflect.DeepEqual(got, step.want) {
				t.Errorf("round %d gives %+v, %v; want %+v, %v", i, got, err, step.want, step.wantErr)
			}
			time.Sleep(time.Second)
		}
	})
}
