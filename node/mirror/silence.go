package mirror

import (
	"context"
	"errors"
	"io"
	"net/http"
	"slices"
	"sync"
	"time"

	"github.com/flotilla-registry/flotilla/internal/backoff"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/peer"
	"github.com/flotilla-registry/flotilla/mesh/upstream"
)

const (
	// probePath asks a node to probe an upstream. It takes a probeRequest.
	probePath = "/node/mirror/probe"
	// peerProbeDelay is how long a probe may be unanswered before the other nodes are asked to probe too.
	peerProbeDelay = time.Second
	// maxProbePauses is the longest interval between probes, as a multiple of Config.Pause.
	// It is short, because requests that need the upstream are refused until a probe is answered.
	maxProbePauses = 6
)

type probeRequest struct {
	Folder string `json:"folder"`
}

// silenceDetector keeps clients from waiting for an upstream that drops packets. A request that is late or
// unanswered starts a probe of /v2/, and a probe that is late starts one at every other node, so all nodes spend
// their timeout at the same time. After that timeout, requests fail at once until a probe is answered.
//
// A probe that fails quickly, as on a refused connection, only shows in the status: the back-off is enough then.
type silenceDetector struct {
	ping func(context.Context) error // nil for a client that is never probed

	mu         sync.Mutex
	isProbing  bool
	answeredAt time.Time // of the last response to a request
	probedAt   time.Time // when the last probe was answered
	failure    error     // of the last probe; nil once the upstream has responded
	isTimeout  bool      // failure took so long that no client should wait for it again
	waiters    map[*context.CancelCauseFunc]struct{}
}

// pingOnNewConnection returns a probe of the registry of cfg. An open connection may be dead although the
// registry is not, and it would fail only after a longer timeout.
func pingOnNewConnection(cfg upstream.Config) func(context.Context) error {
	return func(ctx context.Context) error {
		registry, err := upstream.New(cfg)
		if err != nil {
			return err
		}
		defer registry.Close()
		return registry.Ping(ctx)
	}
}

// recordAnswer notes that the upstream has responded to a request.
func (d *silenceDetector) recordAnswer() {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.answeredAt = time.Now()
	d.failure = nil
	d.isTimeout = false
}

// checkAnswering returns the failure of the last probe if that was a timeout.
func (d *silenceDetector) checkAnswering() error {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.isTimeout {
		return d.failure
	}
	return nil
}

// recordProbe stores the result of a probe, and ends the waiting requests after a timeout. It reports whether the
// upstream is still down. A response to any request since the probe began outweighs its failure.
func (d *silenceDetector) recordProbe(began time.Time, err error) (isDown bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if !upstream.IsSilent(err) || d.answeredAt.After(began) {
		d.probedAt = time.Now()
		d.failure = nil
		d.isTimeout = false
		return false
	}
	d.failure = err
	d.isTimeout = time.Since(began) >= staleTimeout
	if d.isTimeout {
		for cancel := range d.waiters {
			(*cancel)(err)
		}
	}
	return true
}

// watchForSilence starts a probe unless stop is called within staleTimeout. Until then, the timeout of a probe calls
// cancel with its error.
func (o *upstreamClient) watchForSilence(cancel context.CancelCauseFunc) (stop func()) {
	d := &o.silence
	timer := time.AfterFunc(staleTimeout, func() { o.startProbing(true) })
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.waiters == nil {
		d.waiters = map[*context.CancelCauseFunc]struct{}{}
	}
	d.waiters[&cancel] = struct{}{}
	return func() {
		timer.Stop()
		d.mu.Lock()
		defer d.mu.Unlock()
		delete(d.waiters, &cancel)
	}
}

// lookupUnlessSilent is dispatchLookup, which it ends when a probe times out.
func (o *upstreamClient) lookupUnlessSilent(ctx context.Context, q lookupRequest) (lookupResult, error) {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	defer o.watchForSilence(cancel)()
	f, err := o.dispatchLookup(ctx, q)
	return f, preferSilence(ctx, err)
}

// openUnlessSilent calls open, and ends it if a probe times out before it has returned.
func (o *upstreamClient) openUnlessSilent(ctx context.Context, open func(context.Context) (io.ReadCloser, error)) (io.ReadCloser, error) {
	ctx, cancel := context.WithCancelCause(ctx)
	stop := o.watchForSilence(cancel)
	body, err := open(ctx)
	stop()
	if err != nil {
		err = preferSilence(ctx, err)
		cancel(nil)
		return nil, err
	}
	return cancelOnClose{body, cancel}, nil
}

// preferSilence replaces the error of a request that a probe has ended by that of the probe.
func preferSilence(ctx context.Context, err error) error {
	if cause := context.Cause(ctx); err != nil && upstream.IsSilent(cause) {
		return cause
	}
	return err
}

// cancelOnClose is a response body that owns the context of its request.
type cancelOnClose struct {
	io.ReadCloser
	cancel context.CancelCauseFunc
}

// Close cancels first, so that a blocked Read ends at once. From Go 1.27, net/http would otherwise try to drain the body.
func (b cancelOnClose) Close() error {
	b.cancel(nil)
	return b.ReadCloser.Close()
}

// startProbing probes the upstream in the background until it answers, unless that runs or has just ended.
func (o *upstreamClient) startProbing(asksPeers bool) {
	d := &o.silence
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.ping == nil || d.isProbing || time.Since(d.probedAt) < o.m.Pause {
		return
	}
	d.isProbing = o.m.background.Start(context.Background(), func(ctx context.Context) {
		// The late request may be on a dead connection, and lookups and downloads have separate pools of idle ones. On a
		// site's link, requests are often late and handshakes are dear.
		if !o.u.IsCentre() {
			o.close()
		}
		o.probeUntilAnswered(ctx, asksPeers)
		d.mu.Lock()
		defer d.mu.Unlock()
		d.isProbing = false
	})
}

func (o *upstreamClient) probeUntilAnswered(ctx context.Context, asksPeers bool) {
	delays := backoff.Exponential{First: o.m.Pause, Max: maxProbePauses * o.m.Pause}
	for delay := delays.First; ; delay, asksPeers = delays.Next(delay), false {
		began := time.Now()
		wasSilent := o.silence.checkAnswering() != nil
		err := o.probe(ctx, asksPeers)
		if ctx.Err() != nil {
			return
		}
		if !o.silence.recordProbe(began, err) {
			if wasSilent {
				o.recordBackgroundResult(nil)
			}
			return
		}
		o.recordBackgroundResult(err)
		// A site's poller watches its centre, and further handshakes would exceed the budget of an idle link.
		if o.u.IsCentre() && o.silence.checkAnswering() == nil {
			return
		}
		if !backoff.Sleep(ctx, delay) {
			return
		}
		if u := o.m.upstreams.Current().ByFolder(o.u.Folder); u == nil || u.Revision != o.u.Revision {
			return
		}
	}
}

// probe pings the upstream once. With asksPeers, a late response makes the other nodes probe too.
func (o *upstreamClient) probe(ctx context.Context, asksPeers bool) error {
	ctx, cancel := context.WithCancel(ctx)
	var asking sync.WaitGroup
	defer asking.Wait()
	defer cancel()
	if asksPeers {
		asking.Go(func() {
			if backoff.Sleep(ctx, peerProbeDelay) {
				o.m.askPeersToProbe(ctx, o.u)
			}
		})
	}
	return o.silence.ping(ctx)
}

func (m *Mirror) askPeersToProbe(ctx context.Context, u *upstreamConfig) {
	others := slices.DeleteFunc(slices.Clone(m.rankCoordinators(u)), func(id string) bool { return id == m.ID })
	// A node that is not reached finds out by itself.
	peer.Broadcast(ctx, others, nil, peerIdleTimeout, func(ctx context.Context, id string) error {
		return peer.Call(ctx, m.Client, peer.Request{Node: id, Path: probePath, JSON: probeRequest{u.Folder}}, nil)
	})
}

func (m *Mirror) serveProbe(refuse func(http.ResponseWriter, error)) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		var q probeRequest
		if err := decodeRequest(r, &q); err != nil {
			refuse(w, err)
			return
		}
		if u := m.upstreams.Current().ByFolder(q.Folder); u != nil && u.IsOnline() && m.Outside {
			if o, err := m.clientFor(u); err == nil {
				o.startProbing(false)
			}
		}
	}
}

// ListUnreachable returns, by host, why upstreams do not answer this node's probes. It omits a site's centre, whose
// link the site's own status covers.
func (m *Mirror) ListUnreachable() map[string]string {
	reasons := map[string]string{}
	for _, u := range slices.DeleteFunc(slices.Clone(m.upstreams.Current().All()), (*upstreamConfig).IsCentre) {
		if o := m.clients.current(u); o != nil {
			o.silence.mu.Lock()
			if failure, ok := errors.AsType[*oci.Error](o.silence.failure); ok {
				reasons[u.Spec().Host] = failure.Message
			}
			o.silence.mu.Unlock()
		}
	}
	return reasons
}
