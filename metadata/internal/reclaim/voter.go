package reclaim

import (
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/flotilla-registry/flotilla/internal/peer"
	"github.com/flotilla-registry/flotilla/metadata/internal/repair"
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
	answers, source, err := r.survey(ctx, record)
	if err != nil {
		return at, err
	}
	if err := restoreOwn(); err != nil {
		return at, err
	}
	if err := r.copyFrom(ctx, source); err != nil {
		return at, fmt.Errorf("the copy from %s has failed: %w", source.Member.Name, err)
	}
	if err := r.announceLoss(ctx, record, source.Member); err != nil {
		return at, err
	}
	own, err := r.ReadStanding()
	return findUnusedPosition(max(record.Term, r.State.Last().Term), append(answers, answer{Value: own})), err
}

// CheckMembers returns nil if Reclaim would find a member to copy from. It changes nothing.
func (r Replica) CheckMembers(ctx context.Context, record *Record) error {
	_, _, err := r.survey(ctx, record)
	return err
}

// survey returns the answers of all other members, and the one to copy from.
func (r Replica) survey(ctx context.Context, record *Record) (answers []answer, source answer, err error) {
	answers, silent := peer.Gather(ctx, record.listOthers(), nil, requestTimeout, func(ctx context.Context, m state.Member) (Standing, error) {
		return r.FetchStanding(ctx, m.ID)
	})
	if len(silent) > 0 {
		return nil, source, explainSilence(silent[0])
	}
	source, err = chooseSource(record.Voter, answers)
	return answers, source, err
}

func (r *Record) listOthers() []state.Member {
	return slices.DeleteFunc(slices.Clone(r.Members), func(m state.Member) bool { return m.ID == r.Voter })
}

// FetchStanding asks member id for its view of the log. Any member may.
func (r Replica) FetchStanding(ctx context.Context, id string) (s Standing, err error) {
	err = peer.Call(ctx, r.Client, newRequest(id, request{Step: stepSurvey}), &s)
	return s, err
}

// SendLoss has member id record loss.
func (r Replica) SendLoss(ctx context.Context, id string, loss repair.Loss) error {
	req := request{Step: stepLoss, Record: &loss, Age: r.Now().Sub(loss.At)}
	return peer.Call(ctx, r.Client, newRequest(id, req), nil)
}

func newRequest(id string, req request) peer.Request {
	return peer.Request{Node: id, Path: Path, JSON: req, Idempotent: true}
}

func explainSilence(s peer.Silent[state.Member]) error {
	if peer.StatusCode(s.Err) == 0 {
		return fmt.Errorf("%s does not answer: start it", s.Member.Name)
	}
	return fmt.Errorf("%s refuses: %w", s.Member.Name, s.Err)
}

// HasOtherVoter reports whether the member knows a voter other than voter.
func (s Standing) HasOtherVoter(voter string) bool {
	return slices.ContainsFunc(s.Voters, func(id string) bool { return id != voter })
}

// chooseSource returns the member with the most advanced log, or the reason why voter must not continue from any.
func chooseSource(voter string, answers []answer) (best answer, _ error) {
	hasWholeCopy := false
	for _, a := range answers {
		if a.Value.HasOtherVoter(voter) {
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
		req := newRequest(source.Member.ID, request{Step: stepState})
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
		req := newRequest(source.Member.ID, request{Step: stepEntries, After: last.Index})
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
func (r Replica) announceLoss(ctx context.Context, record *Record, source state.Member) error {
	loss := repair.Loss{
		ID: fmt.Sprintf("reclaim.%d", record.Term), At: r.Now(), From: r.State.Now(), To: r.Now(),
		Cause: fmt.Sprintf("the only voter lost its metadata, and recovered it from %s, without the changes that never reached %[1]s", source.Name),
	}
	for _, m := range record.Members {
		loss.Told = append(loss.Told, m.ID)
	}
	silent := peer.Broadcast(ctx, record.listOthers(), nil, requestTimeout, func(ctx context.Context, m state.Member) error {
		return r.SendLoss(ctx, m.ID, loss)
	})
	if len(silent) > 0 {
		return explainSilence(silent[0])
	}
	return r.RecordLoss(loss)
}
