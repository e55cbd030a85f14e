package raftnet

import (
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"
)

// electionDelay gives voters in the preferred zones a head start in elections. While one of them is
// alive, other voters skip one round of pre-votes. Otherwise a remote node could win by chance, and
// all writes would cross its link until it transferred leadership. A delayed node still votes for
// others.
type electionDelay struct {
	electionTimeout   time.Duration // minimum length of an election round
	hasPreferredVoter func() bool   // reports whether another voter should campaign first
	roundTimeout      atomic.Int64  // Raft's current election timeout, which slow disks extend; 0 if unknown

	mu                        sync.Mutex
	term                      uint64
	firstAttempt, lastAttempt time.Time // when this node first and last tried to campaign in term
}

// shouldWait reports whether this node must hold back its campaign for term.
func (d *electionDelay) shouldWait(term uint64) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	now := time.Now()
	if d.term != term || now.Sub(d.lastAttempt) > 4*max(d.electionTimeout, time.Duration(d.roundTimeout.Load())) { // a new term or a long gap starts a new delay
		d.term = term
		d.firstAttempt = now
	}
	d.lastAttempt = now
	return now.Sub(d.firstAttempt) < d.electionTimeout && d.hasPreferredVoter()
}

var errNotCampaigning = errors.New("this node has not yet fetched the metadata that it discarded, or has just given up the lead")

// RequestVote implements raft.Transport. During a resync, it does not campaign until the log has
// caught up.
func (t *Transport) RequestVote(id raft.ServerID, target raft.ServerAddress, args *raft.RequestVoteRequest, resp *raft.RequestVoteResponse) error {
	if !t.cfg.Server.MayCampaign(args.LastLogTerm, args.LastLogIndex) {
		return fmt.Errorf("ask for a vote: %w", errNotCampaigning)
	}
	began := time.Now()
	err := t.NetworkTransport.RequestVote(id, target, args, resp)
	if err == nil {
		t.cfg.Server.ObserveVoteReply(time.Since(began))
	}
	return err
}

// RequestPreVote implements raft.WithPreVote. It applies the same check as RequestVote, and
// electionDelay.
func (t *Transport) RequestPreVote(id raft.ServerID, target raft.ServerAddress, args *raft.RequestPreVoteRequest, resp *raft.RequestPreVoteResponse) error {
	if !t.cfg.Server.MayCampaign(args.LastLogTerm, args.LastLogIndex) {
		return fmt.Errorf("ask for a vote: %w", errNotCampaigning)
	}
	if t.electionDelay.shouldWait(args.Term) {
		resp.Term = args.Term // answer as if the vote was refused
		return nil
	}
	return t.NetworkTransport.RequestPreVote(id, target, args, resp)
}

// SetRoundTimeout tells the transport Raft's current election timeout.
func (t *Transport) SetRoundTimeout(d time.Duration) { t.electionDelay.roundTimeout.Store(int64(d)) }
