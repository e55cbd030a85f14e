package archivecmd

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"sync"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/client"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/archive"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-registry/flotilla/internal/backoff"
)

const (
	bucketPollInterval = 2 * time.Second
	// maxSaveRetryDelay is short, because full disks refuse pushes until a save succeeds.
	maxSaveRetryDelay = 30 * time.Second
	// maxLossCheckDelay is the longest pause before the save that follows a new loss. It limits the saves while a server
	// keeps losing objects.
	maxLossCheckDelay = 2 * time.Minute
	// pollWarningInterval is the time between two warnings while polls fail.
	pollWarningInterval = time.Minute
)

// saveWatcher is the loop of bucket save --watch. It polls also during a save and a back-off, because pushes wait for room
// only while the mesh hears from a saver.
type saveWatcher struct {
	interval time.Duration
	poll     func(context.Context, admin.BucketSaverState) (admin.BucketStatus, error)
	save     func(admin.BucketStatus) (isCommitted bool, err error)
	warn     func(text string)

	state      admin.BucketSaverState
	retryDelay time.Duration
	nextSaveAt time.Time         // the earliest time of a save that the disks do not need
	lastPlace  bucketPlace       // of the last poll
	lastUsage  admin.BucketUsage // before the last snapshot; while it stays the same, another one would free nothing

	checkDelay time.Duration // the pause between the saves for which needsCheck asks
	lastEnd    time.Time     // of the last save
	hadExpiry  bool          // the last save has begun with an unchecked expiry
}

// bucketPlace is what a move changes.
type bucketPlace struct{ url, endpoint string }

// notePlace reports whether the bucket has moved since the last poll. Its copy may lack the newest snapshot.
func (w *saveWatcher) notePlace(status admin.BucketStatus) (hasMoved bool) {
	last := w.lastPlace
	w.lastPlace = bucketPlace{status.URL, status.Endpoint}
	return last.url != "" && last != w.lastPlace
}

// watch runs until ctx ends, or until an error that waiting cannot cure.
func (w *saveWatcher) watch(ctx context.Context) error {
	w.state = admin.BucketSaverReady
	var warnedAt time.Time
	wasAccepted := false // after that, a refusal may only mean that the secret is being replaced
	for {
		status, err := w.poll(ctx, w.state)
		wasAccepted = wasAccepted || err == nil
		if err == nil && status.ReplaceableBlobs == 0 { // the next faulty object is another one, although the count is the same
			w.lastUsage.ReplaceableBlobs = 0
		}

		switch {
		case err != nil:
		case status.URL == "":
			err = errNoBucket
		case w.notePlace(status), w.isDue(status):
			err = w.saveAndReschedule(ctx, status)
		}
		switch {
		case ctx.Err() != nil:
			return nil
		case isUsageError(err), !wasAccepted && isRefusedLogin(err):
			return err
		case err != nil && time.Since(warnedAt) >= pollWarningInterval:
			w.warn(fmt.Sprintf("%v; waiting", err))
			warnedAt = time.Now()
		}
		if !backoff.Sleep(ctx, min(bucketPollInterval, w.interval)) {
			return nil
		}
	}
}

// needsCheck reports whether a save may find further losses, bring a lost blob back, or refute an announced expiry.
func needsCheck(status admin.BucketStatus) bool {
	return status.HasUncheckedLoss || status.HasUncheckedExpiry || status.LostBlobs > 0
}

// limitCheckDelay keeps a blob that was lost long ago from delaying the reaction to a new finding.
func (w *saveWatcher) limitCheckDelay(status admin.BucketStatus) time.Duration {
	hasNewExpiry := status.HasUncheckedExpiry && !w.hadExpiry
	if status.HasUncheckedLoss || hasNewExpiry {
		return min(maxLossCheckDelay, w.interval)
	}
	return w.interval
}

func (w *saveWatcher) isDue(status admin.BucketStatus) bool {
	isFailing := w.state == admin.BucketSaverFailing
	hasPaused := time.Since(w.lastEnd) >= min(w.checkDelay, w.limitCheckDelay(status))
	if needsCheck(status) && hasPaused && !isFailing {
		return true
	}

	if time.Now().Before(w.nextSaveAt) {
		return status.IsSaveDue && !isFailing && status.BucketUsage != w.lastUsage
	}
	// The mesh's time of the last save covers other savers and restarts. nextSaveAt covers clocks that differ.
	return status.IsSaveDue || isFailing || status.Failure != "" || time.Since(status.SavedAt).Abs() >= w.interval
}

// saveAndReschedule returns only usage errors, and warns of others.
func (w *saveWatcher) saveAndReschedule(ctx context.Context, status admin.BucketStatus) error {
	began := time.Now()
	isCommitted, err := w.saveWhilePolling(ctx, status)
	if ctx.Err() != nil || isUsageError(err) {
		return err
	}

	w.lastEnd = time.Now()
	if needsCheck(status) {
		w.checkDelay = backoff.Exponential{First: bucketPollInterval, Max: w.limitCheckDelay(status)}.Next(w.checkDelay)
	} else {
		w.checkDelay = 0
	}
	w.hadExpiry = status.HasUncheckedExpiry

	w.state = admin.BucketSaverReady
	if isCommitted {
		w.lastUsage = status.BucketUsage
	}
	delays := backoff.Exponential{First: bucketPollInterval, Max: maxSaveRetryDelay}
	switch {
	case err == nil:
		w.retryDelay = 0
		w.nextSaveAt = began.Add(w.interval)
		return nil
	case archive.IsLocked(err): // another saver does the work
		return nil
	case isCommitted: // each attempt adds a snapshot
		delays.Max = w.interval
	default:
		w.state = admin.BucketSaverFailing
	}
	w.retryDelay = delays.Next(w.retryDelay)
	w.nextSaveAt = time.Now().Add(w.retryDelay)
	w.warn(fmt.Sprintf("%v; trying again within %s", err, w.retryDelay))
	return nil
}

func (w *saveWatcher) saveWhilePolling(ctx context.Context, status admin.BucketStatus) (isCommitted bool, err error) {
	var polling sync.WaitGroup
	defer polling.Wait()
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	polling.Go(func() {
		for backoff.Sleep(ctx, bucketPollInterval) {
			_, _ = w.poll(ctx, admin.BucketSaverReady) // the save reports an outage of the mesh
		}
	})
	return w.save(status)
}

func isUsageError(err error) bool {
	_, isUsage := errors.AsType[cli.UsageError](err)
	return isUsage
}

func isRefusedLogin(err error) bool {
	status := client.StatusCode(err)
	return status == http.StatusUnauthorized || status == http.StatusForbidden
}
