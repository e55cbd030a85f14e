package deltas

import (
	"context"
	"encoding/binary"
	"errors"
	"io"
	"sync"
	"sync/atomic"
	"time"

	"github.com/flotilla-registry/flotilla/mesh/internal/cores"
)

// senderStatus is the payload of a keep-alive. Its second byte is optional, and has the percentage that is computed.
type senderStatus uint16

const (
	senderAdvanced senderStatus = 1 << iota // the sender has made progress since its last keep-alive
	senderQueued                            // that progress is on work that comes before this delta
	senderStalled                           // the sender's disk has held up a write for writeStallTimeout
	senderDelayed                           // the sender's disk has held up a write for writeDelayTimeout
)

// The upper half of the first byte says how many senders in a row wait for the blob itself, see maxWaitDepth.
const (
	waitDepthShift              = 4
	waitDepthMask  senderStatus = maxWaitDepth << waitDepthShift
)

func (s senderStatus) waitDepth() int { return int(s & waitDepthMask >> waitDepthShift) }

// parseKeepAlive returns the status in the payload of a keep-alive.
func parseKeepAlive(payload []byte) senderStatus {
	var padded [2]byte
	copy(padded[:], payload)
	return senderStatus(binary.LittleEndian.Uint16(padded[:]))
}

func (s senderStatus) progress() Progress {
	if s&senderQueued != 0 {
		return Progress{Stage: StageQueued}
	}
	return Progress{StageComputing, toPercent(int64(s>>8), 100)}
}

// errDeltaDeferred means that the sender asks the receiver to repeat its request for a delta.
var errDeltaDeferred = errors.New("the sender has deferred the delta")

// progressMeter shows whether work advances. The zero value is ready to use.
type progressMeter struct {
	steps   atomic.Int64
	running atomic.Int32 // calls of during that have not returned
}

// read returns a counter that has changed since the previous call if there was progress in between.
func (m *progressMeter) read() int64 {
	if m.running.Load() > 0 {
		return m.steps.Add(1)
	}
	return m.steps.Load()
}

// during counts the whole run of compute as progress. compute must be sure to end.
func (m *progressMeter) during(compute func()) {
	m.running.Add(1)
	defer m.running.Add(-1)
	compute()
}

// workObserver follows a task by the bytes that it reads.
type workObserver struct {
	turn   *cores.Turn
	meter  *progressMeter // nil for a rebuild
	status *jobStatus     // nil for bytes that are not a layer's, and for a task that is no Job
}

type workObserverKey struct{}

// withWorkObserver returns a context in which readers from meterProgress and the writes of files report to o.
func withWorkObserver(ctx context.Context, o workObserver) context.Context {
	return context.WithValue(ctx, workObserverKey{}, o)
}

// meterProgress returns a reader of a layer that reports to the workObserver of ctx, if there is one.
func meterProgress(ctx context.Context, layer io.Reader) meteredReader {
	o, _ := ctx.Value(workObserverKey{}).(workObserver)
	return meteredReader{o, ctx, layer}
}

// writeStallTimeout is how long the disk may take no bytes of a scratch file before the write counts as stalled.
// A pull then takes the whole blob, which needs no write at the sender.
const writeStallTimeout = 5 * time.Second

// writeDelayTimeout is short enough for the first keep-alive to report a stall. A disk that is only busy may exceed it.
const writeDelayTimeout = deltaKeepAliveInterval / 2

// scratchWrites tracks the running writes of scratch files. The zero value is ready to use.
type scratchWrites struct {
	running sync.Map // the keys are of type *scratchSource
}

// scratchSource is the content of a scratch file. The time between its reads is the disk's.
type scratchSource struct {
	r         io.Reader
	idleSince atomic.Pointer[time.Time] // nil during a Read
}

func (s *scratchSource) Read(p []byte) (int, error) {
	s.idleSince.Store(nil)
	defer s.markIdle()
	return s.r.Read(p)
}

func (s *scratchSource) markIdle() {
	now := time.Now()
	s.idleSince.Store(&now)
}

// readStatus returns the flags for the write that the disk has held up longest.
func (w *scratchWrites) readStatus() (status senderStatus) {
	for source := range w.running.Range {
		switch since := source.(*scratchSource).idleSince.Load(); {
		case since == nil:
		case time.Since(*since) >= writeStallTimeout:
			return senderDelayed | senderStalled
		case time.Since(*since) >= writeDelayTimeout:
			status = senderDelayed
		}
	}
	return status
}

// track returns a NewScratch whose writes w tracks and which count as progress, or nil if write is nil.
func (w *scratchWrites) track(write NewScratch) NewScratch {
	if write == nil {
		return nil
	}
	return func(ctx context.Context, r io.Reader, most int64) (Scratch, error) {
		source, end := w.begin(ctx, r)
		defer end()
		return write(ctx, source, most)
	}
}

// begin tracks the write of a file with the content r, which the disk must read from source, until end is called.
func (w *scratchWrites) begin(ctx context.Context, r io.Reader) (source *scratchSource, end func()) {
	content := meterProgress(ctx, r)
	content.status = nil
	source = &scratchSource{r: content}
	source.markIdle()
	w.running.Store(source, nil)
	return source, func() { w.running.Delete(source) }
}

type meteredReader struct {
	workObserver
	ctx context.Context // of the task
	r   io.Reader
}

func (r meteredReader) Read(p []byte) (int, error) {
	if r.turn != nil {
		r.turn.Yield(r.ctx)
	}
	n, err := r.r.Read(p)
	if r.meter != nil {
		r.meter.steps.Add(int64(n))
	}
	if r.status != nil {
		r.status.addBytes(int64(n))
	}
	return n, err
}

// keepAliveWriter writes the keep-alives of one response. They keep the connection open through
// proxies, and let the receiver tell a sender that works from one that hangs.
type keepAliveWriter struct {
	records      recordWriter
	readProgress func() int64
	writes       *scratchWrites
	waitDepth    int
	lastProgress int64
	hasAdvanced  bool // the response itself has made progress since the last keep-alive
	lastSent     time.Time
}

func newKeepAliveWriter(out io.Writer, writes *scratchWrites, readProgress func() int64) *keepAliveWriter {
	return &keepAliveWriter{
		records: recordWriter{w: out}, writes: writes,
		readProgress: readProgress, lastProgress: readProgress(), lastSent: time.Now(),
	}
}

// send writes a keep-alive.
func (w *keepAliveWriter) send(p Progress) error {
	w.lastSent = time.Now()
	var status senderStatus
	progress := w.readProgress()
	if w.hasAdvanced || progress != w.lastProgress {
		status = senderAdvanced
	}
	if p.Stage == StageQueued {
		status |= senderQueued
	}
	status |= w.writes.readStatus() | senderStatus(w.waitDepth<<waitDepthShift)
	w.lastProgress = progress
	w.hasAdvanced = false
	payload := []byte{byte(status)}
	if p.Percent > 0 {
		payload = append(payload, byte(p.Percent))
	}
	return w.records.writeRecord(recKeepAlive, payload)
}

// sendIfDue notes whether the response has advanced, and writes a keep-alive if the last one is old
// enough.
func (w *keepAliveWriter) sendIfDue(p Progress, hasAdvanced bool) error {
	w.hasAdvanced = w.hasAdvanced || hasAdvanced
	if time.Since(w.lastSent) < deltaKeepAliveInterval {
		return nil
	}
	return w.send(p)
}

// deferDelta answers a requester that waits for a delta which this node cannot start yet. The response body is only a
// preamble, with keep-alives until wait returns. The requester then repeats its request, or after an error asks for the blob.
func (s *Service) deferDelta(x exchange, readProgress func() int64, readWaitDepth func() int, wait func(context.Context) error) {
	out := x.beginBody()
	// The receiver accepts a delta only with a base that it offered.
	base := newBaseList([]Base{{Digest: x.bases[0]}})
	writeDeltaHeader(x.w, Response{base: base, format: x.format, Result: ResultBusy, hasPreamble: true}, x.size)
	keepAlives := newKeepAliveWriter(out, s.writes, readProgress)
	ctx, cancel := context.WithCancel(x.r.Context())
	var waiting sync.WaitGroup
	defer waiting.Wait()
	defer cancel()
	ended := make(chan error, 1)
	waiting.Go(func() { ended <- wait(ctx) })
	for {
		select {
		case err := <-ended: // without a last record, the receiver retries after a pause
			if err != nil {
				_ = keepAlives.records.writeRecord(recEnd, []byte(ResultBusy))
			} else {
				_ = keepAlives.records.writeRecord(recDeferred, nil)
			}
			return
		case <-time.After(deltaKeepAliveInterval):
			keepAlives.waitDepth = readWaitDepth()
			if keepAlives.send(Progress{Stage: StageQueued}) != nil {
				return
			}
		}
	}
}

// queuePollInterval exceeds deltaKeepAliveInterval, so that each deferral tells its requester whether the queue moves.
const queuePollInterval = deltaKeepAliveInterval * 3 / 2

// awaitRoomInQueue pauses until q could start its delta, or ctx ends.
func (s *Service) awaitRoomInQueue(ctx context.Context, q Request, size int64) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-time.After(queuePollInterval):
		}
		if s.cache.hasRoomFor(q, size) {
			return
		}
	}
}
