package mesh

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/oci"
	"github.com/flotilla-registry/flotilla/mesh/line"
	"github.com/flotilla-registry/flotilla/mesh/ring"
)

const (
	// senderHeader is the header that names the node whose copy a PUT brings: it knows
	// what 202 means. Who it is, its connection proves.
	senderHeader = "Flotilla-Node"
	// progressHeader is the header of 202, which answers a PUT while the blob comes from
	// elsewhere: how many bytes of it are here.
	progressHeader = "Flotilla-Reached"
	// tinyBlobSize is up to what size a copy is here before anybody could follow it.
	tinyBlobSize = 64 << 10
	// runningDownloadWait is how long an answer to a PUT waits for a download that runs
	// already: less than a sender waits before it sends the body unasked.
	runningDownloadWait = time.Second
)

// errDownloadRunning says that the blob comes, though not from the node that offers it.
var errDownloadRunning = errors.New("the blob comes from elsewhere")

// serveCopy takes a copy of a blob. One that is here already is marked used,
// which keeps it from being dropped while the push that offers it goes on, and
// its bytes are not asked for; nor are they where a download brings them. A node
// that is to leave takes none and vouches for none: it may be gone after this.
func (b *Blobs) serveCopy(w http.ResponseWriter, r *http.Request) error {
	d, err := oci.ParseDigest(r.PathValue("digest"))
	if err != nil {
		return err
	}
	if err := b.refuseIfDraining(); err != nil {
		return err
	}
	if repair, _ := parseRepairHeader(r); !repair {
		b.recentPushes.add(d)
	}
	status := http.StatusOK
	switch _, held := b.local.Touch(d); {
	case held:
	case r.ContentLength == 0 && d != d.Algorithm().FromBytes(nil):
		err = b.answerEmptyOffer(r, d)
	default:
		err, status = b.receiveCopy(w, r, d), http.StatusCreated
	}
	if errors.Is(err, errDownloadRunning) {
		w.Header().Set(progressHeader, strconv.FormatInt(b.localProgress(d).At, 10))
		err, status = nil, http.StatusAccepted
	}
	if err == nil {
		// A drain that began meanwhile may have looked before the copy was here;
		// a look that begins after this finds it.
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

// refuseIfDraining returns an error where this node is to leave.
func (b *Blobs) refuseIfDraining() error {
	if self, _ := b.members.Ring().Node(b.id); self.Leaves {
		return oci.ErrUnavailable.Because("this node is being drained")
	}
	return nil
}

// relayCopy begins to send the copy here to the other nodes of this zone that the
// request names, and names them in the answer. Where too many blobs are on their
// way, the sender has to see to them.
func (b *Blobs) relayCopy(r *http.Request, answer http.Header, d digest.Digest) {
	named := splitIDs(r.Header.Get(relayHeader))
	var to, next []ring.Node
	for _, n := range b.members.Ring().Rank(d) {
		if n.Zone == b.zone && n.ID != b.id && !n.Down {
			if slices.Contains(named, n.ID) {
				to = append(to, n)
			} else {
				next = append(next, n)
			}
		}
	}
	if len(to) == 0 {
		return
	}
	select {
	case b.placementSlots <- struct{}{}:
	default:
		return
	}
	p := b.newPlacement(d, to, next)
	if repair, cause := parseRepairHeader(r); repair {
		p.limiter, p.cause = b.repairLimiter, cause
	}
	answer.Set(relayHeader, joinIDs(to))
	p.start(r.Context())
}

// answerEmptyOffer answers an offer without its bytes, of a blob that is not held: ErrBlobUnknown
// asks for them. It waits a little for a download that runs.
func (b *Blobs) answerEmptyOffer(r *http.Request, d digest.Digest) error {
	if err := b.local.Full(); err != nil {
		return err
	}
	dl := b.newDownload(d, true) // also should another one end just now
	dl.isRepair, dl.cause = parseRepairHeader(r)
	from := Sender(dl)
	if b.chains.lookup(d) == nil {
		if !dl.acceptsDeltaOffer(r) {
			return oci.ErrBlobUnknown
		}
		from = &pullFromOfferer{download: dl, offerer: callerID(r.Context())}
	}
	if !dl.isRepair && r.Header.Get(lowPriorityHeader) == "" {
		b.unthrottle(d)
	}
	ctx, cancel := context.WithTimeoutCause(r.Context(), runningDownloadWait, errDownloadRunning)
	defer cancel()
	err := b.local.ObtainFrom(ctx, d, from)
	switch {
	case err == nil:
		return nil
	case context.Cause(ctx) == errDownloadRunning:
		return errDownloadRunning
	case from != Sender(dl) && !errors.Is(err, oci.ErrDiskFull):
		return oci.ErrBlobUnknown // the offer was good, but this node cannot fetch
	}
	return err
}

// receiveCopy makes a durable copy of d out of a request's body. A blob of some size
// is a download like any other, whose first source is the body.
func (b *Blobs) receiveCopy(w http.ResponseWriter, r *http.Request, d digest.Digest) error {
	if err := b.local.Full(); err != nil {
		return err
	}
	dl := b.newDownload(d, true)
	dl.isRepair, dl.cause = parseRepairHeader(r)
	body := b.limitRequestBody(w, r, &copyRequestBody{
		r: r.Body, remaining: r.ContentLength,
		control: http.NewResponseController(w), idleTimeout: b.timeouts.Stall,
	}, func() Cause {
		if !dl.isRepair && (r.Header.Get(lowPriorityHeader) == "" || !dl.clientWaiting.Load()) {
			return CausePush
		}
		return dl.currentCause() // a client's, once one waits for a copy that gave way
	})
	defer body.Close()
	from, known := b.members.Ring().Node(callerID(r.Context()))
	if !known || r.Header.Get(senderHeader) == "" || r.ContentLength <= tinyBlobSize { // of a node of an earlier version, or not worth it
		return b.local.Put(r.Context(), d, r.ContentLength, body)
	}
	if !dl.isRepair && r.Header.Get(lowPriorityHeader) == "" {
		b.unthrottle(d) // a push waits for the download that may run
	}
	ctx, cancel := context.WithCancelCause(r.Context())
	defer cancel(nil)
	late := time.AfterFunc(runningDownloadWait, func() { cancel(errDownloadRunning) })
	defer late.Stop()
	err := b.local.ObtainFrom(ctx, d, &pushedDownload{download: dl, openRequestBody: func(src context.Context) io.ReadCloser {
		late.Stop()
		dl.size = r.ContentLength
		return dl.useBodyAsSource(src, from, dl.countAsWholeLayer(body, from.ID, dl.noDeltaReason(src, r)))
	}, onSourceChange: func() { cancel(errDownloadRunning) }})
	if err != nil && context.Cause(ctx) == errDownloadRunning {
		return errDownloadRunning
	}
	return err
}

// pushedDownload is a download that begins with the body of a request.
type pushedDownload struct {
	*download
	openRequestBody func(ctx context.Context) io.ReadCloser // returns that body; nil once it did
	onSourceChange  func()                                  // told when another source follows: the sender need not go on
}

// Resumes says that the first body is the whole blob.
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

// useBodyAsSource makes the body that from sends the first source of a download, and
// gives it a place in the chain where this node is the head: others are to find
// it there. Elsewhere it is followed for the bytes that it has.
func (dl *download) useBodyAsSource(ctx context.Context, from ring.Node, body sourceBody) io.ReadCloser {
	dl.register(ctx, 0)
	var t line.Turn
	neighbour := "" // a node outside the zone is no neighbour
	if from.Zone == dl.b.zone {
		neighbour = from.ID
	}
	if dl.b.localZoneHead(dl.digest) == dl.b.id {
		s := line.Step{Node: dl.b.id, From: neighbour}
		t = dl.b.chains.ledger.Step(dl.digest, s, s, time.Now())
	}
	dl.position.assign(t.Place, neighbour)
	return dl.trackSource(body, from.ID)
}

// copyRequestBody is the body of a PUT from a node's disk. It gives up on a sender that
// falls silent; a client's body is not watched so, which may take its time.
// Close may come while Read waits, and frees it.
type copyRequestBody struct {
	r           io.Reader
	control     *http.ResponseController
	idleTimeout time.Duration

	mu        sync.Mutex
	remaining int64 // bytes to come; below 0 is unknown
	ended     bool  // there was an end, or an error
	closed    bool
}

// Read implements io.Reader.
func (o *copyRequestBody) Read(p []byte) (int, error) {
	if err := o.extendDeadline(); err != nil {
		return 0, err
	}
	n, err := o.r.Read(p)
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.remaining >= 0 {
		o.remaining -= int64(n)
	}
	if (err != nil || o.remaining == 0) && !o.closed {
		// The server watches the connection while the disk works.
		o.ended = true
		_ = o.control.SetReadDeadline(time.Time{})
	}
	return n, err
}

// extendDeadline bounds how long the next Read may wait; not every transport can.
func (o *copyRequestBody) extendDeadline() error {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.closed {
		return fmt.Errorf("read the body of a copy: %w", http.ErrBodyReadAfterClose)
	}
	if !o.ended {
		_ = o.control.SetReadDeadline(time.Now().Add(o.idleTimeout))
	}
	return nil
}

// Close implements io.Closer.
func (o *copyRequestBody) Close() error {
	o.mu.Lock()
	defer o.mu.Unlock()
	if !o.closed && !o.ended {
		_ = o.control.SetReadDeadline(time.Unix(1, 0))
	}
	o.closed = true
	return nil
}
