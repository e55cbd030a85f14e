package scan

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"slices"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/client"
	"github.com/flotilla-registry/flotilla/api/scanresult"
	"github.com/flotilla-registry/flotilla/internal/backoff"
)

const (
	pollInterval  = 2 * time.Second
	maxRetryDelay = time.Minute
	// refreshInterval is how often a watcher updates the database, retries failed scans and drops the images that are gone.
	refreshInterval = time.Hour
	// followUpDelay is when one more round follows a change or a first failure. The layers of a mirrored image arrive after
	// its tag, and a node that restarts makes a scan fail.
	followUpDelay = time.Minute
	// Each save stores the whole result, so the pause after it grows with the size: 90 s for each MB is under 1 GB a day.
	minSaveDelay     = 10 * time.Second
	saveDelayPerByte = 90 * time.Microsecond
)

// watcher runs a job in rounds. The tag history only starts a round, and the mesh's targets say what to scan. So a missed
// change costs nothing but time.
type watcher struct {
	*job
	printSummary func() error
	reloadLogin  func() error

	position   uint64 // the number of the newest change that was seen
	isRoundDue bool
	refreshAt  time.Time
	followUpAt time.Time // zero if none is planned

	queued  map[digest.Digest]bool      // planned, but not yet scanned
	retryAt map[digest.Digest]time.Time // for each manifest that was attempted since the last refresh

	isSaveWanted bool
	savedAt      time.Time
	nextSaveAt   time.Time // the earliest time for the next save
}

// watch runs until ctx ends, and then saves what it has scanned.
func (w *watcher) watch(ctx context.Context) error {
	if err := w.awaitLogin(ctx); err != nil {
		return err
	}
	saveCtx, cancel := newSaveContext(ctx)
	defer cancel()
	w.savedAt = time.Now()
	var retryDelay time.Duration
	for ctx.Err() == nil {
		err := w.runDueWork(ctx)
		if client.StatusCode(err) == http.StatusUnauthorized {
			if err := w.reloadLogin(); err != nil {
				w.warn(err)
			}
		}
		if err != nil {
			retryDelay = w.backOff(ctx, err, retryDelay)
			continue
		}
		retryDelay = 0
		if !w.isRoundDue {
			backoff.Sleep(ctx, pollInterval)
		}
	}
	if w.targets == nil || !w.store.hasChanges() { // without targets, no round has begun
		return nil
	}
	return w.save(saveCtx)
}

// awaitLogin waits for a mesh that is not up yet, and returns any error that waiting would not cure.
func (w *watcher) awaitLogin(ctx context.Context) error {
	var retryDelay time.Duration
	for {
		_, err := w.fetchTargets(ctx)
		if err == nil || ctx.Err() != nil {
			return nil
		}
		if !isTransient(err) {
			return err
		}
		retryDelay = w.backOff(ctx, err, retryDelay)
	}
}

// isTransient reports whether err is that of a node that is down or not ready, rather than of a flag or a setting.
func isTransient(err error) bool {
	status := client.StatusCode(err)
	if proxied, ok := errors.AsType[*client.HTTPError](err); ok {
		status = proxied.StatusCode
	}
	_, isNetworkError := errors.AsType[*net.OpError](err)
	return isNetworkError || errors.Is(err, io.EOF) || errors.Is(err, context.DeadlineExceeded) ||
		status >= http.StatusInternalServerError || status == http.StatusTooManyRequests
}

// backOff reports err, waits for the delay that follows last, and returns that delay.
func (w *watcher) backOff(ctx context.Context, err error, last time.Duration) time.Duration {
	delay := backoff.Exponential{First: pollInterval, Max: maxRetryDelay}.Next(last)
	if ctx.Err() == nil {
		w.warn(fmt.Errorf("%w; trying again in %s", err, delay))
	}
	backoff.Sleep(ctx, delay)
	return delay
}

// runDueWork reads the history before the targets, so that a push between the two starts another round.
func (w *watcher) runDueWork(ctx context.Context) error {
	if err := w.checkTriggers(ctx); err != nil {
		return err
	}
	var err error
	if w.isRoundDue {
		err = w.runRound(ctx)
	}
	if err == nil {
		err = w.saveIfDue(ctx)
	}
	if err != nil {
		w.isRoundDue = true
	}
	return err
}

// checkTriggers sets isRoundDue if the history or the time calls for a round.
func (w *watcher) checkTriggers(ctx context.Context) error {
	hasChanged, err := w.pollHistory(ctx)
	switch now := time.Now(); {
	case hasChanged:
		w.isRoundDue = true
		w.followUpAt = now.Add(followUpDelay)
	case !w.followUpAt.IsZero() && !now.Before(w.followUpAt):
		w.isRoundDue = true
		w.followUpAt = time.Time{}
	case !now.Before(w.refreshAt):
		w.isRoundDue = true
	}
	return err
}

// pollHistory reports whether anything but the result may have changed since the last call. That includes a history that
// lacks the last position, as after a restore.
func (w *watcher) pollHistory(ctx context.Context) (hasChanged bool, _ error) {
	history, err := w.client.History(ctx, client.HistoryQuery{Limit: 1})
	if err != nil || readPosition(history) == w.position {
		return false, err
	}
	history, err = w.client.History(ctx, client.HistoryQuery{Limit: historyLimit})
	if err != nil {
		return false, err
	}
	added := slices.IndexFunc(history.Changes, func(c admin.TagChange) bool { return c.Number == w.position })
	w.position = readPosition(history)
	if added < 0 || w.store == nil {
		return true, nil
	}
	return slices.ContainsFunc(history.Changes[:added], func(c admin.TagChange) bool { return c.Repository != w.store.repo }), nil
}

func readPosition(history admin.HistoryList) uint64 {
	if len(history.Changes) == 0 {
		return 0
	}
	return history.Changes[0].Number
}

func (w *watcher) runRound(ctx context.Context) error {
	w.isRoundDue = false
	list, err := w.fetchTargets(ctx)
	if err != nil {
		return err
	}
	if err := w.syncStore(ctx, list); err != nil {
		return err
	}
	if !time.Now().Before(w.refreshAt) {
		if err := w.prepareScanner(ctx); err != nil {
			return err
		}
		w.store.dropped = w.findGoneImages(ctx, list)
		w.retryAt = map[digest.Digest]time.Time{}
		w.refreshAt = time.Now().Add(refreshInterval)
	}
	arrivals, backlog := w.planRound(list.Targets)
	err = w.scanRound(ctx, arrivals, backlog)
	w.mergeScans()
	w.summary.Waiting += len(w.queued)
	w.bar.Clear()
	return errors.Join(err, w.printSummary())
}

// syncStore loads the result if another run or a restore has replaced it. A store with unsaved changes stays, because its
// save merges the other result.
func (w *watcher) syncStore(ctx context.Context, list admin.ScanTargets) error {
	if s := w.store; s != nil {
		hasSameSettings := s.repo == list.Scanning.Repository && s.robot == list.Scanning.Robot && s.isOpen == list.Open
		if hasSameSettings && (s.taggedDigest == list.Result || s.hasChanges()) {
			return nil
		}
		if s.isOpen && !list.Open { // the scanner has pulled without the password so far
			if err := w.reloadLogin(); err != nil {
				return err
			}
		}
	}
	if err := w.openStore(ctx, list); err != nil {
		return err
	}
	w.reset = false
	return nil
}

// planRound returns the unscanned manifests that have appeared since the previous round, and the others that are due.
func (w *watcher) planRound(targets []admin.ScanTarget) (arrivals, backlog []digest.Digest) {
	previous := w.targets
	due := w.planScans(targets, func(d digest.Digest) bool { return w.queued[d] || w.isDue(d) })
	w.rescan = false // queued carries it over to later rounds
	w.queued = map[digest.Digest]bool{}
	for _, d := range due {
		switch isNew := w.isNew(d); {
		case !isNew && time.Now().Before(w.retryAt[d]):
			w.summary.Waiting++
			continue
		case isNew && previous != nil && previous[d] == nil:
			arrivals = append(arrivals, d)
		default:
			backlog = append(backlog, d)
		}
		w.queued[d] = true
	}
	return arrivals, backlog
}

func (w *watcher) isNew(d digest.Digest) bool { return w.store.result.Images[d].AttemptedAt.IsZero() }

// scanRound scans all arrivals, and then the backlog until the next round is due. It scans at least one image of the
// backlog, so that steady pushes cannot stall it.
func (w *watcher) scanRound(ctx context.Context, arrivals, backlog []digest.Digest) error {
	queue := slices.Concat(arrivals, backlog)
	for n, d := range queue {
		if w.isRoundDue && n > len(arrivals) {
			return nil
		}
		outcome, isInterrupted := w.scanAndLog(ctx, queue, n)
		if isInterrupted {
			return context.Cause(ctx)
		}
		w.recordAttempt(d, outcome)
		isLastNew := w.isNew(d) && (n+1 == len(queue) || !w.isNew(queue[n+1]))
		if n+1 == len(arrivals) || isLastNew || time.Since(w.savedAt) >= saveInterval {
			w.isSaveWanted = true
		}
		// An outage ends the round here, before it makes all remaining scans fail.
		if err := w.checkTriggers(ctx); err != nil {
			return err
		}
		if err := w.saveIfDue(ctx); err != nil {
			return err
		}
	}
	w.isSaveWanted = true
	return nil
}

// recordAttempt keeps a manifest out of the rounds until the next refresh, or until the follow-up after its first failure.
func (w *watcher) recordAttempt(d digest.Digest, outcome scanresult.Image) {
	delete(w.queued, d)
	w.retryAt[d] = w.refreshAt
	if hasScannerFailed(outcome) && !hasScannerFailed(w.store.result.Images[d]) {
		w.followUpAt = time.Now().Add(followUpDelay)
		w.retryAt[d] = w.followUpAt
	}
}

func (w *watcher) saveIfDue(ctx context.Context) error {
	if !w.isSaveWanted || time.Now().Before(w.nextSaveAt) {
		return nil
	}
	before := w.store.taggedDigest
	err := w.save(ctx)
	w.savedAt = time.Now()
	w.isSaveWanted = err != nil
	if err != nil || w.store.taggedDigest != before {
		w.nextSaveAt = w.savedAt.Add(computeSaveDelay(w.store.pushedSize))
	}
	return err
}

func computeSaveDelay(size int) time.Duration {
	return max(minSaveDelay, time.Duration(size)*saveDelayPerByte)
}
