package mirror

import (
	"bytes"
	"context"
	"errors"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/mesh"
	"github.com/flotilla-registry/flotilla/mesh/upstream"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/mirror/internal/work"
)

const (
	lookupTimeout   = time.Minute         // bounds one lookup at the upstream
	maxNotFoundTTL  = time.Minute         // the longest that a 404 is cached
	confirmationTTL = 30 * 24 * time.Hour // how long the time of a tag's last confirmation is kept
	defaultBackoff  = 5 * time.Second     // default of Config.Pause; the back-off doubles up to maxBackoff
	maxBackoff      = 5 * time.Minute
	// rateLimitWindow is how long a request waits out a 429 if the mesh has no copy to serve instead.
	rateLimitWindow = 10 * time.Second
)

// upstreamClient is this node's connection to one upstream, with its caches and back-off. The node
// uses it as coordinator and as fetcher.
type upstreamClient struct {
	m        *Mirror
	u        *upstreamConfig
	limits   *copyLimits        // shared with the other clients of the upstream
	registry *upstream.Registry // logs in with the account; used by the coordinator
	storage  *upstream.Registry // downloads blobs with tokens from the coordinator
	// anonymous repeats the requests of both when the account fails; nil if there is no account.
	anonymous       *upstream.Registry
	anonymousConfig upstream.Config

	// lookups lets concurrent identical lookups share one request.
	lookups       work.Flights[reference, lookupResult]
	confirmedTags work.Cache[reference, confirmation]
	lists         work.Cache[reference, cachedList]
	// failures caches 404s, and failures that affect a single key.
	failures work.Cache[reference, error]
	untagged untaggedCount
	moves    tagMoveState

	seenAttachments work.Cache[reference, digest.Digest] // attachment tags that the upstream has

	refusalsMu     sync.Mutex                     // held from reading a refusal until it is replaced
	refusals       work.Cache[string, refusal]    // by repository; private ones only
	accessChecks   work.Cache[string, struct{}]   // repositories whose access was checked recently
	visibilities   work.Cache[string, visibility] // by repository
	loggedRefusals work.Cache[string, struct{}]   // messages of the narrow refusals that were logged recently

	completions     work.Tasks[imagePull]             // background downloads for pulled images
	catchUps        work.Tasks[pendingMove]           // background downloads for lagging tags
	completedImages work.Cache[imagePull, struct{}]   // reports of pulls that were handled recently
	failingImages   work.Cache[reference, struct{}]   // manifests of which a part could not be downloaded
	laggingTags     work.Cache[reference, []string]   // cached tags, by the manifest that they will move to
	plannedMoves    work.Cache[pendingMove, struct{}] // moves that were recently found to be too early
	deferredStores  work.Tasks[reference]             // manifests and tags that wait for a quorum

	waitFetches       work.Tasks[waitFetch]           // background downloads for waiting tags
	recentWaitFetches work.Cache[waitFetch, struct{}] // those that need not be repeated now

	silence silenceDetector

	mu           sync.Mutex // guards the fields below
	backoff      time.Duration
	backoffUntil time.Time // end of the current back-off
	// isOnlySlow means that the back-off follows a late response, not a failure. It then only makes
	// lookups serve their copies without waiting.
	isOnlySlow   bool
	lastErr      error     // result of the last request
	lastResultAt time.Time // time of the last request
}

// confirmation is the digest that the upstream reported for a tag at a certain time.
type confirmation struct {
	digest digest.Digest
	at     time.Time
	ttl    time.Duration // how long after that time the tag needs no new check

	// If the tag waits for the minimum age, digest is the image that it serves meanwhile; see tag_waiting.go.
	isWaiting  bool
	isUnset    bool // the mesh has no such tag yet
	isUnserved bool // nobody has pulled the tag, so digest is the image that waits
}

// toResult returns the answer to a lookup, which the sender may cache for good.
func (c confirmation) toResult(good time.Duration) lookupResult {
	return lookupResult{Digest: c.digest, Confirmed: c.at, Good: good, IsWaiting: c.isWaiting, IsUnset: c.isUnset}
}

// dispatchLookup answers the request q as the coordinator, by calling the handler for its kind.
func (o *upstreamClient) dispatchLookup(ctx context.Context, q lookupRequest) (lookupResult, error) {
	if q.Have == "" && !q.Listed {
		ctx = upstream.WithRateLimitRetries(ctx, rateLimitWindow)
	}
	kind := q.kind()
	switch kind {
	case kindToken:
		return o.grantToken(ctx, q)
	case kindMoves:
		return lookupResult{Moving: o.listMovingImages(q.Repo)}, nil
	case kindList:
		f, err := o.lookupList(ctx, q)
		if err != nil {
			return f, err
		}
		return o.holdBackYoungTags(ctx, q, f), nil
	}
	ref, err := oci.ParseReference(q.Reference)
	if err != nil {
		return lookupResult{}, err
	}
	var f lookupResult
	switch kind {
	case kindPullStart:
		o.m.recordStartedPull(q.Repo, ref.Digest, q.Started)
		return lookupResult{Digest: ref.Digest}, nil
	case kindPullReport:
		o.completePulledImageAsync(ctx, q, ref.Digest)
		return lookupResult{Digest: ref.Digest}, nil
	case kindAccessCheck:
		return o.lookupAccess(ctx, q)
	case kindBlockCheck:
		return o.lookupBlock(ctx, q)
	case kindBlob:
		return o.lookupBlob(ctx, q, ref.Digest)
	case kindManifest:
		f, err = o.ensureManifestCached(ctx, q, ref.Digest)
	default:
		f, err = o.lookupTag(ctx, q)
	}
	if err != nil {
		return f, err
	}
	if f.Warning == "" {
		var wait time.Duration
		if f.Fetched && q.Have == "" { // the first pull may be the only one that the account is allowed
			wait = staleTimeout
		}
		o.learnVisibility(ctx, q.Repo, q.Name, f.Digest, wait)
	}
	return o.addManifestToResult(ctx, q, f)
}

// lookupTag resolves a tag at the upstream. If the mesh has a copy, it waits at most staleTimeout.
// On any failure except a revoked account it then returns that copy with a warning.
func (o *upstreamClient) lookupTag(ctx context.Context, q lookupRequest) (lookupResult, error) {
	key := reference{q.Repo, q.Reference}
	last, _ := o.confirmedTags.Get(key)
	if last.ttl > o.m.Pause && o.m.mayBeRecalled(o.u, q.Repo, last.digest) {
		last.ttl = o.m.Pause
	}
	if last.isUnserved && q.isPull() { // a first pull must be recorded
		last.ttl = 0
	}
	if left := last.ttl - time.Since(last.at); left > 0 && !q.IsRecheck && o.m.canServeManifest(q.Repo, last.digest) {
		return last.toResult(left), nil
	}
	flight := q.flightKey(key)
	if o.u.MinAge > 0 && !q.isPull() { // only a pull may be served a new tag
		flight.name += " no pull"
	}
	refresh := func(ctx context.Context) (lookupResult, error) {
		return o.shareLookup(ctx, o.scopedKey(ctx, flight), func(ctx context.Context) (lookupResult, error) { return o.refreshTag(ctx, q) })
	}
	if q.IsAttachment && q.Have == "" {
		return o.resolveUncachedAttachmentTag(ctx, key, refresh)
	}
	f, err := o.withStaleTimeoutIfCached(ctx, q, refresh)
	if err == nil {
		return f, nil
	}
	if q.Have == "" || o.isFirstPullWithdrawn(ctx, key, err) {
		return lookupResult{}, clientError(o.u, err)
	}
	if o.isRevoked(q.Repo) {
		return lookupResult{}, o.revokedError()
	}
	isAboutToMove := o.isAboutToMove(ctx, pendingMove{key, last.digest}, q.Have)
	if !isAboutToMove && (last.digest != q.Have || last.at.Before(q.Confirmed)) {
		last.digest = q.Have
		last.at = q.Confirmed
	}
	return lookupResult{Digest: last.digest, Warning: staleWarning(o.u, err, last.at), Confirmed: last.at, Good: o.staleResultTTL()}, nil
}

// withStaleTimeoutIfCached calls lookup. If the mesh has a copy to fall back on, it waits at most
// staleTimeout, and does not call lookup at all during a back-off.
func (o *upstreamClient) withStaleTimeoutIfCached(ctx context.Context, q lookupRequest, lookup func(context.Context) (lookupResult, error)) (lookupResult, error) {
	if q.Have == "" {
		return lookup(ctx)
	}
	return o.lookupWithStaleTimeout(ctx, lookup)
}

// lookupWithStaleTimeout calls lookup and waits at most staleTimeout. During a back-off it fails at once.
func (o *upstreamClient) lookupWithStaleTimeout(ctx context.Context, lookup func(context.Context) (lookupResult, error)) (lookupResult, error) {
	if err := o.slowOrBackoffError(); err != nil {
		return lookupResult{}, err
	}
	short, cancel := context.WithTimeout(ctx, staleTimeout)
	defer cancel()
	f, err := lookup(short)
	if err != nil && short.Err() != nil && ctx.Err() == nil {
		o.updateBackoff(err, true, true) // a late response ends this back-off again
	}
	return f, err
}

// refreshTag asks the upstream for a tag's digest with HEAD. If the tag is new or has moved, it
// fetches the manifest by digest, which counts as one pull, and stores it.
func (o *upstreamClient) refreshTag(ctx context.Context, q lookupRequest) (f lookupResult, err error) {
	key := reference{q.Repo, q.Reference}
	if err := o.cachedFailure(ctx, q, key); err != nil {
		return f, err
	}
	stored, hasQuorum := o.readTagAndCheckQuorum(ctx, q)
	now := time.Now()
	head, err := o.registry.Head(ctx, q.Name, q.Reference)
	o.recordResult(err)
	o.trackRefusal(q.Repo, err)
	o.trackAttachment(key, head.Digest, err)
	o.trackBlock(ctx, q.Repo, head.Digest, err)
	if stored != "" {
		o.m.trackDeletion(ctx, key, err)
	}
	if oci.IsManifestUnknown(err) {
		o.dropSighting(ctx, key)
	}
	if err != nil {
		return f, o.cacheFailure(ctx, key, err)
	}
	head.Digest = o.m.chooseImage(key, head.Digest)

	answer := tagAnswer{tag: key, stored: stored, atUpstream: head.Digest, isPull: q.isPull()}
	if !hasQuorum && stored != "" && stored == o.m.findFirstPulled(key) { // stored is q.Have then, and no tag
		answer.stored = ""
	}
	switch verdict, err := o.decideOnAge(ctx, answer); {
	case err != nil:
		return f, err
	case verdict.isWaiting:
		return o.answerWaitingTag(ctx, q, answer, verdict.served, now)
	}

	lag := lagNone
	if stored != head.Digest {
		if f.Fetched, lag, err = o.moveTagOrPassThrough(ctx, q, stored, head.Digest, hasQuorum); err != nil {
			return f, err
		}
	}
	// A lagging tag is checked again soon: if the upstream fails, clients need the old, complete image.
	f.Digest = head.Digest
	f.Confirmed = now
	f.Good = o.u.CheckAfter
	switch lag {
	case lagUntilCopied, lagUntilQuorum, lagUntilListed:
		f.Good = min(f.Good, o.m.Pause)
	case lagUntilPulled: // nothing may be downloading the new image
		f.Good = 0
	case lagNone:
	}
	if lag != lagNone && stored != "" && q.Cause == "" {
		if err = o.checkDownloadable(ctx, q.Repo, f.Digest); err != nil {
			f.Good = 0
		}
	}
	o.cacheTagAnswer(key, confirmation{digest: f.Digest, at: now, ttl: f.Good})
	switch lag {
	case lagUntilCopied:
		o.startPendingMove(ctx, q, f.Digest)
	case lagUntilQuorum:
		o.storeLater(ctx, q)
	case lagUntilPulled:
		if o.u.MinAge > 0 { // the wait ends only when the tag moves
			o.startWaitFetch(ctx, waitFetch{pendingMove{key, f.Digest}, true}, q.Name, stored)
		}
		o.startCatchUp(ctx, pendingMove{key, f.Digest}, q.Name)
	case lagNone, lagUntilListed:
	}
	return f, err
}

// moveTagOrPassThrough points q's tag at its new manifest (to), or defers the move. If the mesh cannot write
// metadata, the manifest is served from memory instead, and lag is lagUntilQuorum.
func (o *upstreamClient) moveTagOrPassThrough(ctx context.Context, q lookupRequest, from, to digest.Digest, hasQuorum bool) (fetched bool, lag tagLag, err error) {
	if !hasQuorum {
		fetched, err = o.loadIntoMemory(ctx, q, to)
		return fetched, lagUntilQuorum, err
	}
	fetched, lag, err = o.moveOrDeferTag(ctx, q, from, to)
	if cannotWrite(err) && o.m.canServeManifest(q.Repo, to) {
		return fetched, lagUntilQuorum, nil
	}
	return fetched, lag, err
}

// scopedKey returns the key under which the upstream's response to the request in ctx may be
// cached or shared. See upstream.Registry.CacheScope.
func (o *upstreamClient) scopedKey(ctx context.Context, key reference) reference {
	key.name += o.registry.CacheScope(ctx)
	return key
}

// shareLookup runs f for at most lookupTimeout, once for all concurrent callers with the same key.
func (o *upstreamClient) shareLookup(
	ctx context.Context, key reference, f func(context.Context) (lookupResult, error),
) (lookupResult, error) {
	return o.lookups.Do(ctx, o.m.background, key, lookupTimeout, f)
}

// cachedFailure returns the cached failure for key, or the back-off error. If it returns nil, the
// upstream may be asked. A recheck drops a cached 404.
func (o *upstreamClient) cachedFailure(ctx context.Context, q lookupRequest, key reference) error {
	key = o.scopedKey(ctx, key)
	err, isCached := o.failures.Get(key)
	if q.IsRecheck && oci.IsManifestUnknown(err) {
		o.failures.Remove(key)
	} else if isCached {
		return err
	}
	return o.backoffError()
}

// cacheFailure caches err if it is a 404, or a failure that affects only this key. It returns err.
func (o *upstreamClient) cacheFailure(ctx context.Context, key reference, err error) error {
	if (errors.Is(err, oci.ErrUnavailable) && !upstream.IsSilent(err)) || isNarrowRefusal(err) {
		o.failures.Put(o.scopedKey(ctx, key), err, o.m.Pause)
	}
	if oci.IsManifestUnknown(err) || errors.Is(err, oci.ErrBlobUnknown) {
		o.failures.Put(o.scopedKey(ctx, key), err, o.notFoundTTL(key))
	}
	return err
}

// notFoundTTL returns how long a 404 for key is cached. A missing tag is checked as often as an
// existing one, since it can appear as quickly as a tag can move.
func (o *upstreamClient) notFoundTTL(key reference) time.Duration {
	if strings.Contains(key.name, ":") { // only digests contain a colon
		return maxNotFoundTTL
	}
	return min(maxNotFoundTTL, max(o.u.CheckAfter, o.m.Pause))
}

// fetchAndStoreManifest stores the manifest d in the mesh. fetched reports that it had to be
// downloaded.
func (o *upstreamClient) fetchAndStoreManifest(ctx context.Context, q lookupRequest, d digest.Digest) (fetched bool, err error) {
	parsed, body, fetched, err := o.loadManifest(ctx, q, d)
	if err != nil {
		return fetched, err
	}
	return fetched, o.storeOrKeepInMemory(ctx, q.Repo, parsed, body)
}

// loadManifest returns a manifest from the mesh, or else downloads it from the upstream.
func (o *upstreamClient) loadManifest(ctx context.Context, q lookupRequest, d digest.Digest) (parsed oci.Manifest, body []byte, fetched bool, err error) {
	if err := o.m.checkUnblocked(q.Repo, d); err != nil {
		return parsed, nil, false, err
	}
	parsed, body, err = o.m.readManifestOrMemory(ctx, q.Repo, d)
	fetched = err != nil
	if fetched {
		parsed, body, err = o.registry.Manifest(ctx, q.Name, d.String())
		o.recordResult(err)
	}
	if err == nil {
		o.m.statsFor(o.u.Host).countReceived(q.cause(), int64(len(body)), fetched)
	}
	return parsed, body, fetched, err
}

// ensureManifestCached makes sure that the mesh has the manifest d, which a client has requested by
// digest.
func (o *upstreamClient) ensureManifestCached(ctx context.Context, q lookupRequest, d digest.Digest) (lookupResult, error) {
	known, err := o.m.Catalog.Manifest(ctx, q.Repo, oci.Reference{Digest: d})
	if err == nil && !known.Stale {
		return lookupResult{Digest: d}, nil
	}
	hasQuorum := !isUnavailable(err)
	isUntagged, err := o.checkUntaggedLimit(ctx, q.Repo, d)
	if err != nil {
		return lookupResult{}, err
	}
	f, err := o.fetchManifestOnce(ctx, q, d, hasQuorum, isUntagged)
	if err != nil {
		if ctx.Err() == nil && !oci.IsManifestUnknown(err) {
			o.setImageFailing(q.Repo, d, true)
		}
		return lookupResult{}, clientError(o.u, err)
	}
	return f, nil
}

// fetchManifestOnce fetches the manifest d and stores it in the mesh. Concurrent callers share one attempt.
// If the mesh cannot write metadata, the manifest is served from memory and stored later.
func (o *upstreamClient) fetchManifestOnce(ctx context.Context, q lookupRequest, d digest.Digest, hasQuorum, isUntagged bool) (lookupResult, error) {
	key := reference{q.Repo, q.Reference}
	return o.shareLookup(ctx, o.scopedKey(ctx, key), func(ctx context.Context) (f lookupResult, err error) {
		if err := o.cachedFailure(ctx, q, key); err != nil && !o.m.canServeManifest(q.Repo, d) {
			return f, err
		}
		f.Digest = d
		if hasQuorum {
			f.Fetched, err = o.fetchAndStoreManifest(ctx, q, d)
		} else {
			f.Fetched, err = o.loadIntoMemory(ctx, q, d)
		}
		if err == nil && isUntagged {
			o.untagged.add(1)
		}
		if _, _, isUnstored := o.m.UnstoredManifest(q.Repo, d); isUnstored {
			o.storeLater(ctx, q)
			return f, nil
		}
		return f, o.cacheFailure(ctx, key, err)
	})
}

// lookupBlob asks the upstream with HEAD whether the repository has a blob, and for its size.
func (o *upstreamClient) lookupBlob(ctx context.Context, q lookupRequest, d digest.Digest) (lookupResult, error) {
	key := reference{q.Repo, "blob " + q.Reference}
	f, err := o.shareLookup(ctx, o.scopedKey(ctx, key), func(ctx context.Context) (f lookupResult, err error) {
		if err := o.cachedFailure(ctx, q, key); err != nil {
			return f, err
		}
		f.Digest = d
		f.Size, err = o.registry.HeadBlob(ctx, q.Name, d)
		o.recordResult(err)
		if err == nil && f.Size < 0 {
			err = oci.ErrUnavailable.Because("%s does not say how large the blob is", o.u.Host)
		}
		return f, o.cacheFailure(ctx, key, err)
	})
	if err != nil {
		return lookupResult{}, clientError(o.u, err)
	}
	return f, nil
}

// storeManifest stores an upstream's manifest in the mesh. All of its blobs are marked optional, so
// that they need not be present and get no links.
func (m *Mirror) storeManifest(ctx context.Context, p metadata.Put) error {
	if err := m.guardMinAge(ctx, &p); err != nil {
		return err
	}

	p.Manifest.Optional = slices.Concat(p.Manifest.Blobs, p.Manifest.Optional)
	p.Manifest.Blobs = nil
	store := func() error { return nil }
	if body := p.Body; len(body) > m.Catalog.InlineLimit() {
		p.Body = nil
		store = func() error {
			return mesh.IgnoreDownNodes(m.blobs.Put(ctx, p.Manifest.Digest, p.Manifest.Size, bytes.NewReader(body)))
		}
	}
	return metadata.StoreAndCommit(m.Catalog.LogTime, store, store, func(placed time.Time) error {
		p.Placed = placed
		return m.Catalog.PutManifest(ctx, p)
	})
}

// staleWarning returns the Warning text for a cached tag that the upstream did not confirm.
func staleWarning(u *upstreamConfig, err error, confirmed time.Time) string {
	why := u.Host + " cannot be reached"
	switch {
	case errors.Is(err, errNewImageFails):
		why = "the tag's new image cannot be downloaded from " + u.Host
	case errors.Is(err, errUnrecorded):
		why = "the mesh cannot record the tag's new image now"
	case errors.Is(err, errMeshFails):
		why = "this node is disconnected from the mesh"
	case errors.Is(err, oci.ErrManifestUnknown), errors.Is(err, oci.ErrNameUnknown):
		why = u.Host + " no longer has this tag"
	case isNarrowRefusal(err):
		why = SummarizeError(err)
	case errors.Is(err, oci.ErrDenied):
		why = u.Host + " does not let this registry read it"
	case errors.Is(err, oci.ErrTooManyRequests):
		why = u.Host + " is rate-limiting or overloaded"
	}
	if confirmed.IsZero() {
		return why + "; when this cached copy was last checked is not known"
	}
	return why + "; this cached copy was last checked " + time.Since(confirmed).Round(time.Second).String() + " ago"
}
