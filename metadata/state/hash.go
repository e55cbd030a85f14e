package state

import (
	"context"
	"encoding/hex"
	"errors"
	"io"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/flotilla-registry/flotilla/metadata/wire"
)

// Hash is the checksum of all records after the command at Index.
type Hash struct {
	Index uint64 `json:"index"`
	Sum   string `json:"sum"`
}

// hashRequest pauses the application of entries after one command, until its owner has a view of the database.
type hashRequest struct {
	requestID string
	reached   chan struct{} // unbuffered; ApplyBatch sends once it has committed the command
	released  chan struct{} // closed by the owner when it has its view, or has given up
}

var errHashInterrupted = errors.New("the state is being replaced or closed")

// ExpectHash prepares a hash of the state as it is right after the command with requestID, and replaces any earlier
// request. The caller must call await once and without delay, because that command waits for it. Later entries are
// applied while await reads the database.
func (s *State) ExpectHash(requestID string) (await func(context.Context) (Hash, error)) {
	request := &hashRequest{requestID: requestID, reached: make(chan struct{}), released: make(chan struct{})}
	s.hashRequest.Store(request)
	return func(ctx context.Context) (Hash, error) {
		stream, index, err := s.awaitView(ctx, request)
		if err != nil {
			return Hash{}, err
		}
		defer s.mu.RUnlock()
		defer stream.Close()
		for ctx.Err() == nil {
			// A waiting Restore or Close blocks all new readers, so it must not wait for the whole scan.
			if !s.mu.TryRLock() {
				return Hash{}, errHashInterrupted
			}
			s.mu.RUnlock()
			_, err := io.CopyN(io.Discard, stream, 1<<20)
			if err == io.EOF {
				return Hash{Index: index, Sum: hex.EncodeToString(stream.sum.Sum(nil))}, nil
			}
			if err != nil {
				return Hash{}, err
			}
		}
		return Hash{}, ctx.Err()
	}
}

// awaitView returns a stream of the state after the request's command; pebble's iterators do not see later writes.
// On success, the caller must close the stream and then call s.mu.RUnlock.
func (s *State) awaitView(ctx context.Context, request *hashRequest) (_ *streamEncoder, index uint64, _ error) {
	defer close(request.released)
	defer s.hashRequest.CompareAndSwap(request, nil)
	select {
	case <-request.reached:
	case <-ctx.Done():
		return nil, 0, ctx.Err()
	}
	db, err := s.acquireDB()
	if err != nil {
		return nil, 0, err
	}
	stream, err := newStreamEncoder(db)
	if err != nil {
		s.mu.RUnlock()
		return nil, 0, err
	}
	return stream, s.Applied(), nil
}

// applyAndOfferView is applyBatch, but splits the batch after the command that a hashRequest awaits.
func (s *State) applyAndOfferView(entries []Entry, results []*Result) error {
	request := s.hashRequest.Load()
	if request == nil {
		return s.applyBatch(entries, results)
	}
	end := slices.IndexFunc(entries, request.isCommand) + 1
	if end > 0 {
		if err := s.applyBatch(entries[:end], results[:end]); err != nil {
			return err
		}
		select {
		case request.reached <- struct{}{}:
			<-request.released
		case <-request.released:
		}
	}
	return s.applyBatch(entries[end:], results[end:])
}

func (r *hashRequest) isCommand(e Entry) bool {
	var cmd wire.Command
	return !e.Internal && proto.Unmarshal(e.Data, &cmd) == nil && cmd.RequestId == r.requestID
}
