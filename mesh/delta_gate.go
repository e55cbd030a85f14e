package mesh

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
)

const (
	// maxExcessDivisor limits what a delta and the rest of its blob may cost beyond the blob: one
	// hundredth of it. As much again is left for headers and for a sample of the link's speed.
	maxExcessDivisor = 100
	// gateLead is about how many bytes of a typical gzip layer are encoded before a costGate releases the
	// first frames.
	gateLead = 4 << 20
	// maxHeldBytes limits the records that a costGate holds back.
	maxHeldBytes = maxDeltaCacheBytes / 4
)

// costGate keeps a delta from costing more than its blob. If a delta is aborted, the receiver
// fetches the blob from the last piece that it could rebuild. So the gate passes records on only
// while they are no longer than those pieces, plus a tolerance. It holds the others back until later
// savings make up for them, and aborts the delta only when the rest of the blob has become shorter.
//
// It takes exactly one record per Write.
type costGate struct {
	to       io.Writer
	ctx      context.Context // context of the encoding, for writes to held
	scratch  NewScratch
	blobSize int64
	// onFrame, if not nil, is called after each frame with the bytes of the blob that the passed records yield.
	onFrame func(rebuildable int64)

	sent        int64  // bytes passed on
	rebuildable int64  // bytes of the blob that the receiver can rebuild from these
	held        *spool // nil if nothing is held back
}

func (g *costGate) heldBytes() int64 {
	if g.held == nil {
		return 0
	}
	return g.held.length()
}

func (g *costGate) canAfford(n, rebuildable int64) bool {
	return g.sent+g.heldBytes()+n <= rebuildable+g.blobSize/maxExcessDivisor
}

// Write implements io.Writer.
func (g *costGate) Write(record []byte) (int, error) {
	n := int64(len(record))
	if g.held == nil && g.canAfford(n, g.rebuildable) {
		g.sent += n
		return g.to.Write(record)
	}
	if g.heldBytes()+n > min(g.blobSize-g.rebuildable, maxHeldBytes) {
		return 0, noDeltaError{deltaNotWorthIt, fmt.Errorf("the delta has over %d bytes for a layer of %d", g.sent+g.heldBytes(), g.blobSize)}
	}
	if g.held == nil {
		g.held = newSpool(g.scratch)
	}
	return spoolWriter{g.ctx, g.held}.Write(record)
}

// flushIfAffordable is told that the next records, of at most n bytes, let the receiver rebuild the first
// rebuildable bytes of the blob. If that justifies sending them and all records held back so far, it records
// the new total and flushes the held records.
func (g *costGate) flushIfAffordable(n, rebuildable int64) error {
	if !g.canAfford(n, rebuildable) {
		return nil
	}
	g.rebuildable = rebuildable
	return g.flush()
}

// flush writes the records that were held back to g.to. Flushing after the last record is always worthwhile,
// because Write has checked that the held records are shorter than the rest of the blob.
func (g *costGate) flush() error {
	if g.held == nil {
		return nil
	}
	defer g.discard()
	g.sent += g.held.length()
	return copyRecords(g.to, &spoolReader{spool: g.held})
}

// discard deletes the records that are held back.
func (g *costGate) discard() {
	if g.held != nil {
		g.held.close()
		g.held = nil
	}
}

// deltaCheckpoint says that the first length bytes of a delta, which end at a record boundary, yield the
// first rebuildable bytes of its blob.
type deltaCheckpoint struct{ length, rebuildable int64 }

// sendAffordablePrefix begins the delta m for a receiver that already has the blob's first off bytes, on which
// the costGate counts as savings. While m grows, it sends up to each checkpoint that pays off without them. It
// returns nil once m is complete and its rest is shorter than the rest of the blob. If m is longer or has
// failed, the delta in the response is aborted and the result is io.EOF.
func (c *deltaCache) sendAffordablePrefix(ctx context.Context, keepAlives *keepAliveWriter, m *cachedDelta, size, off int64) (sent int64, err error) {
	remaining := size - off // bytes of the blob that an abort would leave to fetch
	for err != io.EOF && m.spool.length()-sent <= remaining {
		if latest := m.checkpoint.Load(); latest != nil && sent < latest.length && latest.length <= latest.rebuildable-off {
			n, err := io.CopyN(keepAlives.records.w, &spoolReader{m.spool, sent}, latest.length-sent)
			if sent, remaining = sent+n, size-latest.rebuildable; err != nil {
				return sent, unexpectedIfEOF(err)
			}
		}
		_, err = m.spool.readAt(ctx, make([]byte, 1), m.spool.length(), deltaKeepAliveInterval)
		if err != nil && err != io.EOF && !errors.Is(err, errNoDataYet) {
			return sent, err
		}
		if err := keepAlives.sendIfDue(!m.hasLeftQueue.Load(), false); err != nil {
			return sent, err
		}
	}
	failure := c.failureOf(m)
	switch {
	case m.wasCancelled.Load(): // this node stops, and another one may have the delta
		return sent, io.EOF
	case m.spool.length()-sent > remaining:
		failure = deltaNotWorthIt
	case failure == "":
		return sent, nil
	}
	return sent, cmp.Or(keepAlives.records.writeRecord(recEnd, []byte(failure)), io.EOF)
}
