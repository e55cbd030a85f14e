package state

import (
	"bufio"
	"bytes"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"hash"
	"io"
	"slices"

	"github.com/cockroachdb/pebble/v2"
)

// A snapshot stream is the whole state, as sent to another node or stored in a
// backup. It holds records in key order rather than database files, so the two ends
// need not run the same version of pebble.
//
//	magic    "flotilla", 0x01            the last byte is the format version
//	header   length, fields              cluster ID, epoch, and index and term of the last command
//	records  length, key, length, value  keys in strictly ascending order
//	end      0x00                        unambiguous, because no key is empty
//	count    8 bytes, big-endian         number of records
//	sum      32 bytes                    SHA-256 of all preceding bytes
//
// Lengths and numbers are varints, and strings are prefixed by their length.
const (
	streamMagic = "flotilla\x01"

	maxHeaderSize = 1 << 10
	maxValueSize  = 2*maxEntrySize + 4<<10 // a manifest record may combine the body of one entry with the references of another

	streamTrailerSize = 8 + sha256.Size
)

// ErrStream reports a snapshot stream that is corrupt or truncated.
var ErrStream = errors.New("damaged snapshot")

// streamHeader identifies the mesh and the log position of a snapshot stream.
type streamHeader struct {
	cluster     string // cluster ID; "" before the mesh is created
	epoch       Epoch
	index, term uint64
}

func (h streamHeader) encode() []byte {
	b := appendString(nil, h.cluster)
	b = binary.AppendUvarint(b, uint64(h.epoch))
	b = binary.AppendUvarint(b, h.index)
	return binary.AppendUvarint(b, h.term)
}

func decodeHeader(b []byte) (streamHeader, error) {
	f := recordReader{b: b}
	h := streamHeader{cluster: f.readString(), epoch: Epoch(f.readUint()), index: f.readUint(), term: f.readUint()}
	return h, f.err()
}

// streamHeaderOf returns the header that a snapshot stream of r has.
func streamHeaderOf(r pebble.Reader) (h streamHeader, err error) {
	_, err = get(r, []byte{keyProgress}, func(v []byte) error {
		p, err := decodeProgress(v)
		h.index = p.index
		h.term = p.term
		return err
	})
	if err != nil {
		return h, err
	}
	_, err = get(r, []byte{keyCluster}, func(v []byte) error {
		c, err := decodeCluster(v)
		h.cluster = c.ID
		h.epoch = c.Epoch
		return err
	})
	return h, err
}

// encodePreamble returns the magic bytes and the header that start a stream.
func encodePreamble(h streamHeader) []byte {
	return appendString([]byte(streamMagic), h.encode())
}

// streamWriter encodes a snapshot stream into the buffer out, from which its user reads. Records
// must be written in key order.
type streamWriter struct {
	out   bytes.Buffer
	sum   hash.Hash
	count uint64
}

// writeHeader starts the stream. Call it before the first record.
func (f *streamWriter) writeHeader(h streamHeader) {
	f.sum = sha256.New()
	f.writeHashed(encodePreamble(h))
}

func (f *streamWriter) writeHashed(b []byte) {
	f.sum.Write(b)
	f.out.Write(b)
}

func (f *streamWriter) writeRecord(k, v []byte) {
	var n [binary.MaxVarintLen64]byte
	f.writeHashed(binary.AppendUvarint(n[:0], uint64(len(k))))
	f.writeHashed(k)
	f.writeHashed(binary.AppendUvarint(n[:0], uint64(len(v))))
	f.writeHashed(v)
	f.count++
}

// writeTrailer ends the stream with the record count and the checksum.
func (f *streamWriter) writeTrailer() {
	f.writeHashed(binary.BigEndian.AppendUint64([]byte{0}, f.count))
	f.out.Write(f.sum.Sum(nil))
}

// isBufferFull reports whether out should be drained before more records are written.
func (f *streamWriter) isBufferFull() bool { return f.out.Len() >= 64<<10 }

// streamEncoder produces the snapshot stream of a database on demand. The database must not change
// while it is read.
type streamEncoder struct {
	streamWriter
	it         *pebble.Iterator // nil after the last record
	omittedKey []byte           // of a record that the stream leaves out, or nil
}

func newStreamEncoder(r pebble.Reader) (*streamEncoder, error) {
	h, err := streamHeaderOf(r)
	if err != nil {
		return nil, err
	}
	it, err := newPrefixIter(r, nil)
	if err != nil {
		return nil, err
	}
	e := &streamEncoder{it: it}
	e.writeHeader(h)
	it.First()
	return e, nil
}

// Read implements io.Reader.
func (e *streamEncoder) Read(p []byte) (int, error) {
	for e.out.Len() == 0 {
		if e.it == nil {
			return 0, io.EOF
		}
		if err := e.fillBuffer(); err != nil {
			return 0, fmt.Errorf("stream state: %w", err)
		}
	}
	return e.out.Read(p)
}

// fillBuffer encodes records until the buffer is full, and the trailer after the last record.
func (e *streamEncoder) fillBuffer() error {
	for ; e.it.Valid() && !e.isBufferFull(); e.it.Next() {
		if bytes.Equal(e.it.Key(), e.omittedKey) {
			continue
		}
		v, err := e.it.ValueAndErr()
		if err != nil {
			return err
		}
		e.writeRecord(e.it.Key(), v)
	}
	if e.it.Valid() {
		return nil
	}
	if err := e.Close(); err != nil {
		return err
	}
	e.writeTrailer()
	return nil
}

// Close releases the iterator. Call it before closing the database.
func (e *streamEncoder) Close() error {
	if e.it == nil {
		return nil
	}
	it := e.it
	e.it = nil
	return it.Close()
}

// streamSize returns the length in bytes of the snapshot stream of r.
func streamSize(r pebble.Reader) (int64, error) {
	h, err := streamHeaderOf(r)
	if err != nil {
		return 0, err
	}
	size := int64(len(encodePreamble(h)) + 1 + streamTrailerSize)
	err = scanPrefix(r, nil, func(k, v []byte) (bool, error) {
		size += int64(prefixedLen(len(k)) + prefixedLen(len(v)))
		return true, nil
	})
	return size, err
}

// prefixedLen returns the encoded length of n bytes with their varint length prefix.
func prefixedLen(n int) int {
	var b [binary.MaxVarintLen64]byte
	return binary.PutUvarint(b[:], uint64(n)) + n
}

// streamDecoder decodes a snapshot stream from an untrusted source. The records are unverified until
// nextRecord returns io.EOF.
type streamDecoder struct {
	streamHeader
	r       *bufio.Reader
	sum     hash.Hash
	count   uint64
	lastKey []byte // key of the previous record, for checking the order
	nextKey []byte // buffer for the key being read
	byteBuf [1]byte
	value   bytes.Buffer
}

func newStreamDecoder(r io.Reader) (*streamDecoder, error) {
	d := &streamDecoder{r: bufio.NewReaderSize(r, 64<<10), sum: sha256.New()}
	magic := make([]byte, len(streamMagic))
	if err := d.readFull(magic); err != nil {
		return nil, err
	}
	if string(magic) != streamMagic {
		return nil, fmt.Errorf("%w: not a snapshot of this format", ErrStream)
	}
	if err := d.readValue(maxHeaderSize); err != nil {
		return nil, err
	}
	var err error
	d.streamHeader, err = decodeHeader(d.value.Bytes())
	if err != nil {
		return nil, fmt.Errorf("%w: header", ErrStream)
	}
	return d, nil
}

// readFull fills b from the stream and adds it to the checksum.
func (d *streamDecoder) readFull(b []byte) error {
	if _, err := io.ReadFull(d.r, b); err != nil {
		return eofAsTruncated(err)
	}
	d.sum.Write(b)
	return nil
}

// eofAsTruncated converts an end-of-file error into ErrStream, and returns other errors unchanged.
func eofAsTruncated(err error) error {
	if errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) {
		return fmt.Errorf("%w: it ends early", ErrStream)
	}
	return err
}

// readLength reads a varint length and rejects one above limit.
func (d *streamDecoder) readLength(limit uint64) (uint64, error) {
	var n uint64
	for shift := 0; shift < 63; shift += 7 {
		c, err := d.r.ReadByte()
		if err != nil {
			return 0, eofAsTruncated(err)
		}
		d.byteBuf[0] = c
		d.sum.Write(d.byteBuf[:])
		n |= uint64(c&0x7f) << shift
		if n > limit {
			break
		}
		if c < 0x80 {
			return n, nil
		}
	}
	return 0, fmt.Errorf("%w: a length beyond bounds", ErrStream)
}

// readValue reads a length-prefixed field into d.value. The buffer grows with the bytes received,
// not with the announced length.
func (d *streamDecoder) readValue(limit uint64) error {
	n, err := d.readLength(limit)
	if err != nil {
		return err
	}
	d.value.Reset()
	if _, err := io.CopyN(&d.value, d.r, int64(n)); err != nil {
		return eofAsTruncated(err)
	}
	d.sum.Write(d.value.Bytes())
	return nil
}

// nextRecord returns the next record, which is valid until the next call. It returns io.EOF only
// after the trailer has been verified.
func (d *streamDecoder) nextRecord() (key, value []byte, err error) {
	n, err := d.readLength(maxKeyLen)
	if err != nil {
		return nil, nil, err
	}
	if n == 0 {
		return nil, nil, d.verifyTrailer()
	}
	d.nextKey = slices.Grow(d.nextKey[:0], int(n))[:n]
	key = d.nextKey
	if err := d.readFull(key); err != nil {
		return nil, nil, err
	}
	if bytes.Compare(key, d.lastKey) <= 0 {
		return nil, nil, fmt.Errorf("%w: records out of order", ErrStream)
	}
	if !isKnownKey(key) {
		return nil, nil, fmt.Errorf("%w: a record of kind %#x", ErrStream, key[0])
	}
	d.lastKey, d.nextKey = key, d.lastKey
	if err := d.readValue(maxValueSize); err != nil {
		return nil, nil, err
	}
	d.count++
	return key, d.value.Bytes(), nil
}

// verifyTrailer checks the record count and the checksum, and that no data follows. It returns
// io.EOF on success.
func (d *streamDecoder) verifyTrailer() error {
	var count [8]byte
	if err := d.readFull(count[:]); err != nil {
		return err
	}
	if binary.BigEndian.Uint64(count[:]) != d.count {
		return fmt.Errorf("%w: records are missing", ErrStream)
	}
	want := d.sum.Sum(nil)
	got := make([]byte, sha256.Size)
	if err := d.readFull(got); err != nil {
		return err
	}
	if !bytes.Equal(got, want) {
		return fmt.Errorf("%w: its checksum differs", ErrStream)
	}
	switch _, err := d.r.ReadByte(); err {
	case io.EOF:
		return io.EOF
	case nil:
		return fmt.Errorf("%w: data follows its end", ErrStream)
	default:
		return err
	}
}

// verifyRest reads and discards the remaining records, and verifies the trailer.
func (d *streamDecoder) verifyRest() error {
	for {
		if _, _, err := d.nextRecord(); err == io.EOF {
			return nil
		} else if err != nil {
			return err
		}
	}
}

// StreamLevel verifies a whole snapshot stream and returns the feature level of the mesh that made
// it. The level determines which indexes and records the stream contains.
func StreamLevel(r io.Reader) (uint32, error) {
	d, err := newStreamDecoder(r)
	if err != nil {
		return 0, err
	}
	least := uint32(0)
	for {
		k, v, err := d.nextRecord()
		if err == io.EOF {
			return least, nil
		}
		if err != nil {
			return 0, err
		}
		if k[0] != keyMember {
			continue
		}
		m, err := decodeMember(string(k[1:]), v)
		if err != nil {
			return 0, err
		}
		if !m.removed && (least == 0 || m.Level < least) {
			least = m.Level
		}
	}
}
