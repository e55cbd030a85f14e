package reclaim

import (
	"context"
	"errors"
	"fmt"
	"math"
	"net/http"
	"slices"
	"time"

	"github.com/flotilla-registry/flotilla/api/peer"
	"github.com/flotilla-registry/flotilla/metadata/state"
)

const (
	// requestTimeout limits the small requests, which go to all members.
	requestTimeout = 15 * time.Second
	// maxPageResponse has room for a full page and the largest command, in JSON.
	maxPageResponse = 64 << 20
)

type answer = peer.Answer[state.Member, Standing]

// Reclaim brings the state up to the most advanced member's log, and returns the position of the snapshot from which
// Raft must continue. Raft must apply no entry meanwhile. restoreOwn loads what is left of the node's own metadata, which
// may be newer. Nothing changes until every member has answered, and a failed call can be repeated.
func (r Replica) Reclaim(ctx context.Context, record *Record, restoreOwn func() error) (at state.Position, err error) {
	others := slices.DeleteFunc(slices.Clone(record.Members), func(m state.Member) bool { return m.ID == record.Voter })
	answers, silent := peer.Gather(ctx, others, nil, requestTimeout, func(ctx context.Context, m state.Member) (s Standing, err error) {
		err = peer.Call(ctx, r.Client, newRequest(m, request{Step: stepSurvey}), &s)
		return s, err
	})
	if len(silent) > 0 {
		return at, explainSilence(silent[0])
	}
	source, err := chooseSource(record.Voter, answers)
	if err != nil {
		return at, err
	}
	if err := restoreOwn(); err != nil {
		return at, err
	}
	if err := r.copyFrom(ctx, source); err != nil {
		return at, fmt.Errorf("the copy from %s has failed: %w", source.Member.Name, err)
	}
	if err := r.announceLoss(ctx, others, source.Member); err != nil {
		return at, err
	}
	own, err := r.ReadStanding()
	return findUnusedPosition(max(record.Term, r.State.Last().Term), append(answers, answer{Value: own})), err
}

func newRequest(to state.Member, req request) peer.Request {
	return peer.Request{Node: to.ID, Path: Path, JSON: req, Idempotent: true}
}

func explainSilence(s peer.Silent[state.Member]) error {
	switch peer.StatusCode(s.Err) {
	case 0:
		return fmt.Errorf("%s does not answer: start it", s.Member.Name)
	case http.StatusNotFound:
		return fmt.Errorf("%s runs an older version: upgrade it", s.Member.Name)
	}
	return fmt.Errorf("%s refuses: %w", s.Member.Name, s.Err)
}

func (s Standing) hasOtherVoter(voter string) bool {
	return slices.ContainsFunc(s.Voters, func(id string) bool { return id != voter })
}

// chooseSource returns the member with the most advanced log, or the reason why voter must not continue from any.
func chooseSource(voter string, answers []answer) (best answer, _ error) {
	hasWholeCopy := false
	for _, a := range answers {
		if a.Value.hasOtherVoter(voter) {
			return answer{}, fmt.Errorf("%s says that another member votes", a.Member.Name)
		}
		hasWholeCopy = hasWholeCopy || a.Value.IsWhole
		if best.Value.End.Before(a.Value.End) {
			best = a
		}
	}
	if !hasWholeCopy {
		return answer{}, errors.New("no member has a whole copy")
	}
	return best, nil
}

// findUnusedPosition returns a position whose term is after term, and which is beyond all that the members have seen.
func findUnusedPosition(term uint64, answers []answer) state.Position {
	var index uint64
	for _, a := range answers {
		term = max(term, a.Value.Term, a.Value.End.Term)
		index = max(index, a.Value.End.Index, a.Value.Applied)
	}
	return state.Position{Term: term + 1, Index: index + 1}
}

// copyFrom applies what source has beyond the state: its own state, and then the rest of its log.
func (r Replica) copyFrom(ctx context.Context, source answer) error {
	if r.State.Applied() < source.Value.Applied {
		req := newRequest(source.Member, request{Step: stepState})
		req.MaxResponse = math.MaxInt64
		stream, err := peer.Open(ctx, r.Client, req)
		if err != nil {
			return err
		}
		if err := errors.Join(r.State.Restore(stream), stream.Close()); err != nil {
			return err
		}
	}
	for last := r.State.Last(); last.Before(source.Value.End); {
		req := newRequest(source.Member, request{Step: stepEntries, After: last.Index})
		req.MaxResponse = maxPageResponse
		var page []state.Entry
		if err := peer.Call(ctx, r.Client, req, &page); err != nil || len(page) == 0 {
			return err
		}
		r.State.ApplyBatch(page)
		if err := r.State.Failure(); err != nil {
			return err
		}
		end := page[len(page)-1]
		last = state.Position{Term: end.Term, Index: end.Index}
	}
	return nil
}

// announceLoss has every member record the possible loss. That precedes the election, because any of them may hold the
// blobs of a lost push, and collects garbage as soon as there is a leader.
func (r Replica) announceLoss(ctx context.Context, others []state.Member, source state.Member) error {
	loss := fmt.Sprintf("the only voter lost its metadata, and recovered it from %s: changes after %s UTC that never reached %[1]s "+
		"may be lost", source.Name, r.State.Now().UTC().Format(time.DateTime))
	silent := peer.Broadcast(ctx, others, nil, requestTimeout, func(ctx context.Context, m state.Member) error {
		return peer.Call(ctx, r.Client, newRequest(m, request{Step: stepLoss, Loss: loss}), nil)
	})
	if len(silent) > 0 {
		return explainSilence(silent[0])
	}
	return r.RecordLoss(loss)
}
