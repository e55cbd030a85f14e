package metadata

import (
	"bufio"
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"io"
	"net/http"
	"sync"
	"time"

	"github.com/flotilla-registry/flotilla/internal/backoff"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/peer"
)

// A query stream carries the two questions of a read index round to one member, over an upgraded HTTP
// connection. A frame costs a fraction of the CPU and the bytes of a request, many can be in flight at
// once, and an idle stream stays open without sending any. Numbers are big-endian.
//
//	query     id (8 bytes), kind (1), the asker's term or 0 (8)
//	answer    id (8 bytes), value (8), length of the error (2), the error as oci.EncodeError writes it
//
// A stream is only a shortcut. While there is none, each question
// is an HTTP request.
const (
	queryStreamPath     = "/metadata/queries"
	queryStreamProtocol = "flotilla-queries/1"
	querySize           = 17
	answerHeaderSize    = 18
	maxAnswerErrorSize  = 8 << 10

	// maxPendingQueries limits the queries of one stream that wait for a quorum check.
	maxPendingQueries = 4 * maxOverlappingCalls
	// queryStreamRetryDelay is how long a member that refused a stream is not asked for one.
	queryStreamRetryDelay = time.Minute
)

// queryKind is the question of a query.
type queryKind byte

const (
	queryReadIndex queryKind = 1
	queryTerm      queryKind = 2
)

var errStreamClosed = errors.New("the query stream is closed")

// streamKey identifies an outgoing stream by its member and the question for which it was opened.
type streamKey struct {
	id   string
	kind queryKind
}

// queryStreams holds this node's outgoing streams: one to the leader, or the leader's to the voters.
type queryStreams struct {
	mu        sync.Mutex
	open      map[streamKey]*queryStream
	nextTryAt map[streamKey]time.Time // set while a stream is being opened, and after a refusal
}

// get returns an open stream that can ask member id a question of kind, or nil. Any stream can ask for a term.
// A read index needs one that was opened for it, because only then were the logs compared (readindex_diverged.go).
func (q *queryStreams) get(id string, kind queryKind) *queryStream {
	q.mu.Lock()
	defer q.mu.Unlock()
	return cmp.Or(q.open[streamKey{id, kind}], q.open[streamKey{id, queryReadIndex}])
}

// claimOpenAttempt reports whether the caller should open the stream key: it is not open, and no attempt is
// recent. If so, it blocks further attempts for queryStreamRetryDelay.
func (q *queryStreams) claimOpenAttempt(key streamKey) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.open[key] != nil || time.Now().Before(q.nextTryAt[key]) {
		return false
	}
	q.nextTryAt[key] = time.Now().Add(queryStreamRetryDelay)
	return true
}

// set stores s under key, or removes the entry if s is nil. It also clears the retry delay for key.
func (q *queryStreams) set(key streamKey, s *queryStream) {
	q.mu.Lock()
	defer q.mu.Unlock()
	delete(q.nextTryAt, key)
	q.open[key] = s
	if s == nil {
		delete(q.open, key)
	}
}

// closeExcept closes all streams except the one under key, and deletes expired retry delays.
func (q *queryStreams) closeExcept(key streamKey) {
	q.mu.Lock()
	defer q.mu.Unlock()
	for other, s := range q.open {
		if other != key {
			s.cancel()
		}
	}
	for other, at := range q.nextTryAt {
		if time.Now().After(at) {
			delete(q.nextTryAt, other)
		}
	}
}

// queryStream is the asking end of a stream.
type queryStream struct {
	conn   io.ReadWriteCloser
	cancel context.CancelFunc // closes conn in the background
	closed chan struct{}      // closed once no more answers can arrive

	mu       sync.Mutex // also serializes writes; the frames in flight are too few to fill a socket's buffer
	lastID   uint64
	answered uint64 // number of answers received
	waiting  map[uint64]chan queryAnswer
}

type queryAnswer struct {
	value uint64
	err   error
}

// ask sends a query and waits for its answer. If a query times out and no other was answered
// meanwhile, the connection is taken for dead and closed.
func (s *queryStream) ask(ctx context.Context, kind queryKind, term uint64) (uint64, error) {
	answer := make(chan queryAnswer, 1)
	frame := make([]byte, 0, querySize)
	s.mu.Lock()
	s.lastID++
	id, answeredBefore := s.lastID, s.answered
	s.waiting[id] = answer
	_, err := s.conn.Write(binary.BigEndian.AppendUint64(append(binary.BigEndian.AppendUint64(frame, id), byte(kind)), term))
	s.mu.Unlock()
	if err != nil {
		s.cancel()
		return 0, errStreamClosed
	}
	select {
	case a := <-answer:
		return a.value, a.err
	case <-s.closed:
		return 0, errStreamClosed
	case <-ctx.Done():
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.waiting, id)
	if s.answered == answeredBefore && errors.Is(ctx.Err(), context.DeadlineExceeded) {
		s.cancel()
	}
	return 0, oci.ErrUnavailable.Because("a member does not answer").Wrap(ctx.Err())
}

// deliverAnswers passes each answer to the query that waits for it, until the connection fails.
func (s *queryStream) deliverAnswers() {
	r := bufio.NewReaderSize(s.conn, 512)
	var header [answerHeaderSize]byte
	for {
		if _, err := io.ReadFull(r, header[:]); err != nil {
			return
		}
		id := binary.BigEndian.Uint64(header[:])
		a := queryAnswer{value: binary.BigEndian.Uint64(header[8:])}
		if size := binary.BigEndian.Uint16(header[16:]); size > 0 {
			encoded := make([]byte, size)
			if _, err := io.ReadFull(r, encoded); err != nil {
				return
			}
			a.err = oci.DecodeError(encoded)
		}
		s.mu.Lock()
		answer := s.waiting[id]
		delete(s.waiting, id)
		s.answered++
		s.mu.Unlock()
		if answer != nil {
			answer <- a
		}
	}
}

// queryReadIndexOrTerm asks member id for a read index or for its term, depending on kind. It uses the query
// stream if one is open, and otherwise an HTTP request. ownTerm is sent only over a stream, where it can
// spare the leader a quorum check (see readIndexConfirmedBy).
func (c *Catalog) queryReadIndexOrTerm(ctx context.Context, id string, kind queryKind, ownTerm uint64) (uint64, error) {
	if s := c.queryStreams.get(id, kind); s != nil {
		if value, err := s.ask(ctx, kind, ownTerm); err != errStreamClosed {
			return value, err
		}
	}
	var out struct {
		indexMessage
		termMessage
	}
	path, value := "/metadata/term", &out.Term
	if kind == queryReadIndex {
		path, value = c.withAppliedEntry("/metadata/readindex"), &out.Index
	}
	if err := c.post(ctx, id, path, nil, &out); err != nil {
		return 0, err
	}
	c.openQueryStreamAsync(streamKey{id, kind}) // after the request, so that the stream takes over its connection
	return *value, nil
}

// openQueryStreamAsync opens the stream key in the background, unless it is open.
func (c *Catalog) openQueryStreamAsync(key streamKey) {
	if c.queryStreams.claimOpenAttempt(key) {
		c.tasks.Go(func(ctx context.Context) { c.runQueryStream(ctx, key) })
	}
}

// runQueryStream opens the stream key, and reads from it until it fails or ctx ends.
func (c *Catalog) runQueryStream(ctx context.Context, key streamKey) {
	conn, isRefused := c.upgradeToQueryStream(ctx, key)
	if conn == nil {
		if !isRefused {
			c.queryStreams.set(key, nil)
		}
		return
	}
	defer conn.Close()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(ctx, func() { _ = conn.Close() })()
	s := &queryStream{conn: conn, cancel: cancel, closed: make(chan struct{}), waiting: map[uint64]chan queryAnswer{}}
	c.queryStreams.set(key, s)
	s.deliverAnswers()
	c.queryStreams.set(key, nil)
	close(s.closed)
}

// upgradeToQueryStream returns a new stream's connection, or nil. isRefused means that the member
// answered, but does not serve streams.
func (c *Catalog) upgradeToQueryStream(ctx context.Context, key streamKey) (conn io.ReadWriteCloser, isRefused bool) {
	ctx, cancel := context.WithTimeout(ctx, c.responseTimeout(key.id)) // an upgraded connection outlives its request's context
	defer cancel()
	path := queryStreamPath
	if key.kind == queryReadIndex {
		path = c.withAppliedEntry(path)
	}
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, "https://"+key.id+path, nil)
	if err != nil {
		return nil, true
	}
	req.Header.Set("Connection", "Upgrade")
	req.Header.Set("Upgrade", queryStreamProtocol)
	resp, err := c.cfg.Client.Do(req)
	if err != nil {
		return nil, false
	}
	if conn, ok := resp.Body.(io.ReadWriteCloser); ok && resp.StatusCode == http.StatusSwitchingProtocols {
		return conn, false
	}
	_, _ = io.Copy(io.Discard, io.LimitReader(resp.Body, maxAnswerErrorSize)) // keeps the connection for requests
	_ = resp.Body.Close()
	return nil, resp.StatusCode != http.StatusForbidden && resp.StatusCode != http.StatusServiceUnavailable
}

// keepLeaderStreamOpenLoop opens a query stream to each new leader, so that the first read does not wait for
// a handshake, and closes all other streams.
func (c *Catalog) keepLeaderStreamOpenLoop(ctx context.Context) {
	changed := make(chan struct{}, 1)
	defer c.leaderWatchers.Add(func(string) { backoff.Wake(changed) })()
	for {
		select {
		case <-ctx.Done():
			return
		case <-changed:
		}
		if leader := c.leader(); leader != "" && leader != c.cfg.ID {
			key := streamKey{leader, queryReadIndex}
			c.queryStreams.closeExcept(key)
			c.openQueryStreamAsync(key)
		}
	}
}

// serveQueryStream turns the request's connection into a stream, and answers its queries. The peer
// port closes the connection when the asker stops being a member.
func (c *Catalog) serveQueryStream(w http.ResponseWriter, r *http.Request) {
	if r.Header.Get("Upgrade") != queryStreamProtocol {
		writePeerError(w, oci.ErrUnsupported.Because("the request does not upgrade to %s", queryStreamProtocol))
		return
	}
	ctx, leave, err := c.tasks.enter(r.Context())
	if err != nil {
		writePeerError(w, err)
		return
	}
	defer leave()
	conn, _, err := http.NewResponseController(w).Hijack() // nothing is buffered, because the asker waits for the response
	if err != nil {
		writePeerError(w, oci.ErrUnsupported.Because("this connection cannot become a stream").Wrap(err))
		return
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { _ = conn.SetDeadline(time.Unix(1, 0)) })()
	if _, err := io.WriteString(conn, "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: "+queryStreamProtocol+"\r\n\r\n"); err == nil {
		c.answerQueries(ctx, conn, peer.Caller(r.Context()))
	}
}

// answerQueries answers the queries of member asker until reading from conn fails. A query that needs
// a quorum check waits for it in a goroutine, so answers may overtake each other.
func (c *Catalog) answerQueries(ctx context.Context, conn io.ReadWriter, asker string) {
	var pending sync.WaitGroup
	defer pending.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	var writeMu sync.Mutex
	reply := func(id, value uint64, err error) {
		writeMu.Lock()
		defer writeMu.Unlock()
		_, _ = conn.Write(encodeAnswer(id, value, err)) // on a broken connection, the next read fails too
	}
	slots := make(chan struct{}, maxPendingQueries)
	r := bufio.NewReaderSize(conn, 512)
	var frame [querySize]byte
	for {
		if _, err := io.ReadFull(r, frame[:]); err != nil {
			return
		}
		id := binary.BigEndian.Uint64(frame[:])
		switch kind := queryKind(frame[8]); kind {
		case queryTerm:
			reply(id, c.raft.CurrentTerm(), c.checkCountsForQuorum())
		case queryReadIndex:
			if index, ok := c.readIndexConfirmedBy(asker, binary.BigEndian.Uint64(frame[9:])); ok {
				reply(id, index, nil)
				continue
			}
			slots <- struct{}{} // each check ends within readIndexTimeout
			pending.Go(func() {
				defer func() { <-slots }()
				index, err := c.leaderChecks.awaitNext(ctx)
				reply(id, index, err)
			})
		default:
			reply(id, 0, oci.ErrUnsupported.Because("unknown query %d", kind))
		}
	}
}

// encodeAnswer returns the frame that answers query id.
func encodeAnswer(id, value uint64, err error) []byte {
	var encoded []byte
	if err != nil {
		encoded = oci.EncodeError(err)
		if len(encoded) > maxAnswerErrorSize {
			encoded = oci.EncodeError(oci.ErrUnavailable)
		}
	}
	frame := make([]byte, 0, answerHeaderSize+len(encoded))
	frame = binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint64(frame, id), value)
	return append(binary.BigEndian.AppendUint16(frame, uint16(len(encoded))), encoded...)
}
