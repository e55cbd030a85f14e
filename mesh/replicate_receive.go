package mesh

import (
	"context"
	"errors"
	"io"
	"net/http"
	"slices"
	"strconv"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/oci"
	"github.com/flotilla-registry/flotilla/api/peer"
	"github.com/flotilla-registry/flotilla/mesh/internal/deltas"
	"github.com/flotilla-registry/flotilla/mesh/internal/link"
	"github.com/flotilla-registry/flotilla/mesh/line"
	"github.com/flotilla-registry/flotilla/mesh/ring"
)

const (
	// senderHeader marks a PUT from a node that understands status 202. Its value is the sender's
	// ID, but the receiver trusts only the identity of the TLS connection.
	senderHeader = "Flotilla-Node"
	// progressHeader, on a 202 response to a PUT, tells how many bytes of the blob the receiver has
	// downloaded from another source.
	progressHeader = "Flotilla-Reached"
	// tinyBlobSize is the size up to which a copy arrives too quickly for other nodes to follow it.
	tinyBlobSize = 64 << 10
	// runningDownloadWait is how long a PUT waits for a download of the same blob before it answers
	// 202. It is shorter than the sender's wait for "100 Continue".
	runningDownloadWait = time.Second
)

// errDownloadRunning means that the blob is already arriving by another transfer than the PUT that
// offers it.
var errDownloadRunning = errors.New("the blob comes from elsewhere")

// servePutCopy handles a PUT that offers a copy of a blob. The body is not requested if the blob is
// already here or being downloaded. An existing copy is marked as used, which keeps it from being
// deleted during the push. A draining node neither accepts nor confirms copies, because it may be
// gone afterwards.
func (b *Blobs) servePutCopy(w http.ResponseWriter, r *http.Request) error {
	d, err := oci.ParseDigest(r.PathValue("digest"))
	if err != nil {
		return err
	}
	stagedID := r.Header.Get(stagedHeader)
	staged := b.stagedCopies.take(stagedID)
	defer b.stagedCopies.discard(staged)
	if err := b.refuseIfDraining(); err != nil {
		return err
	}
	if repair, _ := parseRepairHeader(r); !repair {
		b.reconciler.NotePush(d)
	}
	status := http.StatusOK
	switch _, held := b.local.Touch(d); {
	case held:
	case stagedID != "":
		err = b.commitStagedCopy(w, r, staged, d)
		status = http.StatusCreated
	case r.ContentLength == 0 && d != d.Algorithm().FromBytes(nil):
		err = b.answerEmptyOffer(r, d)
	default:
		err = b.receiveCopy(w, r, d)
		status = http.StatusCreated
	}
	if errors.Is(err, errDownloadRunning) {
		w.Header().Set(progressHeader, strconv.FormatInt(b.localProgress(d).At, 10))
		err, status = nil, http.StatusAccepted
	}
	if err == nil {
		// Check again: a drain that started meanwhile may have scanned the disk before the copy
		// arrived. Any scan that starts after this check finds the copy.
		err = b.refuseIfDraining()
	}
	if err != nil {
		return err
	}
	if status != http.StatusAccepted {
		b.relayCopy(r, w.Header(), d)
	}
	w.WriteHeader(status)
	return nil
}

// refuseIfDraining returns an error if this node is draining.
func (b *Blobs) refuseIfDraining() error {
	if self, _ := b.self.Members.Ring().Node(b.self.ID); self.Leaves {
		return oci.ErrUnavailable.Because("this node is being drained")
	}
	return nil
}

// relayCopy starts sending the local copy to the nodes of this zone that the request lists, and
// lists them in the response header. If no placement slot is free, it relays nothing, and the sender
// must send those copies itself.
//
// Only the first of these nodes gets the copy from here, and relays it in turn. An entry node has all layers of an image,
// and clients that pull at once would wait for three copies of each on its link.
func (b *Blobs) relayCopy(r *http.Request, answer http.Header, d digest.Digest) {
	named := splitIDs(r.Header.Get(relayHeader))
	var targets, fallbacks []ring.Node
	for _, n := range b.self.Members.Ring().Rank(d) {
		if n.Zone == b.self.Zone && n.ID != b.self.ID && !n.Down {
			if slices.Contains(named, n.ID) {
				targets = append(targets, n)
			} else {
				fallbacks = append(fallbacks, n)
			}
		}
	}
	if len(targets) == 0 {
		return
	}
	select {
	case b.placementSlots <- struct{}{}:
	default:
		return
	}
	p := b.newPlacement(d, targets, fallbacks, targets[0])
	p.isRelay = true
	if repair, cause := parseRepairHeader(r); repair {
		p.limiter = b.repairLimiter
		p.cause = cause
	}
	answer.Set(relayHeader, joinIDs(targets))
	p.start(r.Context())
}

// answerEmptyOffer handles a PUT without a body for a blob that is not stored here. Normally it returns
// ErrBlobUnknown, which asks the sender for the bytes. If the blob is already being downloaded, or can be
// pulled from the sender as a delta, it waits briefly for that download instead.
func (b *Blobs) answerEmptyOffer(r *http.Request, d digest.Digest) error {
	if err := b.local.Full(); err != nil {
		return err
	}
	dl := b.newDownload(d, true) // needed even if a download is running, which may end at any moment
	dl.isRepair, dl.cause = parseRepairHeader(r)
	from := Sender(dl)
	if b.chains.lookup(d) == nil {
		if !dl.acceptsDeltaOffer(r) {
			return oci.ErrBlobUnknown
		}
		from = &pullFromOfferer{download: dl, offerer: peer.Caller(r.Context())}
	}
	if !dl.isRepair && r.Header.Get(link.LowPriorityHeader) == "" {
		b.unthrottle(d)
	}
	ctx, cancel := context.WithTimeoutCause(r.Context(), runningDownloadWait, errDownloadRunning)
	defer cancel()
	err := dl.obtain(ctx, from)
	switch {
	case err == nil:
		return nil
	case context.Cause(ctx) == errDownloadRunning:
		return errDownloadRunning
	case from != Sender(dl) && !errors.Is(err, oci.ErrDiskFull):
		return oci.ErrBlobUnknown // pulling a delta failed, so request the bytes
	}
	return err
}

// receiveCopy stores the body of a PUT as a durable copy of d. Unless the blob is tiny, it runs as
// an ordinary download whose first source is the body, so that other nodes can follow it.
func (b *Blobs) receiveCopy(w http.ResponseWriter, r *http.Request, d digest.Digest) error {
	if err := b.local.Full(); err != nil {
		return err
	}
	dl := b.newDownload(d, true)
	dl.isRepair, dl.cause = parseRepairHeader(r)
	requestBody := newCopyRequestBody(w, r, b.self.Timeouts.Stall)
	defer requestBody.finish(w)
	body := b.links.LimitRequestBody(w, r, requestBody, func() Cause {
		if !dl.isRepair && (r.Header.Get(link.LowPriorityHeader) == "" || !dl.clientWaiting.Load()) {
			return CausePush
		}
		return dl.CurrentCause() // CausePull, once a client waits for a low-priority copy
	})
	defer body.Close()
	from, known := b.self.Members.Ring().Node(peer.Caller(r.Context()))
	if !known || r.Header.Get(senderHeader) == "" || r.ContentLength <= tinyBlobSize { // an older sender, or a blob too small to follow
		return b.local.Put(r.Context(), d, r.ContentLength, body)
	}
	if !dl.isRepair && r.Header.Get(link.LowPriorityHeader) == "" {
		b.unthrottle(d) // the push waits, so a repair download of d must not stay throttled
	}
	ctx, cancel := context.WithCancelCause(r.Context())
	defer cancel(nil)
	timer := time.AfterFunc(runningDownloadWait, func() { cancel(errDownloadRunning) })
	defer timer.Stop()
	err := dl.obtain(ctx, &pushedDownload{download: dl, openRequestBody: func(src context.Context) io.ReadCloser {
		timer.Stop()
		dl.size = r.ContentLength
		return dl.useBodyAsSource(src, from, dl.countAsWholeLayer(body, from.ID, dl.noDeltaReason(src, r)))
	}, onSourceChange: func() { cancel(errDownloadRunning) }})
	if err != nil && context.Cause(ctx) == errDownloadRunning {
		return errDownloadRunning
	}
	return err
}

// pushedDownload is a download whose first source is the body of a PUT.
type pushedDownload struct {
	*download
	openRequestBody func(ctx context.Context) io.ReadCloser // set to nil after its only call
	onSourceChange  func()                                  // called when the download switches source, so that the sender can stop
}

// Resumes implements Sender. It returns false, because the PUT's body starts at offset 0.
func (p *pushedDownload) Resumes() bool { return false }

// Next implements Sender.
func (p *pushedDownload) Next(ctx context.Context, off int64) (io.ReadCloser, int64, error) {
	if first := p.openRequestBody; first != nil {
		p.openRequestBody = nil
		body := first(ctx)
		return body, p.size, nil
	}
	p.onSourceChange()
	return p.download.Next(ctx, off)
}

// useBodyAsSource makes the body of a PUT from the given node the download's first source. If this node is
// the zone head, the download gets a place in the chain, where other nodes find it. Otherwise other nodes can
// read only the bytes that have already arrived.
func (dl *download) useBodyAsSource(ctx context.Context, from ring.Node, body link.Body) io.ReadCloser {
	dl.register(ctx, 0)
	var t line.Turn
	neighbour := "" // only a node in this zone is a neighbour
	if from.Zone == dl.b.self.Zone {
		neighbour = from.ID
	} else {
		dl.b.deltas.NoteLayer(dl.digest, dl.size)
	}
	if dl.b.localZoneHead(dl.digest) == dl.b.self.ID {
		s := line.Step{Node: dl.b.self.ID, From: neighbour}
		t = dl.b.chains.ledger.Step(dl.digest, s, s, time.Now())
	}
	dl.position.assign(t.Place, neighbour)
	return dl.trackSource(dl.scheduleStream(ctx, body, blobRequest{node: from.ID}, sourceInfo{}, deltas.Response{}), from.ID)
}
