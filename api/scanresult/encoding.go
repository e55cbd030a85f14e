package scanresult

import (
	"bufio"
	"bytes"
	"cmp"
	"compress/gzip"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/stablegzip"
)

const (
	formatVersion = 1
	// minColumns is the number of columns in a finding of version 0.5.0.
	minColumns = 7
)

type header struct {
	Version   int       `json:"version"`
	UpdatedAt time.Time `json:"updatedAt"`
	Findings  int       `json:"findings"`
	Images    int       `json:"images"`
}

type imageLine struct {
	Digest digest.Digest `json:"digest"`
	Image
	Deltas []byte `json:"findings,omitempty"` // each index minus the previous one, as varints
}

// Encode returns the stored form of a result. It fails for a result that Decode would refuse.
func Encode(result *Result) ([]byte, error) {
	var encoded bytes.Buffer
	compressor := stablegzip.NewWriter(&encoded)
	if err := errors.Join(writeLines(compressor, Merge(result)), compressor.Close()); err != nil {
		return nil, fmt.Errorf("encoding the scan result: %w", err)
	}
	if _, err := Decode(bytes.NewReader(encoded.Bytes())); err != nil {
		return nil, err
	}
	return encoded.Bytes(), nil
}

func writeLines(w io.Writer, result *Result) error {
	encoder := json.NewEncoder(w)
	if err := encoder.Encode(header{formatVersion, result.UpdatedAt, len(result.Findings), len(result.Images)}); err != nil {
		return err
	}
	for _, f := range result.Findings {
		columns := []string{f.ID, strings.Join(f.Aliases, " "), f.Severity, f.Package, f.Installed, f.Fixed, f.Title}
		if f.Source != "" || f.SourceVersion != "" {
			columns = append(columns, f.Source, f.SourceVersion)
		}
		if _, err := fmt.Fprintln(w, strings.Join(columns, "\t")); err != nil {
			return err
		}
	}
	for _, d := range slices.Sorted(maps.Keys(result.Images)) {
		line := imageLine{Digest: d, Image: result.Images[d]}
		var previous uint32
		for _, index := range line.Findings {
			line.Deltas = binary.AppendUvarint(line.Deltas, uint64(index-previous))
			previous = index
		}
		if err := encoder.Encode(line); err != nil {
			return err
		}
	}
	return nil
}

// Decode reads and validates a result. Its indexes are in range, and its texts are short and free of control
// characters. For a newer format, the error matches errors.ErrUnsupported.
func Decode(r io.Reader) (*Result, error) {
	compressed := &io.LimitedReader{R: r, N: MaxSize + 1}
	decompressor, err := gzip.NewReader(compressed)
	if err != nil {
		return nil, fmt.Errorf("invalid scan result: %w", err)
	}
	plain := &io.LimitedReader{R: decompressor, N: maxPlainSize + 1}
	d := decoder{lines: bufio.NewScanner(plain), texts: map[string]string{}}
	d.lines.Buffer(nil, maxLineSize)
	result, err := d.readResult()
	if compressed.N == 0 || plain.N == 0 {
		return nil, fmt.Errorf("the scan result is larger than %d MiB, or %d MiB uncompressed", MaxSize>>20, maxPlainSize>>20)
	}
	if errors.Is(d.lines.Err(), bufio.ErrTooLong) {
		return nil, fmt.Errorf("invalid scan result: line %d is too long: the limit is %d MiB", d.lineNumber, maxLineSize>>20)
	}
	// A read error cuts a line short, so it comes before what the parser made of that line.
	if err := cmp.Or(d.lines.Err(), err); err != nil {
		return nil, fmt.Errorf("invalid scan result: line %d: %w", d.lineNumber, err)
	}
	return result, nil
}

type decoder struct {
	lines      *bufio.Scanner
	lineNumber int
	texts      map[string]string // lets findings share equal strings
	names      int               // aliases, repositories and image indexes so far
	indexes    int               // indexes so far
}

func (d *decoder) readResult() (*Result, error) {
	var h header
	if err := json.Unmarshal(d.readLine(), &h); err != nil {
		return nil, err
	}
	switch {
	case h.Version > formatVersion:
		return nil, fmt.Errorf("%w: format %d needs a newer flotilla", errors.ErrUnsupported, h.Version)
	case h.Version != formatVersion || h.Findings < 0 || h.Images < 0:
		return nil, errors.New("invalid header")
	case h.Findings > maxFindings || h.Images > maxImages:
		return nil, fmt.Errorf("%d images and %d distinct findings; the limits are %d and %d", h.Images, h.Findings, maxImages, maxFindings)
	}
	result := &Result{UpdatedAt: h.UpdatedAt, Findings: make([]Finding, h.Findings), Images: map[digest.Digest]Image{}}
	for n := range result.Findings {
		if err := d.readFinding(&result.Findings[n]); err != nil {
			return nil, err
		}
	}
	for range h.Images {
		if err := d.readImage(result); err != nil {
			return nil, err
		}
	}
	if d.lines.Scan() { // reading to the end also verifies gzip's checksum
		return nil, errors.New("data follows the last image")
	}
	return result, nil
}

// readLine returns nil at the end of the input, which no parser of a line accepts.
func (d *decoder) readLine() []byte {
	d.lineNumber++
	if !d.lines.Scan() {
		return nil
	}
	return d.lines.Bytes()
}

func (d *decoder) readFinding(f *Finding) error {
	rest := d.readLine()
	hasMore := true
	var aliases string
	for n, field := range []*string{&f.ID, &aliases, &f.Severity, &f.Package, &f.Installed, &f.Fixed, &f.Title, &f.Source, &f.SourceVersion} {
		if !hasMore && n < minColumns {
			return errors.New("a finding has too few columns")
		}
		var column []byte
		column, rest, hasMore = bytes.Cut(rest, []byte{'\t'})
		*field = d.intern(column)
	}
	if aliases != "" {
		f.Aliases = strings.Split(aliases, " ")
	}
	d.names += len(f.Aliases)
	return cmp.Or(d.checkTotals(), f.validate())
}

func (d *decoder) intern(column []byte) string {
	if text, ok := d.texts[string(column)]; ok {
		return text
	}
	// Findings are sorted, so most repeats are close together and a small table catches them.
	if len(d.texts) >= 1<<14 {
		clear(d.texts)
	}
	text := string(column)
	d.texts[text] = text
	return text
}

func (d *decoder) readImage(result *Result) error {
	var line imageLine
	if err := json.Unmarshal(d.readLine(), &line); err != nil {
		return err
	}
	if _, ok := result.Images[line.Digest]; ok {
		return fmt.Errorf("%s is listed twice", line.Digest)
	}
	line.Findings = slices.Grow(line.Findings, countVarints(line.Deltas))
	var index uint32
	for rest := line.Deltas; len(rest) > 0; {
		delta, size := binary.Uvarint(rest)
		if size <= 0 || delta > maxFindings {
			return errors.New("invalid indexes")
		}
		index += uint32(delta)
		line.Findings = append(line.Findings, index)
		rest = rest[size:]
	}
	d.names += len(line.Repositories) + len(line.Indexes)
	d.indexes += len(line.Findings)
	result.Images[line.Digest] = line.Image
	return cmp.Or(d.checkTotals(), line.validate(line.Digest, len(result.Findings)))
}

func countVarints(data []byte) (count int) {
	for _, b := range data {
		if b < 0x80 {
			count++
		}
	}
	return count
}

func (d *decoder) checkTotals() error {
	if d.indexes > maxIndexes {
		return fmt.Errorf("the images have more than %d findings in all", maxIndexes)
	}
	if d.names > maxNames {
		return fmt.Errorf("more than %d aliases, repositories and image indexes", maxNames)
	}
	return nil
}
