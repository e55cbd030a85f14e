package tlsbatch

import (
	"net"
	"sync"
	"time"

	"github.com/flotilla-registry/flotilla/internal/lock"
)

const (
	maxRecordSize = 16<<10 + 256 // of an encrypted TLS 1.3 record
	batchSize     = 8 * maxRecordSize
	// A batch that is incomplete after one to two stallIntervals is sent as it is.
	stallInterval = 2 * time.Millisecond
	// maxSkippedWrites limits the back-off after stalls, in large writes that are not batched.
	maxSkippedWrites = 256
)

// buffers holds batches, so that an idle connection has none.
var buffers = sync.Pool{New: func() any { return new([batchSize]byte) }}

// conn gathers the records that TLS writes to it while announced bytes are outstanding.
type conn struct {
	net.Conn

	sendMu lock.Mutex // held during I/O, and taken before mu; keeps the order between Write and the timer

	mu          sync.Mutex // guards the fields below
	writers     int        // large writes in progress; HTTP/2 has one for each stream
	outstanding int        // bytes that they have announced, and TLS has not written
	batch       []byte     // from buffers; nil while no record is held
	mayStall    bool       // the protocol above TLS has flow control
	isBatchOld  bool       // the timer has seen batch before
	isTimerSet  bool
	timer       *time.Timer // runs sendStalledBatch; set again only while there is a batch
	backoff     int         // doubles with each stall in a row
	toSkip      int         // large writes that remain of the back-off
}

// NewConn returns the connection to put below TLS in place of raw.
func NewConn(raw net.Conn) net.Conn { return &conn{Conn: raw} }

// NetConn returns the underlying connection, like tls.Conn.NetConn.
func (c *conn) NetConn() net.Conn { return c.Conn }

// Write implements net.Conn, for one record at a time.
func (c *conn) Write(record []byte) (int, error) {
	c.sendMu.Lock()
	defer c.sendMu.Unlock()
	complete, isTaken := c.addRecord(record)
	if err := c.sendBatch(complete); err != nil {
		return 0, err
	}
	if !isTaken {
		return c.Conn.Write(record)
	}
	return len(record), nil
}

// addRecord returns the batch if it is due, and reports whether record has become a part of it.
func (c *conn) addRecord(record []byte) (complete []byte, isTaken bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.outstanding = max(0, c.outstanding-len(record))
	if (c.batch == nil && c.outstanding == 0) || len(c.batch)+len(record) > batchSize {
		return c.takeBatchLocked(), false
	}
	if c.batch == nil {
		c.batch = buffers.Get().(*[batchSize]byte)[:0]
		if c.mayStall {
			c.setTimerLocked()
		}
	}
	c.batch = append(c.batch, record...)
	if c.outstanding > 0 && len(c.batch)+maxRecordSize <= batchSize {
		return nil, true
	}
	c.backoff = 0
	return c.takeBatchLocked(), true
}

func (c *conn) takeBatchLocked() []byte {
	batch := c.batch
	c.batch = nil
	c.isBatchOld = false
	return batch
}

// setTimerLocked leaves a running timer alone, because setting one for each batch would cost a wake-up.
func (c *conn) setTimerLocked() {
	switch {
	case c.timer == nil:
		c.timer = time.AfterFunc(stallInterval, c.sendStalledBatch)
	case !c.isTimerSet:
		c.timer.Reset(stallInterval)
	}
	c.isTimerSet = true
}

// sendBatch writes batch, which may be nil, and releases it. The caller holds c.sendMu.
func (c *conn) sendBatch(batch []byte) error {
	if batch == nil {
		return nil
	}
	_, err := c.Conn.Write(batch)
	buffers.Put((*[batchSize]byte)(batch[:batchSize]))
	if err != nil {
		_ = c.Conn.Close() // TLS believes that these records were sent
	}
	return err
}

// sendStalledBatch sends a batch that was already incomplete at the previous call. A receiver with a small window would
// stall every batch, so the following writes are not batched.
func (c *conn) sendStalledBatch() {
	isSending := !c.sendMu.TryLock()
	if !isSending {
		defer c.sendMu.Unlock()
	}
	var stalled []byte
	c.mu.Lock()
	c.isTimerSet = false
	switch {
	case c.batch == nil:
	case isSending || !c.isBatchOld:
		c.isBatchOld = true
		c.setTimerLocked()
	default:
		stalled = c.takeBatchLocked()
		c.outstanding = 0
		c.backoff = min(max(1, 2*c.backoff), maxSkippedWrites)
		c.toSkip = c.backoff
	}
	c.mu.Unlock()
	_ = c.sendBatch(stalled) // after a failure, the next write fails too
}

// beginWrite announces that TLS is about to write at least size bytes. The caller must call endWrite.
func (c *conn) beginWrite(size int, mayStall bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.writers++
	c.mayStall = mayStall
	if c.toSkip > 0 {
		c.toSkip--
		return
	}
	c.outstanding += size
}

func (c *conn) endWrite() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.writers--
	if c.writers == 0 {
		c.outstanding = 0
	}
	if c.batch != nil { // the write has ended early
		c.setTimerLocked()
	}
}
