package deltas

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"runtime/debug"
	"time"

	"github.com/flotilla-registry/flotilla/mesh/delta"
	"github.com/flotilla-registry/flotilla/mesh/internal/cores"
	"github.com/flotilla-registry/flotilla/mesh/recode"
)

// encode decompresses the base, and writes the records that follow the recipe.
func (p *producer) encode(ctx context.Context, turn *cores.Turn, out *deltaSink, plan deltaPlan) error {
	m := p.m
	file, _, err := p.local.Open(ctx, m.blob)
	if err != nil {
		return err
	}
	defer file.Close()
	p.cache.computed.Add(1)
	format := m.format.forRecipe(plan.recipe)
	gate := &costGate{to: out, ctx: ctx, scratch: p.scratch, blobSize: m.size, allowsNoExcess: format == deltaFormatTokens}
	gate.onFrame = func(rebuildable int64) { m.checkpoints.add(deltaCheckpoint{out.offset, rebuildable}) }
	defer gate.discard()
	if err := plan.base.writeRecords(gate); err != nil {
		return err
	}
	baseFile, err := p.decompressBases(ctx, turn, plan.base, format, m.size, io.Discard)
	if err != nil {
		return err
	}
	defer baseFile.Close()
	m.status.beginPart(encodePercent, 100, m.size)
	split := p.splitVerified(ctx, meterProgress(ctx, file), plan)
	if err := p.encodeDelta(gate, splitAhead(turn, split), m.size, plan, baseFile); err != nil {
		p.neededBytes = baseFile.Size() + m.spool.neededBytes() + gate.held.neededBytes()
		return err
	}
	p.self.Log.Debug("made a delta", "digest", m.blob, "base", m.base, "bytes", out.offset, "size", m.size, "took", time.Since(m.arrivedAt))
	return nil
}

// encodeDelta writes the delta from the uncompressed base in baseFile to the blob. It maps the file into
// memory, and turns a fault from an unreadable page into an error instead of a crash.
func (s *Service) encodeDelta(to *costGate, split splitFunc, size int64, plan deltaPlan, baseFile Scratch) (err error) {
	defer debug.SetPanicOnFault(debug.SetPanicOnFault(true))
	defer func() {
		if fault := recover(); fault != nil {
			if _, ok := fault.(interface{ Addr() uintptr }); !ok {
				panic(fault)
			}
			err = fmt.Errorf("read the text of the base: %v", fault)
		}
	}()
	mapped, err := baseFile.Map()
	if err != nil {
		return err
	}
	index := s.cache.indexes.Get().(*delta.Index)
	s.cache.progress.during(func() { index.Reset(mapped) })
	err = encodeRecords(to, split, size, plan, index)
	index.Reset(nil) // the pooled index must not refer to the mapping after it is closed
	s.cache.indexes.Put(index)
	return err
}

// splitFunc writes a blob to raw, and its parts to data and layout; see recode.Recipe.Split.
type splitFunc func(raw io.Writer, data dataWriter, layout io.Writer) error

type dataWriter interface {
	io.Writer
	recode.StreamObserver
}

// newSplitFunc returns the function that splits blob as planned.
func (plan deltaPlan) newSplitFunc(blob io.Reader) splitFunc {
	return func(raw io.Writer, data dataWriter, layout io.Writer) error {
		if opened := plan.base.opened; opened != nil {
			return plan.recipe.SplitSpans(io.TeeReader(blob, raw), data, layout, opened.target)
		}
		return plan.recipe.Split(io.TeeReader(blob, raw), data, layout)
	}
}

// splitVerified is like newSplitFunc, but fails at the end of a damaged blob. Its delta would outlast the repair.
func (p *producer) splitVerified(ctx context.Context, blob io.Reader, plan deltaPlan) splitFunc {
	verifier := p.m.blob.Verifier()
	split := plan.newSplitFunc(io.TeeReader(blob, verifier))
	return func(raw io.Writer, data dataWriter, layout io.Writer) error {
		if err := split(raw, data, layout); err != nil {
			return err
		}
		if !verifier.Verified() {
			p.reportDamagedLayer(ctx, Base{p.m.blob, p.self.ID})
			return fmt.Errorf("the blob %s is damaged", p.m.blob)
		}
		return nil
	}
}

// The calls of a splitFunc that runs ahead reach the encoder as records of these kinds.
const (
	callRaw = iota
	callData
	callLayout
	callObserveStream
)

// splitAhead lets split run on an idle core. Its calls are repeated in their order, so the delta does not depend on timing.
func splitAhead(turn *cores.Turn, split splitFunc) splitFunc {
	return func(raw io.Writer, data dataWriter, layout io.Writer) error {
		calls := turn.StartPipe(func(w io.Writer) error {
			out := bufio.NewWriterSize(w, cores.ChunkSize)
			defer out.Flush() // Flush fails only after the pipe is closed
			records := &recordWriter{w: out}
			return split(callRecorder{records, callRaw}, callRecorder{records, callData}, callRecorder{records, callLayout})
		})
		defer calls.Close()
		return copyRecords(callPlayer{data, [...]io.Writer{callRaw: raw, callData: data, callLayout: layout}}, calls)
	}
}

type callRecorder struct {
	records *recordWriter
	kind    byte
}

func (c callRecorder) Write(p []byte) (int, error) { return len(p), c.records.writeRecord(c.kind, p) }

func (c callRecorder) ObserveStream() {
	_ = c.records.writeRecord(callObserveStream, nil) // the next Write fails alike
}

// callPlayer makes the call that each record of a callRecorder stands for.
type callPlayer struct {
	observer recode.StreamObserver
	writers  [callObserveStream]io.Writer
}

func (c callPlayer) Write(record []byte) (int, error) {
	if record[0] == callObserveStream {
		c.observer.ObserveStream()
		return len(record), nil
	}
	_, err := c.writers[record[0]].Write(record[recordHeaderSize:])
	return len(record), err
}
