package recode

import (
	"github.com/klauspost/compress/flate"
)

// klauspostTokenizer finds tokens by running the klauspost encoder and parsing its output. All its
// versions produce the same tokens, and so does Go 1.27 and later, which adopted it. The exception
// is level 9, where versions estimate the cost of a match differently; such layers are recognised
// only if the linked version made them.
type klauspostTokenizer struct {
	encoder *flate.Writer
	emit    func([]token) error
	output  []byte // encoder output that has not been parsed yet
	parser  deflateParser

	chunkSize int    // see Recipe.Cut
	chunkLeft int    // bytes until the end of the current chunk
	dict      []byte // end of the previous chunk; see pgzipDictSize
}

// At levels 1 to 6, the encoder works on windows of fastWindowSize bytes. Go 1.27 and most versions of klauspost's encoder
// do not search a last window of less than minSearchedSize bytes, but the linked version does. If such a tail shares
// its block with earlier matches, the layout therefore marks it with an empty opData record, which older readers ignore.
const (
	fastWindowSize  = 65535
	minSearchedSize = 128
)

// measureShortTail returns the size of the last window in a stream of the given size if r's encoder may not have
// searched it, and otherwise 0.
func (r Recipe) measureShortTail(size int64) int {
	if r.Family != Klauspost || r.Level > 6 {
		return 0
	}
	if r.Cut > 0 {
		size %= int64(r.Cut)
	}
	if tail := size % fastWindowSize; tail < minSearchedSize {
		return int(tail)
	}
	return 0
}

// pgzipDictSize is how many bytes of the previous chunk pgzip uses as the dictionary for the next.
const pgzipDictSize = 16 << 10

func newKlauspostTokenizer(r Recipe, emit func([]token) error) (*klauspostTokenizer, error) {
	k := &klauspostTokenizer{emit: emit, chunkSize: r.Cut}
	var err error
	if r.Cut > 0 { // a writer created with a dictionary starts its output differently
		k.encoder, err = flate.NewWriterDict(encoderSink{k}, r.Level, nil)
	} else {
		k.encoder, err = flate.NewWriter(encoderSink{k}, r.Level)
	}
	k.reset()
	return k, err
}

func (k *klauspostTokenizer) reset() {
	k.output, k.chunkLeft, k.dict = k.output[:0], k.chunkSize, k.dict[:0]
	k.parser.reset()
	if k.encoder != nil {
		k.resetEncoder()
	}
}

func (k *klauspostTokenizer) resetEncoder() {
	if k.chunkSize > 0 {
		k.encoder.ResetDict(encoderSink{k}, k.dict)
	} else {
		k.encoder.Reset(encoderSink{k})
	}
}

func (k *klauspostTokenizer) write(data []byte) error {
	for len(data) > 0 {
		part := data
		if k.chunkSize > 0 {
			part = data[:min(len(data), k.chunkLeft)]
			k.chunkLeft -= len(part)
			k.updateDict(part)
		}
		if _, err := k.encoder.Write(part); err != nil {
			return err
		}
		data = data[len(part):]
		if k.chunkSize > 0 && k.chunkLeft == 0 {
			if err := k.flush(); err != nil {
				return err
			}
			k.chunkLeft = k.chunkSize
			k.resetEncoder()
		}
	}
	return nil
}

func (k *klauspostTokenizer) updateDict(data []byte) {
	if k.chunkLeft >= pgzipDictSize { // this data will not be among the last pgzipDictSize bytes of the chunk
		return
	}
	k.dict = append(k.dict, data...)
	if len(k.dict) > pgzipDictSize {
		k.dict = k.dict[:copy(k.dict, k.dict[len(k.dict)-pgzipDictSize:])]
	}
}

func (k *klauspostTokenizer) flush() error {
	if err := k.encoder.Flush(); err != nil {
		return err
	}
	return k.parseOutput(true)
}

// parseOutput parses the encoder's buffered output and emits its tokens.
func (k *klauspostTokenizer) parseOutput(flushed bool) error {
	k.parser.feed(k.output, flushed)
	for {
		event, err := k.parser.next()
		if err == nil && event == gotTokens {
			err = k.emit(k.parser.tokens)
		}
		if err != nil {
			return err
		}
		if event == needMore {
			k.output = k.output[:copy(k.output, k.output[k.parser.releaseInput():])]
			return nil
		}
	}
}

// encoderSink is the io.Writer that receives the encoder's output.
type encoderSink struct{ k *klauspostTokenizer }

func (o encoderSink) Write(p []byte) (int, error) {
	o.k.output = append(o.k.output, p...)
	if len(o.k.output) < maxRecordSize {
		return len(p), nil
	}
	return len(p), o.k.parseOutput(false)
}
