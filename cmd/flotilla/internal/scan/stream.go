package scan

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
)

// These limits are in bytes. A run holds only one value of a report at a time.
const (
	maxReportSize  = 256 << 20
	maxValueSize   = 64 << 20 // a package lists all its files
	maxFindingSize = 16 << 20 // smaller, because the lists of a finding are decoded
	maxTokenSize   = 1 << 20  // with the white space before it
)

// limitError names the limit that a report has passed.
type limitError string

func (e limitError) Error() string { return "the scanner's report " + string(e) }

func isOverLimit(err error) bool {
	_, ok := errors.AsType[limitError](err)
	return ok
}

func newSizeError() error { return limitError(fmt.Sprintf("is larger than %d MiB", maxReportSize>>20)) }

// stream reads one JSON document piece by piece.
type stream struct {
	decoder *json.Decoder
	input   *boundedReader
}

// fieldReaders has a function for each wanted field of an object. It must read exactly the field's value.
type fieldReaders map[string]func() error

// readReport passes a report to read. Unless that passes a limit, it reads to the end, so that a scanner that has written
// something else can still exit with its own message.
func readReport(from io.Reader, read func(*stream) error) error {
	input := &boundedReader{from: from}
	s := &stream{decoder: json.NewDecoder(input), input: input}
	err := read(s)
	if err == nil {
		err = s.expectEnd()
	}
	if err == nil || isOverLimit(err) {
		return err
	}
	if rest, _ := io.CopyN(io.Discard, from, maxReportSize+1-input.size); input.size+rest > maxReportSize {
		return newSizeError()
	}
	if errors.Is(err, errUnknownReport) {
		return err
	}
	return fmt.Errorf("the scanner's report is damaged: %w", err)
}

// readReportFile is readReport for a report that a scanner has written to a file.
func readReportFile(name string, read func(*stream) error) error {
	file, err := os.Open(name)
	if err != nil {
		return err
	}
	defer file.Close()
	if info, err := file.Stat(); err == nil && info.Size() > maxReportSize {
		return newSizeError()
	}
	return readReport(file, read)
}

func (s *stream) expectEnd() error {
	s.limitNextValue(maxTokenSize)
	_, err := s.decoder.Token()
	switch {
	case err == nil:
		return errors.New("data follows its end")
	case errors.Is(err, io.EOF):
		return nil
	}
	return err
}

func (s *stream) limitNextValue(limit int64) {
	s.input.valueLimit = limit
	s.input.valueEnd = s.decoder.InputOffset() + limit
}

// decode reads the next value, which may have up to limit bytes.
func (s *stream) decode(into any, limit int64) error {
	s.limitNextValue(limit)
	return s.decoder.Decode(into)
}

func (s *stream) readToken() (json.Token, error) {
	s.limitNextValue(maxTokenSize)
	token, err := s.decoder.Token()
	if errors.Is(err, io.EOF) {
		return nil, io.ErrUnexpectedEOF
	}
	return token, err
}

// into returns the reader of a field that is decoded as a whole.
func (s *stream) into(value any) func() error {
	return func() error { return s.decode(value, maxValueSize) }
}

// each returns the reader of a field that is an array or null.
func (s *stream) each(readElement func() error) func() error {
	return func() error {
		_, err := s.readArray(readElement)
		return err
	}
}

// readArray returns false for null.
func (s *stream) readArray(readElement func() error) (isPresent bool, _ error) {
	switch token, err := s.readToken(); {
	case err != nil || token == nil:
		return false, err
	case token != json.Delim('['):
		return false, errUnknownReport
	}
	return true, s.readMembers(readElement)
}

// readObject skips the fields that have no reader.
func (s *stream) readObject(readers fieldReaders) error {
	switch token, err := s.readToken(); {
	case err != nil:
		return err
	case token != json.Delim('{'):
		return errUnknownReport
	}
	return s.readFields(readers, s.skipValue)
}

// readFields reads the rest of an object.
func (s *stream) readFields(readers fieldReaders, readOther func() error) error {
	return s.readMembers(func() error {
		token, err := s.readToken()
		if err != nil {
			return err
		}
		if name, _ := token.(string); readers[name] != nil {
			return readers[name]()
		}
		return readOther()
	})
}

// readMembers reads the rest of an array or object, with its closing bracket.
func (s *stream) readMembers(readMember func() error) error {
	for s.limitNextValue(maxTokenSize); s.decoder.More(); s.limitNextValue(maxTokenSize) {
		if err := readMember(); err != nil {
			return err
		}
	}
	_, err := s.readToken()
	return err
}

// skipValue skips an array or object member by member, because a list of ignored findings can be most of a report.
func (s *stream) skipValue() error {
	skipMember := s.into(&ignoredValue{})
	token, err := s.readToken()
	switch token {
	case json.Delim('['):
		return s.readMembers(skipMember)
	case json.Delim('{'):
		return s.readFields(nil, skipMember)
	}
	return err
}

type ignoredValue struct{}

func (*ignoredValue) UnmarshalJSON([]byte) error { return nil }

// boundedReader fails when a report, or the value that is being read, passes its limit. A json.Decoder reads only while
// the value that it needs is incomplete.
type boundedReader struct {
	from       io.Reader
	size       int64 // bytes so far
	valueLimit int64
	valueEnd   int64 // the offset by which the current value must end
}

func (b *boundedReader) Read(p []byte) (int, error) {
	switch {
	case b.size > maxReportSize:
		return 0, newSizeError()
	case b.size > b.valueEnd:
		return 0, limitError(fmt.Sprintf("has an entry that is larger than %d MiB", b.valueLimit>>20))
	}
	n, err := b.from.Read(p)
	b.size += int64(n)
	return n, err
}
