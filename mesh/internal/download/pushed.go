package download

import (
	"context"
	"errors"
	"io"
	"net/http"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/peer"
	"github.com/flotilla-registry/flotilla/mesh/internal/deltas"
	"github.com/flotilla-registry/flotilla/mesh/internal/link"
	"github.com/flotilla-registry/flotilla/mesh/internal/peers"
	"github.com/flotilla-registry/flotilla/mesh/line"
	"github.com/flotilla-registry/flotilla/mesh/ring"
)

const (
	// TinyBlobSize is the size up to which a copy arrives too quickly for other nodes to follow it.
	TinyBlobSize = 64 << 10
	// OfferTimeout is how long a PUT waits for a download of the same blob before it answers
	// 202. It is shorter than the sender's wait for "100 Continue".
	OfferTimeout = time.Second
)

// ErrRunning means that the blob is already arriving by another transfer than the PUT that
// offers it.
var ErrRunning = errors.New("the blob comes from elsewhere")

// parseCopyPurpose returns the purpose of a download for the PUT r.
func parseCopyPurpose(r *http.Request) purpose {
	repo, _ := parseDeltaOffer(r)
	why := purpose{kind: forCopy, read: oci.Read{Repository: repo}}
	if isRepair, cause := ParseRepairHeader(r); isRepair {
		why.kind = forRepair
		why.cause = cause
	}
	return why
}

// AnswerEmptyOffer handles a PUT without a body for a blob that is not stored here. Normally it returns
// ErrBlobUnknown, which asks the sender for the bytes. If the blob is already being downloaded, or can be
// pulled from this zone or as a delta, it waits briefly for that download instead.
func (svc *Service) AnswerEmptyOffer(r *http.Request, d digest.Digest) error {
	if err := svc.local.Full(); err != nil {
		return err
	}
	isRunning := svc.IsRunning(d)
	why := parseCopyPurpose(r)
	if !isRunning {
		why.isLowPriority = r.Header.Get(link.LowPriorityHeader) != ""
		if _, cause, _ := svc.links.RemoteZoneAndCause(r); cause == link.CausePush {
			why.kind = forPush
		}
	}
	dl := svc.newDownload(d, why) // needed even if a download is running, which may end at any moment
	from := Sender(dl)
	if !isRunning {
		source := dl.chooseSourceForOffer(r)
		if source == "" {
			return oci.ErrBlobUnknown
		}
		from = &offeredDownload{download: dl, firstSource: source}
	}
	if !dl.startsInBackground() && r.Header.Get(link.LowPriorityHeader) == "" {
		svc.unthrottle(d)
	}
	ctx, cancel := context.WithTimeoutCause(r.Context(), OfferTimeout, ErrRunning)
	defer cancel()
	err := dl.obtain(ctx, from)
	switch {
	case err == nil:
		return nil
	case context.Cause(ctx) == ErrRunning:
		return ErrRunning
	case from != Sender(dl) && !errors.Is(err, oci.ErrDiskFull):
		return oci.ErrBlobUnknown // pulling has failed, so request the bytes
	}
	return err
}

// ReceiveCopy stores the body of a PUT as a durable copy of d. Unless the blob is tiny, it runs as
// an ordinary download whose first source is the body, so that other nodes can follow it.
func (svc *Service) ReceiveCopy(w http.ResponseWriter, r *http.Request, d digest.Digest) error {
	if err := svc.local.Full(); err != nil {
		return err
	}
	dl := svc.newDownload(d, parseCopyPurpose(r))
	requestBody := peers.NewCopyRequestBody(w, r, svc.self.Timeouts.Stall)
	defer requestBody.Finish(w)
	body := svc.links.LimitRequestBody(w, r, requestBody, func() link.Cause {
		if !dl.startsInBackground() && (r.Header.Get(link.LowPriorityHeader) == "" || !dl.clientWaiting.Load()) {
			return link.CausePush
		}
		return dl.CurrentCause() // link.CausePull, once a client waits for a low-priority copy
	})
	defer body.Close()
	from, known := svc.self.Members.Ring().Node(peer.Caller(r.Context()))
	if !known || r.ContentLength <= TinyBlobSize { // a stranger, or a blob too small to follow
		return svc.local.Put(r.Context(), d, r.ContentLength, body)
	}
	if !dl.startsInBackground() && r.Header.Get(link.LowPriorityHeader) == "" {
		svc.unthrottle(d) // the push waits, so a repair download of d must not stay throttled
	}
	ctx, cancel := context.WithCancelCause(r.Context())
	defer cancel(nil)
	timer := time.AfterFunc(OfferTimeout, func() { cancel(ErrRunning) })
	defer timer.Stop()
	err := dl.obtain(ctx, &pushedDownload{download: dl, openRequestBody: func(src context.Context) io.ReadCloser {
		timer.Stop()
		dl.size = r.ContentLength
		return dl.useBodyAsSource(src, from, dl.countAsWholeLayer(body, from.ID, dl.noDeltaReason(src, r)))
	}, onSourceChange: func() { cancel(ErrRunning) }})
	if err != nil && context.Cause(ctx) == ErrRunning {
		return ErrRunning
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
	if from.Zone == dl.svc.self.Zone {
		neighbour = from.ID
	} else {
		dl.svc.deltas.NoteLayer(dl.digest, dl.size)
	}
	if dl.svc.localZoneHead(dl.digest) == dl.svc.self.ID {
		s := line.Step{Node: dl.svc.self.ID, From: neighbour}
		t = dl.svc.chains.ledger.Step(dl.digest, s, s, time.Now())
	}
	dl.position.assign(t.Place, neighbour)
	return dl.trackSource(dl.scheduleStream(ctx, body, blobRequest{node: from.ID}, sourceInfo{}, deltas.Response{}), from.ID)
}
