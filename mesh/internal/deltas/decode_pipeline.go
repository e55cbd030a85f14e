package deltas

import (
	"bufio"
	"bytes"
	"io"
	"sync/atomic"

	"github.com/flotilla-registry/flotilla/mesh/delta"
	"github.com/flotilla-registry/flotilla/mesh/internal/cores"
	"github.com/flotilla-registry/flotilla/mesh/recode"
)

// maxPendingInputs limits the records that wait for the frame decoder.
const maxPendingInputs = 8

// decodePipeline reads the uncompressed stream of a blob from its delta. One stage decodes the frames, and another closes the
// archives, each on an idle core if there is one.
//
// Only the reader's goroutine touches the records. It must not wait for the link while the stages still have output, so a frame
// decoder without input sends an empty write after its output, as a request.
type decodePipeline struct {
	records *recordReader
	// hasRecordReady reports whether the next record can be read without waiting.
	hasRecordReady func() bool
	stages         []*cores.Pipe // the last yields the output

	inputs        chan []byte                  // payloads of recDelta; closed at their end
	buffers       [maxPendingInputs + 2][]byte // for the inputs, in turn: those that wait, the one being decoded, and the next
	inputErr      error                        // why inputs is closed
	supplied      int64                        // values sent on inputs
	seenRequests  int64
	latestRequest atomic.Pointer[inputRequest]
}

// inputRequest says that the frame decoder has run out of input.
type inputRequest struct {
	number   int64 // counted from 1
	consumed int64 // inputs that it had taken
}

// start begins to apply the frames to base. The pipeline uses frames and base until close.
func (p *decodePipeline) start(turn *cores.Turn, frames *delta.Reader, base Scratch, plan deltaPlan) {
	p.inputs = make(chan []byte, maxPendingInputs)
	expanded := turn.StartPipe(func(w io.Writer) error {
		frames.ResetWith(base, base.Size(), &frameInput{pipeline: p, output: w}, plan.codec())
		_, err := io.CopyBuffer(w, frames, make([]byte, cores.ChunkSize))
		return err
	})
	p.stages = []*cores.Pipe{expanded}
	if expansion := plan.recipe.Expand; expansion != recode.ExpandNone {
		p.stages = append(p.stages, turn.StartPipe(func(w io.Writer) error { return closeArchives(w, expanded, expansion) }))
	}
}

// Read implements io.Reader.
func (p *decodePipeline) Read(b []byte) (int, error) {
	for {
		p.supplyReadyInputs()
		n, err := p.stages[len(p.stages)-1].Read(b)
		if err != nil {
			return 0, err
		}
		if n > 0 {
			return n, nil
		}
		p.seenRequests++
		isCurrent := *p.latestRequest.Load() == inputRequest{p.seenRequests, p.supplied}
		if isCurrent && p.inputErr == nil {
			p.supplyInput()
		}
	}
}

// supplyReadyInputs lets the frame decoder run ahead, as far as its records have arrived.
func (p *decodePipeline) supplyReadyInputs() {
	queues := &p.records.queues
	for p.inputErr == nil && len(p.inputs) < cap(p.inputs) {
		switch {
		case queues[recDelta].Len() > 0:
			p.supplyInput()
		case p.records.ended, queues[recLayout].Len() > maxBufferedPerKind/4, !p.hasRecordReady():
			return
		default:
			if err := p.records.readRecord(); err != nil { // supplyInput gets the same error when its time has come
				return
			}
		}
	}
}

// supplyInput waits for the next bytes of frames, and passes them on. p.inputs must have room.
func (p *decodePipeline) supplyInput() {
	if err := p.records.awaitPayload(recDelta); err != nil {
		p.endInput(err)
		return
	}
	buf := &p.buffers[p.supplied%int64(len(p.buffers))]
	*buf = append((*buf)[:0], p.records.queues[recDelta].Next(maxRecordSize)...)
	p.supplied++
	p.inputs <- *buf
}

func (p *decodePipeline) endInput(err error) {
	p.inputErr = err
	close(p.inputs)
}

// close stops the stages, and waits for them.
func (p *decodePipeline) close() {
	if p.inputErr == nil {
		p.endInput(io.ErrClosedPipe)
	}
	for i := range p.stages {
		_ = p.stages[len(p.stages)-1-i].Close() // it cannot fail
	}
}

// frameInput is the frame decoder's end of decodePipeline.inputs.
type frameInput struct {
	pipeline *decodePipeline
	output   io.Writer
	current  bytes.Reader
	position inputRequest
}

func (in *frameInput) Read(b []byte) (int, error) {
	if in.current.Len() > 0 {
		return in.current.Read(b)
	}
	p := in.pipeline
	if len(p.inputs) == 0 {
		in.position.number++
		p.latestRequest.Store(new(in.position))
		if _, err := in.output.Write(nil); err != nil {
			return 0, err
		}
	}
	input, isOpen := <-p.inputs
	if !isOpen {
		return 0, p.inputErr
	}
	in.position.consumed++
	in.current.Reset(input)
	return in.current.Read(b)
}

// archiveError means that a delta has yielded an archive which cannot be compressed again.
type archiveError struct{ error }

func (e archiveError) Unwrap() error { return e.error }

// closeArchives compresses the opened streams in expanded again. It passes each empty read on as an empty write.
func closeArchives(w io.Writer, expanded io.Reader, expansion recode.Expansion) error {
	out := bufio.NewWriterSize(w, cores.ChunkSize)
	defer out.Flush() // Flush fails only after the pipe is closed
	collapser := recode.Recipe{Family: recode.Plain, Expand: expansion}.NewWriter(out, nil)
	buf := make([]byte, cores.ChunkSize)
	for {
		n, readErr := expanded.Read(buf)
		var err error
		switch {
		case readErr == io.EOF:
			err = collapser.Close()
		case readErr != nil:
			return readErr
		case n > 0:
			_, err = collapser.Write(buf[:n])
		default:
			_ = out.Flush() // the next write fails alike
			_, err = w.Write(nil)
		}
		if err != nil {
			return archiveError{err}
		}
		if readErr == io.EOF {
			return nil
		}
	}
}
