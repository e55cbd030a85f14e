package edge

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/backoff"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

const (
	firstRetryDelay = 2 * time.Second
	maxRetryDelay   = 5 * time.Minute
	// batchRetryDelay is how soon a site notices that its centre has learnt to send many manifests in one response.
	batchRetryDelay = 24 * time.Hour

	// minWait is the shortest wait of a poll behind a proxy that cuts requests. Each halving doubles the traffic of idle polls.
	minWait = 5 * time.Second
	// cutsPerHalving is how many waiting polls in a row must be cut before the wait is halved. An outage
	// cuts only one.
	cutsPerHalving = 2
	// waitsPerDoubling is how many polls must last their whole wait before a longer one is tried again.
	waitsPerDoubling = 200
)

// linkState is what the polls have found out.
type linkState struct {
	as          credentials // zero until the site is enrolled
	lastContact time.Time   // of the last answer in this term, by the centre's clock
	pollErr     error       // of the last enrolment or poll
	isRevoked   bool
	reconnects  int // counts the answers that followed a break, after which the centre may have lost its reports
	wait        time.Duration
	received    sitelist.List // only the manifests that came with the last list
	// noBatchesUntil is when the site tries sitelist.ManifestsPath again, after the centre or a proxy did not know it.
	noBatchesUntil time.Time
}

// findManifest looks up a manifest among those that arrived with the last list. The copier uses it as
// mirror.ListLimits.FindManifest.
func (f *follower) findManifest(repo string, d digest.Digest) (oci.Manifest, []byte, error) {
	f.mu.Lock()
	received := f.received
	f.mu.Unlock()
	return received.FindManifest(repo, d)
}

var errNoBatches = errors.New("the centre does not send many manifests in one response")

// requestManifests implements mirror.ListLimits.RequestManifests.
func (f *follower) requestManifests(ctx context.Context, refs []sitelist.ManifestRef) ([]sitelist.Manifest, int64, error) {
	f.mu.Lock()
	link := f.linkState
	f.mu.Unlock()
	if time.Now().Before(link.noBatchesUntil) {
		return nil, 0, errNoBatches
	}

	connections := f.centre.connections
	pool := connections.own.Load()
	before := connections.bytes.Load()
	manifests, err := f.centre.fetchManifests(ctx, link.as, refs)
	linkBytes := connections.bytes.Load() - before
	if pool.isLent.Load() { // a new list has arrived meanwhile, and the pool counts together with its blobs
		for _, m := range manifests {
			linkBytes += int64(len(m.Body))
		}
	}

	if failure, ok := errors.AsType[*statusError](err); ok && failure.isPermanent() {
		f.mu.Lock()
		f.noBatchesUntil = time.Now().Add(f.scale(batchRetryDelay))
		f.mu.Unlock()
	}
	return manifests, linkBytes, err
}

// unusableListError means that the centre has answered, but the site cannot use the list.
type unusableListError struct{ error }

func (e unusableListError) Unwrap() error { return e.error }

// retryDelays yields growing delays with jitter, so that sites which failed together do not return together.
type retryDelays struct{ last time.Duration }

func (b *retryDelays) next(limit time.Duration) time.Duration {
	b.last = backoff.Exponential{First: firstRetryDelay, Max: limit, Factor: 1.5}.Next(b.last)
	return b.last/2 + rand.N(b.last/2)
}

// waitTuner finds a wait that the proxies on the way let pass.
type waitTuner struct {
	wait       time.Duration
	cuts, full int // consecutive polls that were cut, and that lasted their whole wait
}

func (t *waitTuner) recordCut() {
	t.cuts++
	t.full = 0
	if t.cuts == cutsPerHalving {
		t.wait = max(minWait, t.wait/2)
		t.cuts = 0
	}
}

func (t *waitTuner) recordFullWait() {
	t.cuts, t.full = 0, t.full+1
	if t.full == waitsPerDoubling {
		t.wait = min(sitelist.DefaultWait, 2*t.wait)
		t.full = 0
	}
}

// poller is the state of runPolls.
type poller struct {
	*follower
	tuner   waitTuner
	retries retryDelays
	// isBroken is set at the start and after a failure. The next poll then does not wait, so that the
	// site knows at once whether the centre is there.
	isBroken bool

	nextToken, nextSecret string // see chooseNextSecret
}

// runPolls enrols the site, and stores each new list.
func (f *follower) runPolls(ctx context.Context) {
	p := &poller{follower: f, tuner: waitTuner{wait: sitelist.DefaultWait}, isBroken: true}
	for delay := time.Duration(0); sleep(ctx, delay, nil); {
		delay = f.scale(p.pollOnce(ctx))
	}
}

// pollOnce makes one poll, and returns the delay before the next.
func (p *poller) pollOnce(ctx context.Context) time.Duration {
	as, err := p.ensureEnrolled(ctx)
	if err != nil {
		return p.recordFailure(ctx, err)
	}
	wait := p.scale(p.tuner.wait)
	if p.isBroken || p.storedScope().List.Settings.Every > 0 {
		wait = 0
	}
	began := time.Now()
	isChanged, err := p.fetchList(ctx, as, wait)
	isEarly := time.Since(began) < wait/2
	switch {
	case errors.Is(err, errCut) && wait > 0: // no failure yet, since the centre may be there
		p.tuner.recordCut()
		if time.Since(began) >= overdueTimeout { // that was pause enough, whatever failed before
			p.retries = retryDelays{}
		}
		p.isBroken = true
		return p.retries.next(maxRetryDelay)
	case err != nil:
		return p.recordFailure(ctx, err)
	}
	p.recordContact(nil)
	p.isBroken = isEarly && !isChanged // the node is shutting down
	if every := p.storedScope().List.Settings.Every; every > 0 {
		p.retries = retryDelays{}
		return every - rand.N(every/10)
	}
	if p.isBroken {
		return p.retries.next(maxRetryDelay)
	}
	if wait > 0 || isChanged {
		p.retries = retryDelays{}
	}
	if wait > 0 && !isChanged {
		p.tuner.recordFullWait()
	}
	return 0
}

// ensureEnrolled returns the credentials for the next poll, enrolling the site if necessary. It also updates
// the upstream named "*", which mirrors the centre, to use these credentials.
func (p *poller) ensureEnrolled(ctx context.Context) (credentials, error) {
	p.mu.Lock()
	as, isRevoked := p.as, p.isRevoked
	p.mu.Unlock()
	if as.name == "" || isRevoked {
		// After a refusal the old credentials are tried anyway: a restore may have made them valid again.
		if renewed, err := p.obtainCredentials(ctx, isRevoked); err == nil {
			as = renewed
		} else if !isRevoked {
			return as, err
		}
	}
	p.mu.Lock()
	p.as = as
	p.mu.Unlock()
	return as, p.mirrorCentre(ctx, as)
}

// fetchList polls once, and stores the list if it has changed.
func (p *poller) fetchList(ctx context.Context, as credentials, wait time.Duration) (isChanged bool, err error) {
	have := p.storedScope().List
	knownHash := have.Hash
	// The centre may have undone what a bundle brought during the break. The list then has its old hash,
	// and only its new index lets it prevail over the bundle.
	if view := p.cfg.Applier.cfg.Ledger.loadOrLast(); p.isBroken && view != nil && view.isOverridden("") {
		knownHash = ""
	}
	if isDiverged(have) {
		knownHash = sitelist.DivergedHash
	}
	began := time.Now()
	received, err := p.centre.poll(ctx, as, knownHash, p.nameDirectives(have), have.HashLinkRules(), wait)
	if err != nil {
		return false, err
	}
	if received == nil {
		// A late answer may be the only sign of a failover that has broken no connection.
		if p.centre.distance.isLocal() && time.Since(began) > wait+maxLocalLatency {
			p.centre.checkDistance(ctx, as)
		}
		return false, p.recordAnswer(ctx, nil)
	}
	list, err := sitelist.Patch(have, *received)
	if err != nil {
		if received, err = p.centre.poll(ctx, as, "", p.nameDirectives(have), "", 0); err != nil || received == nil {
			return false, err
		}
		if list, err = sitelist.Patch(have, *received); err != nil {
			return false, unusableListError{err}
		}
	}
	// The copier starts as soon as the list is stored. It must know the distance by then, and with a rate it needs
	// connections with a small window.
	hasNewImages := sitelist.HashImages(list.Images) != sitelist.HashImages(have.Images)
	if hasNewImages && !isMetered(list.Settings) && p.centre.distance.mayBeLocal() {
		p.centre.checkDistance(ctx, as)
	}
	if hasNewImages && list.Settings.Rate == 0 {
		p.centre.connections.lendToCopier()
	}
	p.mu.Lock()
	p.received = sitelist.List{Manifests: received.Manifests}
	p.mu.Unlock()
	isOlder, err := p.cfg.Applier.acceptList(ctx, list, ApplyOptions{}, p.clock.now())
	switch {
	case err != nil:
		return false, unusableListError{fmt.Errorf("the desired tags cannot be stored: %w", err)}
	case isOlder:
		return false, unusableListError{fmt.Errorf("the centre sends revision %d of the desired tags, but the site already has revision %d", list.Index, have.Index)}
	}
	isChanged = list.Hash != have.Hash || list.Directed().Hash != have.Directed().Hash || list.HashLinkRules() != have.HashLinkRules()
	return isChanged, p.recordAnswer(ctx, received.Directives)
}

// recordContact notes that the centre has answered a poll. err is why its list is unusable, or nil.
func (p *poller) recordContact(err error) {
	p.mu.Lock()
	if p.isBroken && err == nil {
		p.reconnects++
	}
	if p.pollErr != nil && err == nil {
		p.cfg.Log.Info("the site follows its centre again")
	}
	p.lastContact, p.pollErr, p.isRevoked, p.wait = p.clock.now(), err, false, p.tuner.wait
	p.mu.Unlock()
	backoff.Wake(p.wakeCopy)
}

// recordFailure notes a failed enrolment or poll, and returns the delay before the next.
func (p *poller) recordFailure(ctx context.Context, err error) time.Duration {
	if ctx.Err() != nil {
		return 0
	}
	p.mu.Lock()
	isRevoked := p.as.name != "" && isRefusal(err)
	if p.pollErr == nil || (isRevoked && !p.isRevoked) {
		p.cfg.Log.Warn("the site cannot follow its centre, and keeps serving the images that it has", "error", err)
	}
	p.pollErr, p.isRevoked = err, p.isRevoked || isRevoked
	p.mu.Unlock()
	if _, hasAnswered := errors.AsType[unusableListError](err); hasAnswered {
		p.recordContact(err)
	}
	p.isBroken = true
	backoff.Wake(p.wakeCopy)
	delay := p.retries.next(maxRetryDelay)
	if failure, ok := errors.AsType[*statusError](err); ok {
		delay = min(delay+failure.retryAfter, maxRetryDelay)
	}
	return delay
}
