package deltas

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"io"
	"net/http"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/mesh/internal/peers"
)

// FeedPath is the route of ServeFeed.
const FeedPath = "/blobs/deltas"

// maxFeedRequestSize is enough for MaxBases digests of any algorithm.
const maxFeedRequestSize = 8 << 10

// A feed has the records of a delta, keep-alives, and these, which tell another sender what it needs to serve the delta.
const (
	recSelection  = 0x90 + iota // the storedKey of the delta; it precedes all records that depend on the base
	recCheckpoint               // a deltaCheckpoint
	recReused                   // empty: the delta was not computed for this request
)

// feedRequest asks a node of the same zone for a delta. The asking node has removed the bases that its client may not pull.
type feedRequest struct {
	Blob          digest.Digest   `json:"blob"`
	Size          int64           `json:"size"`
	Bases         []digest.Digest `json:"bases"`
	Format        string          `json:"format"`
	AcceptsTokens bool            `json:"acceptsTokens,omitempty"`
	IsUrgent      bool            `json:"urgent,omitempty"`
	// Stored, if set, asks only for the stored delta with this selection, and starts no work.
	Stored *storedKey `json:"stored,omitempty"`
}

// toRequest validates in.
func (in feedRequest) toRequest() (Request, error) {
	format, isKnown := parseDeltaFormat(in.Format)
	if !isKnown || len(in.Bases) == 0 || len(in.Bases) > MaxBases {
		return Request{}, oci.ErrUnsupported.Because("a delta %.40q from %d bases", in.Format, len(in.Bases))
	}
	for _, d := range append([]digest.Digest{in.Blob}, in.Bases...) {
		if _, err := oci.ParseDigest(d.String()); err != nil {
			return Request{}, err
		}
	}
	q := Request{digest: in.Blob, bases: in.Bases, format: format, acceptsTokens: in.AcceptsTokens, isUrgent: in.IsUrgent}
	q.waitsForDelta = true
	q.isForwarded = true
	return q, nil
}

// ServeFeed computes a delta for another node of this zone, unless it has it. After an error, that node asks the next.
func (s *Service) ServeFeed(w http.ResponseWriter, r *http.Request) error {
	if !s.CanSend() {
		return errDeltasDisabled
	}
	var in feedRequest
	if err := json.NewDecoder(io.LimitReader(r.Body, maxFeedRequestSize)).Decode(&in); err != nil {
		return oci.ErrUnsupported.Because("unreadable request for a delta").Wrap(err)
	}
	feed := feedWriter{Service: s}
	feed.keepAlives = newKeepAliveWriter(peers.NewDeadlineWriter(w, clientWriteTimeout), s.writes, s.cache.progress.read)
	if in.Stored != nil {
		return feed.sendStored(r.Context(), *in.Stored)
	}
	q, err := in.toRequest()
	if err != nil {
		return err
	}
	ctx := r.Context()
	from := s.LocateInZone(ctx, q.bases)
	if len(from) < len(q.bases) || !s.awaitOwnCopy(ctx, q.digest) {
		return oci.ErrBlobUnknown
	}
	m, result := s.startDelta(ctx, q, in.Size, from)
	if m == nil {
		_ = feed.writeRecord(recEnd, []byte(result)) // the other node moves on in any case
		return nil
	}
	defer s.cache.release(m)
	feed.isShared = result == ResultReused
	feed.send(ctx, m)
	return nil
}

// awaitOwnCopy reports whether this node has the blob d. It waits briefly for the last copy of a push.
func (s *Service) awaitOwnCopy(ctx context.Context, d digest.Digest) bool {
	ctx, cancel := context.WithTimeout(ctx, arrivalGracePeriod)
	defer cancel()
	for !s.local.Has(d) && s.transport.IsArriving(d) {
		select {
		case <-ctx.Done():
			return false
		case <-time.After(arrivalPollInterval):
		}
	}
	return s.local.Has(d)
}

// feedWriter writes the feed of one delta. Its keep-alives report only this node's own progress, so nodes that disagree about
// the order of encoders cannot keep each other waiting.
type feedWriter struct {
	*Service
	m          *cachedDelta
	keepAlives *keepAliveWriter
	isShared   bool // an earlier request has started m

	sent             int64 // bytes of m
	sentCheckpoints  int
	hasSentSelection bool
	hasSentReuse     bool
}

func (f *feedWriter) writeRecord(kind byte, payload []byte) error {
	return f.keepAlives.records.writeRecord(kind, payload)
}

// sendStored writes the feed of the stored delta with the given selection.
func (f *feedWriter) sendStored(ctx context.Context, selection storedKey) error {
	stored, err := f.loadDelta(selection)
	if err != nil {
		return oci.ErrBlobUnknown
	}
	m := newCachedDelta(deltaKey{}, 0, nil)
	m.selection.Store(&selection)
	m.useStored(stored)
	m.markLookedUp()
	f.isShared = true
	f.send(ctx, m)
	return nil
}

// send writes the feed of m. The other node notices if that breaks off.
func (f *feedWriter) send(ctx context.Context, m *cachedDelta) {
	f.m = m
	if err := f.writeAll(ctx); err != io.EOF {
		f.self.Log.Debug("a member did not get all of a delta", "digest", m.blob, "sent", f.sent, "error", err)
	}
}

// writeAll follows the delta while it grows, and returns io.EOF at its end.
func (f *feedWriter) writeAll(ctx context.Context) error {
	m := f.m
	m.awaitLookup(ctx)
	if err := f.keepAlives.send(m.readProgress()); err != nil {
		return err
	}
	buf := make([]byte, recordHeaderSize+maxRecordSize)
	for {
		_, readErr := m.spool.readAt(ctx, buf[:1], f.sent, deltaKeepAliveInterval)
		if err := f.writeNews(); err != nil {
			return err
		}
		switch {
		case errors.Is(readErr, errNoDataYet):
			continue
		case readErr == io.EOF && m.lacksEnd.Load():
			return cmp.Or(f.writeRecord(recEnd, []byte(f.cache.failureOf(m))), io.EOF)
		case readErr != nil:
			return readErr
		}
		record, err := readWholeRecord(&spoolReader{m.spool, f.sent}, buf)
		if err != nil {
			return unexpectedIfEOF(err)
		}
		if record[0] == recEnd { // the other node would store damaged bytes with a valid checksum
			if err := f.verifyStored(m); err != nil {
				return err
			}
		}
		if _, err := f.keepAlives.records.w.Write(record); err != nil {
			return err
		}
		f.sent += int64(len(record))
	}
}

// writeNews writes what has become known about the delta since the last call.
func (f *feedWriter) writeNews() error {
	if selection := f.m.selection.Load(); selection != nil && !f.hasSentSelection {
		f.hasSentSelection = true
		f.hasSentReuse = false // the other node forgets it if it lacks the delta
		if err := f.writeRecord(recSelection, selection[:]); err != nil {
			return err
		}
	}
	if !f.hasSentReuse && (f.isShared || f.m.isReused.Load()) {
		f.hasSentReuse = true
		if err := f.writeRecord(recReused, nil); err != nil {
			return err
		}
	}
	for _, c := range f.m.checkpoints.list()[f.sentCheckpoints:] {
		f.sentCheckpoints++
		if err := f.writeRecord(recCheckpoint, c.appendTo(nil)); err != nil {
			return err
		}
	}
	return f.keepAlives.sendIfDue(f.m.readProgress(), false)
}
