package deltas

import (
	"bytes"
	"context"
	"errors"
	"io"
)

var (
	// errNotStored means that a result has to be computed.
	errNotStored = errors.New("the result is not stored")
	// errDeltaDiffers means that the source which has taken over a delta encodes it differently, as another version may.
	errDeltaDiffers = errors.New("the delta differs from the part that was sent")
)

// deltaSink takes the records of a cachedDelta from its first byte, one per Write. Those that an earlier source has supplied
// are only compared, so readers do not notice when another takes over.
type deltaSink struct {
	ctx    context.Context // of the producer
	m      *cachedDelta
	offset int64
}

// Write implements io.Writer. It returns the failure that a recEnd reports, and leaves that record to the producer.
func (s *deltaSink) Write(record []byte) (int, error) {
	if reason := record[recordHeaderSize:]; record[0] == recEnd && len(reason) > 0 {
		return 0, noDeltaError{sanitizeDeltaResult(string(reason)), deltaAbortedError{string(reason)}}
	}
	start := s.offset
	s.offset += int64(len(record))
	if start == s.m.spool.length() {
		return spoolWriter{s.ctx, s.m.spool}.Write(record)
	}
	earlier := make([]byte, len(record))
	if _, err := io.ReadFull(&spoolReader{s.m.spool, start}, earlier); err != nil {
		return 0, errDeltaDiffers
	}
	if !bytes.Equal(earlier, record) {
		return 0, errDeltaDiffers
	}
	return len(record), nil
}

// reuseDelta completes the delta from another with the same selection, which is running, cached or stored. Sites offer different
// bases, depending on what else they hold, but the sender usually selects the same from them. After errNotStored, all others
// with this selection wait for the caller.
func (p *producer) reuseDelta(ctx context.Context, selection storedKey) error {
	for {
		twin := p.cache.acquireTwinOrClaim(p.m, selection)
		if twin == nil {
			break
		}
		err := p.copyTwin(ctx, twin)
		p.cache.release(twin)
		if !errors.Is(err, errNotStored) {
			return err
		}
	}
	stored, err := p.loadDelta(selection)
	if err != nil {
		p.m.isReused.Store(false)
		return errNotStored
	}
	return p.adoptStored(ctx, stored)
}

// copyTwin waits for twin, and takes its result. It returns errNotStored if twin has failed for a passing reason.
func (p *producer) copyTwin(ctx context.Context, twin *cachedDelta) error {
	m := p.m
	m.isReused.Store(true)
	m.markLookedUp()
	m.twin.Store(twin)
	defer m.twin.Store(nil)
	defer context.AfterFunc(m.urgency, twin.markUrgent)()
	if err := p.cache.waitWhileWanted(ctx, m, twin.awaitDone); err != nil {
		return err
	}
	switch refusal := p.cache.refusalOf(twin); {
	case isPermanent(refusal):
		return noDeltaError{refusal, errors.New("an equal delta has failed")}
	case refusal != "":
		return errNotStored
	}
	if stored := twin.stored.Load(); stored != nil {
		return p.adoptStored(ctx, stored)
	}
	m.checkpoints.add(twin.checkpoints.list()...)
	return copyRecords(&deltaSink{ctx: ctx, m: m}, &spoolReader{spool: twin.spool})
}

// adoptStored makes stored the content of the delta, if it begins with what the delta has so far.
func (p *producer) adoptStored(ctx context.Context, stored *storedDelta) error {
	m := p.m
	if err := copyRecords(&deltaSink{ctx: ctx, m: m}, io.NewSectionReader(stored.records, 0, m.spool.length())); err != nil {
		return errors.Join(errDeltaDiffers, err)
	}
	m.isReused.Store(true)
	m.useStored(stored)
	return nil
}
