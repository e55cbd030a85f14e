package deltas

import (
	"context"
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
	// allowsNoExcess removes the tolerance, for tokens: after a change of encoder, their delta is often no shorter than the blob.
	allowsNoExcess bool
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
	limit := rebuildable
	if !g.allowsNoExcess {
		limit += g.blobSize / maxExcessDivisor
	}
	return g.sent+g.heldBytes()+n <= limit
}

// Write implements io.Writer.
func (g *costGate) Write(record []byte) (int, error) {
	n := int64(len(record))
	if g.held == nil && g.canAfford(n, g.rebuildable) {
		g.sent += n
		return g.to.Write(record)
	}
	if g.heldBytes()+n > min(g.blobSize-g.rebuildable, maxHeldBytes) {
		return 0, noDeltaError{ResultNotWorthIt, fmt.Errorf("the delta has over %d bytes for a layer of %d",
			g.sent+g.heldBytes(), g.blobSize)}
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
	g.sent += g.held.length()
	if err := copyRecords(g.to, &spoolReader{spool: g.held}); err != nil {
		return err // the owner measures the held records, and discards them
	}
	g.discard()
	return nil
}

// discard deletes the records that are held back.
func (g *costGate) discard() {
	if g.held != nil {
		g.held.close()
		g.held = nil
	}
}
