package deltas

import (
	"bufio"
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"hash"
	"io"
	"slices"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

// Journal is an append-only file that belongs to a running download. Package disk declares the same
// interface, and describes it.
type Journal = interface {
	io.ReaderAt
	Size() int64
	Append(ctx context.Context, p []byte) error
	Clear()
	Ended() <-chan struct{}
}

// JournalStore keeps side files. disk.Store implements it.
type JournalStore interface {
	// Journal returns the side file that later downloads of d get too, until d is stored.
	Journal(d digest.Digest) (Journal, error)
}

// maxDeltaLabelSize limits the first line of a journal.
const maxDeltaLabelSize = 16 << 10

// deltaLabel says which delta a journal holds. It is the journal's first line, in JSON, and the bytes
// of the delta follow.
type deltaLabel struct {
	Base   baseList    `json:"base"`
	Format deltaFormat `json:"format"`
	Node   string      `json:"node"` // the sender
	ID     string      `json:"id"`   // the sender's name for its encoding
	// BlobOffset is how many bytes of the blob this node had when the delta began.
	BlobOffset int64 `json:"blobOffset,omitempty"`
}

// partialDelta is the received part of a delta, which the download's journal keeps through failures
// and restarts. While a deltaInbox receives, its goroutine owns the partialDelta. The download's
// goroutine gets it back with awaitReceiver.
type partialDelta struct {
	isLoaded bool
	journal  Journal // nil if the store keeps none
	label    deltaLabel
	start    int64     // offset of the delta's first byte in the journal
	saved    int64     // bytes of the delta in the journal
	limit    int64     // most bytes to save
	sum      hash.Hash // of the saved bytes
	framing  recordFraming
	restarts int // how often this download has lost saved bytes, because a sender restarted the delta
	discards int // calls of discard; while it stays the same, the journal only grows

	receiverDone chan struct{} // closed when the last deltaInbox has stopped; nil if there was none
}

// LoadSaved waits for the background receiver, so that the saved delta is up to date. The first call
// also reads the journal that an earlier download of the blob may have left.
func (rx *Receiver) LoadSaved() {
	p := &rx.partial
	p.awaitReceiver()
	if p.isLoaded || rx.service.relatives == nil {
		return
	}
	p.isLoaded = true
	journal, err := rx.service.local.Journal(rx.digest)
	if err != nil {
		return
	}
	p.journal = journal
	if journal.Size() == 0 {
		return
	}
	if err := p.readJournal(); err != nil {
		rx.service.self.Log.Debug("the saved part of a delta is unusable", "digest", rx.digest, "error", err)
		p.discard()
	}
}

// readJournal parses the label, and hashes the delta after it.
func (p *partialDelta) readJournal() error {
	in := bufio.NewReaderSize(io.NewSectionReader(p.journal, 0, p.journal.Size()), maxDeltaLabelSize)
	line, err := in.ReadSlice('\n')
	if err != nil {
		return err
	}
	if err := json.Unmarshal(line, &p.label); err != nil {
		return err
	}
	if p.label.Format == noDeltaFormat { // saved from a sender up to version 0.2.0
		return errors.New("its format is no longer read")
	}
	bases := p.label.Base.digests()
	for _, d := range bases {
		if _, err := oci.ParseDigest(d.String()); err != nil {
			return err
		}
	}
	if len(bases) > MaxBases {
		return fmt.Errorf("it has %d bases", len(bases))
	}
	p.start = int64(len(line))
	p.sum = sha256.New()
	p.saved, err = io.Copy(io.MultiWriter(p.sum, &p.framing), in)
	return err
}

// awaitReceiver waits for the goroutine of the last deltaInbox, whose body must be closed.
func (p *partialDelta) awaitReceiver() {
	if p.receiverDone != nil {
		<-p.receiverDone
	}
}

// length returns the number of saved bytes. The body of the last deltaInbox must have ended.
func (p *partialDelta) length() int64 {
	p.awaitReceiver()
	return p.saved
}

// resumeMarks returns the position at which to resume the saved delta, both as an offset and as a hashed
// prefix, because a sender may understand either form.
func (p *partialDelta) resumeMarks() (deltaOffset, deltaPrefix) {
	if p.length() == 0 {
		return deltaOffset{}, deltaPrefix{}
	}
	prefix := deltaPrefix{p.saved, [sha256.Size]byte(p.sum.Sum(nil)), len(p.label.Base.digests()), p.label.BlobOffset}
	return deltaOffset{p.label.ID, p.saved}, prefix
}

// resumeOrRestartAt prepares p to receive the delta with the given label from offset on. The offset must be
// 0, which discards the saved bytes, or the number of saved bytes. isVerified means that the sender has
// checked the hash of the saved bytes.
func (p *partialDelta) resumeOrRestartAt(label deltaLabel, offset int64, isVerified bool) error {
	if offset == 0 {
		if p.saved > 0 {
			p.restarts++
		}
		p.discard()
	} else if offset != p.saved || (!isVerified && (label.Base != p.label.Base || label.Format != p.label.Format)) {
		return fmt.Errorf("%w: it goes on at %d", errMalformedDelta, offset)
	} else {
		label.BlobOffset = p.label.BlobOffset
	}
	p.label = label
	return nil
}

var errDeltaNotSaved = errors.New("the delta cannot be saved")

// save appends b to the journal.
func (p *partialDelta) save(ctx context.Context, b []byte) error {
	if p.journal == nil || p.saved+int64(len(b)) > p.limit {
		return errDeltaNotSaved
	}
	entry := b
	if p.saved == 0 {
		line, err := json.Marshal(p.label)
		if err != nil {
			return err
		}
		entry = slices.Concat(line, []byte{'\n'}, b)
		p.start = int64(len(line) + 1)
		p.sum = sha256.New()
	}
	if err := p.journal.Append(ctx, entry); err != nil {
		return err
	}
	p.sum.Write(b) // hash.Hash never returns an error
	_, _ = p.framing.Write(b)
	p.saved += int64(len(b))
	return nil
}

// discard deletes the saved bytes.
func (p *partialDelta) discard() {
	if p.journal != nil {
		p.journal.Clear()
	}
	p.discards++
	p.label = deltaLabel{}
	p.start = 0
	p.saved = 0
	p.framing = recordFraming{}
}

// startReceiving hands the partial delta over to inbox, which receives the body of node's response in
// the background.
func (rx *Receiver) startReceiving(ctx context.Context, inbox *deltaInbox, node string, resp Response, blobOffset, size int64) {
	p := &rx.partial
	done := make(chan struct{})
	p.receiverDone = done
	p.limit = size // a longer delta saves nothing
	label := deltaLabel{Base: resp.base, Format: resp.format, Node: node, ID: resp.offset.id, BlobOffset: blobOffset}
	isStarted := rx.service.self.Tasks.Start(ctx, func(ctx context.Context) {
		defer close(done)
		defer context.AfterFunc(ctx, func() {
			inbox.close()
			_ = inbox.body.Close()
		})()
		inbox.receive(ctx, label, resp)
	})
	if !isStarted {
		inbox.close()
		close(done)
	}
}

// PreferSavedBases returns the candidates with the bases of the saved delta at the front, where a
// sender looks for them. It adds them if they are no longer candidates, such as after a push. If the zone has
// lost one of these bases, the sender finds that the saved prefix differs, and restarts the delta.
func (rx *Receiver) PreferSavedBases(ctx context.Context, candidates []Base) []Base {
	if !rx.HasSaved() {
		return candidates
	}
	wanted := rx.partial.label.Base.digests()
	resumed := rx.partial.label.Base.selectFrom(candidates)
	if len(resumed) < len(wanted) {
		resumed = rx.service.LocateInZone(ctx, wanted)
	}
	others := slices.DeleteFunc(slices.Clone(candidates), func(from Base) bool { return slices.Contains(wanted, from.Digest) })
	return append(resumed, others[:min(len(others), MaxBases-len(resumed))]...)
}

// HasSaved reports whether a part of a delta is saved. The body from the last Rebuild must have ended.
func (rx *Receiver) HasSaved() bool { return rx.partial.length() > 0 }

// SavedSender returns the sender of the saved delta, or "" if there is no delta to resume.
func (rx *Receiver) SavedSender() string {
	if !rx.HasSaved() || rx.disabledReason != "" {
		return ""
	}
	return rx.partial.label.Node
}
