package deltas

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"sync"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/outbound"
	"github.com/flotilla-registry/flotilla/internal/peer"
	"github.com/flotilla-registry/flotilla/mesh/internal/cores"
	"github.com/flotilla-registry/flotilla/mesh/ring"
)

// One node of each zone computes the deltas of a blob: the first in the order of its zone heads that can. Every other node
// copies a delta from it once, through a feed, and serves its own requesters from that copy.

const (
	// maxEncoders limits the nodes that are asked for a delta before this one computes it.
	maxEncoders = 3
	// feedStallTimeout is how long an encoder may answer without making progress. Receivers wait twice as long.
	feedStallTimeout = rebuildStallTimeout / 2
	// sickEncoderTTL is how long a node that has stalled is not asked again.
	sickEncoderTTL = time.Minute
)

var (
	errEncoderFailed  = errors.New("the node does not supply the delta")
	errEncoderStalled = errors.New("it makes no progress")
	errNowUrgent      = errors.New("the delta has become urgent")
)

// sickEncoders remembers the nodes that have stalled. The zero value is ready to use.
type sickEncoders struct {
	since sync.Map // node ID -> time.Time; at most one entry per member
}

func (e *sickEncoders) add(node string) { e.since.Store(node, time.Now()) }

func (e *sickEncoders) has(node string) bool {
	at, isFound := e.since.Load(node)
	return isFound && time.Since(at.(time.Time)) < sickEncoderTTL
}

// listEncoders returns the first healthy nodes for the deltas of the blob d: those that come before this one, and those after it.
func (s *Service) listEncoders(d digest.Digest) (before, after []ring.Node) {
	isAfter := false
	for _, n := range s.self.Members.Ring().Head(d, s.self.Zone) {
		switch {
		case len(before)+len(after) == maxEncoders:
			return before, after
		case n.ID == s.self.ID:
			isAfter = true
		case n.Down, s.peers.IsUnresponsive(n.ID), s.sickEncoders.has(n.ID):
		case isAfter:
			after = append(after, n)
		default:
			before = append(before, n)
		}
	}
	return before, after
}

// copyFromOtherOwners copies the selected delta from a node that computed it while this one was away, or returns errNotStored.
// A small delta takes less time than a silent node would.
func (p *producer) copyFromOtherOwners(ctx context.Context) error {
	if cores.Classify(p.m.size) == cores.Small {
		return errNotStored
	}
	_, others := p.listEncoders(p.m.blob)
	for _, node := range others {
		err := p.copyFromEncoder(ctx, node.ID, p.m.selection.Load())
		if !errors.Is(err, errEncoderFailed) {
			return err
		}
	}
	return errNotStored
}

// copyFromEncoder copies the delta from node. It returns errEncoderFailed if another node should take over. stored is as in
// a feedRequest.
func (p *producer) copyFromEncoder(ctx context.Context, node string, stored *storedKey) error {
	p.m.isForwarded.Store(true)
	defer p.m.isForwarded.Store(false)
	defer p.m.status.endStep()
	err := errNowUrgent
	for errors.Is(err, errNowUrgent) {
		err = p.cache.waitWhileWanted(ctx, p.m, func(ctx context.Context) error { return p.requestFeed(ctx, node, stored) })
	}
	switch {
	case err == nil, ctx.Err() != nil, isPermanent(explainFailure(err)):
		return err
	case errors.Is(err, errUnwanted), errors.Is(err, errDeltaDiffers), p.m.spool.hasFailed():
		return err
	case errors.Is(err, errEncoderStalled):
		p.sickEncoders.add(node)
	}
	return fmt.Errorf("%w: %w", errEncoderFailed, err)
}

// requestFeed asks node for the delta, and reads its feed to the end.
func (p *producer) requestFeed(ctx context.Context, node string, stored *storedKey) error {
	m := p.m
	request := feedRequest{
		Blob: m.blob, Size: m.size, Bases: ListDigests(p.from),
		Format: m.format.String(), AcceptsTokens: m.acceptsTokens, IsUrgent: m.isUrgent(), Stored: stored,
	}
	feedCtx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	giveUp := func() { cancel(errEncoderStalled) }
	headerTimer := time.AfterFunc(p.self.Timeouts.Answer, giveUp)
	body, err := p.peers.OpenStream(feedCtx, peer.Request{Node: node, Path: FeedPath, JSON: request, MaxResponse: 2 * max(p.m.size, maxDeltaCacheBytes)})
	headerTimer.Stop()
	if err == nil {
		defer body.Close()
		feed := feedReader{producer: p, out: deltaSink{ctx: ctx, m: m}, wasUrgent: request.IsUrgent, lastProgress: time.Now()}
		err = feed.copyAll(ctx, bufio.NewReader(outbound.IdleReader{Body: body, Timeout: p.self.Timeouts.Stall, Abort: giveUp}))
	}
	if err != nil {
		return errors.Join(err, context.Cause(feedCtx))
	}
	return nil
}

// feedReader copies one feed to a cachedDelta.
type feedReader struct {
	*producer
	out          deltaSink
	wasUrgent    bool // when the feed was requested
	lastProgress time.Time
}

// copyAll handles the records of feed until the delta is complete.
func (f *feedReader) copyAll(ctx context.Context, feed io.Reader) error {
	buf := make([]byte, recordHeaderSize+maxRecordSize)
	for {
		record, err := readWholeRecord(feed, buf)
		if err != nil {
			return unexpectedIfEOF(err)
		}
		isComplete, err := f.applyRecord(ctx, record)
		if err != nil {
			return err
		}
		if isComplete {
			return nil
		}
	}
}

// applyRecord handles one record, and reports whether that has completed the delta.
func (f *feedReader) applyRecord(ctx context.Context, record []byte) (isComplete bool, err error) {
	m := f.m
	payload := record[recordHeaderSize:]
	switch record[0] {
	case recKeepAlive:
		return false, f.applyStatus(parseKeepAlive(payload))
	case recCheckpoint:
		m.checkpoints.add(parseCheckpoints(payload)...)
		return false, nil
	case recReused:
		m.isReused.Store(true)
		return false, nil
	case recSelection:
		if len(payload) != len(storedKey{}) {
			return false, errMalformedDelta
		}
		err := f.reuseDelta(ctx, storedKey(payload))
		if errors.Is(err, errNotStored) {
			return false, nil
		}
		return true, err
	case recEnd:
		if len(payload) == 0 && m.selection.Load() == nil {
			return false, errMalformedDelta
		}
	}
	if _, err := f.out.Write(record); err != nil {
		return false, err
	}
	f.noteProgress()
	m.markLookedUp()
	return record[0] == recEnd, nil
}

// applyStatus passes the encoder's progress on to the readers of the delta, and fails if there is none.
func (f *feedReader) applyStatus(status senderStatus) error {
	f.m.status.set(status.progress())
	if status&senderAdvanced != 0 {
		f.noteProgress()
	}
	becameUrgent := f.m.isUrgent() && !f.wasUrgent
	switch {
	case status&senderStalled != 0, time.Since(f.lastProgress) > feedStallTimeout:
		return errEncoderStalled
	case becameUrgent && status&senderQueued != 0:
		return errNowUrgent
	}
	return nil
}

func (f *feedReader) noteProgress() {
	f.lastProgress = time.Now()
	f.cache.feedProgress.Add(1)
}
