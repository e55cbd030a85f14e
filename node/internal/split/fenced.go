package split

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"time"

	"github.com/flotilla-registry/flotilla/internal/backoff"
	"github.com/flotilla-registry/flotilla/internal/peer"
	"github.com/flotilla-registry/flotilla/mesh/gossip"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/address"
	"github.com/flotilla-registry/flotilla/node/internal/datadir"
)

const searchRetryInterval = 250 * time.Millisecond

// Fenced is a stopped node that has met a member of a later epoch.
type Fenced struct {
	Name   string
	Dir    *datadir.Dir
	Peers  []gossip.Peer // the nodes that it knew
	Caller Caller
	// SearchTimeout is how long it asks them again, if none can compare the logs.
	SearchTimeout time.Duration
	Log           *slog.Logger
}

// Compare tells the recovered mesh of the changes that it lacks, and then stores the datadir.Comparison. If the logs cannot
// be compared, the mesh is told that, and nothing is stored.
func (f Fenced) Compare(ctx context.Context) error {
	own := readHistory(f.Dir, f.Name)
	member, theirs, err := f.findRecoveredMember(ctx, own)
	if err != nil {
		return err
	}

	var found metadata.Recovered
	var readErr error
	fork, isKnown := own.findFork(theirs)
	if isKnown {
		found, readErr = f.Dir.InspectMetadata(&fork, f.Log)
	} else {
		readErr = fmt.Errorf("%s does not know where the log of epoch %s ended", theirs.Name, own.Epoch)
	}
	if readErr != nil {
		found.Changes = metadata.Changes{IsIncomplete: true}
	}

	// Two recoveries from one epoch may also differ in what they have kept of it.
	_, isContinued := theirs.findEnd(own.Epoch)
	found.Changes.IsIncomplete = found.Changes.IsIncomplete || !isContinued
	own.Changes = &found.Changes
	if !found.Changes.IsEmpty() {
		if _, err := exchange(ctx, f.Caller, member.ID, f.resolve(member), own); err != nil {
			return err
		}
	}
	if readErr != nil {
		return readErr
	}

	isFailover := theirs.Origin.IsFailoverOf(own.Epoch, f.Dir.CurrentState().ID)
	if isFailover {
		if err := f.Dir.SaveOrigin(*theirs.Origin); err != nil {
			return err
		}
	}
	return f.Dir.SaveComparison(datadir.Comparison{
		Own: datadir.FindLastChange(found), Ahead: found.Changes, Behind: *theirs.Changes, IsFailover: isFailover,
	})
}

// findRecoveredMember returns a node of a later epoch, and its history. It prefers one that can compare the logs.
func (f Fenced) findRecoveredMember(ctx context.Context, own history) (member gossip.Peer, theirs history, _ error) {
	for began := time.Now(); ; backoff.Sleep(ctx, searchRetryInterval) {
		for _, a := range f.askPeers(ctx, own) {
			if !own.isOtherEpoch(a.Value) || a.Value.Epoch < own.Epoch || a.Value.Changes == nil {
				continue
			}
			member, theirs = a.Member, a.Value
			if _, isKnown := theirs.findEnd(own.Epoch); isKnown {
				return member, theirs, nil
			}
		}
		if ctx.Err() != nil || time.Since(began) >= f.SearchTimeout {
			break
		}
	}

	if member.ID == "" {
		return member, theirs, errors.New("no node of the recovered mesh answers")
	}
	return member, theirs, ctx.Err()
}

// askPeers stops at the first answer that allows a comparison, so that a silent zone does not delay a survivor.
func (f Fenced) askPeers(ctx context.Context, own history) []peer.Answer[gossip.Peer, history] {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	answers, _ := peer.Gather(ctx, f.Peers, nil, 0, func(ctx context.Context, p gossip.Peer) (history, error) {
		theirs, err := exchange(ctx, f.Caller, p.ID, f.resolve(p), own)
		if _, isKnown := theirs.findEnd(own.Epoch); isKnown && err == nil {
			cancel()
		}
		return theirs, err
	})
	return answers
}

func (f Fenced) resolve(p gossip.Peer) string { return address.ResolvePeerAddr(f.Peers, p.Addr) }
