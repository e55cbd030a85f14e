package raftnet

import (
	"errors"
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
	for lastIndex, want := range map[uint64]error{4: errNotCampaigning, 5: nil} {
		synctest.Test(t, func(t *testing.T) {
			tr, _ := newLink(t, &raft.RequestVoteResponse{Term: 2, Granted: true})
			tr.cfg.Server = fakeServer{floor: 5}

			var vote raft.RequestVoteResponse
			err := tr.RequestVote("there", "there", &raft.RequestVoteRequest{Term: 2, LastLogIndex: lastIndex}, &vote)
			if !errors.Is(err, want) || vote.Granted != (want == nil) {
				t.Errorf("with a log up to %d, the vote is %+v, %v; want the error %v", lastIndex, vote, err, want)
			}

			// The first round is left to a preferred voter.
			for round := range 2 {
				var preVote raft.RequestPreVoteResponse
				err := tr.RequestPreVote("there", "there", &raft.RequestPreVoteRequest{Term: 2, LastLogIndex: lastIndex}, &preVote)
				if !errors.Is(err, want) || preVote.Granted != (want == nil && round == 1) || (err == nil && preVote.Term != 2) {
					t.Errorf("with a log up to %d, pre-vote %d is %+v, %v; want the error %v", lastIndex, round, preVote, err, want)
				}
				time.Sleep(time.Second)
			}
		})
	}
}
