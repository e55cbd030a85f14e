package edge

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"math"
	"slices"
	"sync/atomic"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/backoff"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/mirror"
)

const (
	// recheckInterval is the time between passes that need no retry. They find lost blobs and expired
	// images, and cost the link nothing. It is also the longest delay for an image that the centre lacks.
	recheckInterval = time.Hour
	// upkeepInterval is how often the used bytes are stored, the disk is relieved for other writes, and
	// the tags are compared with the list.
	upkeepInterval = time.Minute
)

var (
	errNoContact = errors.New("the centre has not answered since this node started")
	errOffline   = errors.New("the upstream * is offline, so clients may push and tags are not syncing from the centre: run flotilla upstream online '*'")
	errNotPoller = errors.New("only the node that polls the centre downloads within the site's limits")
	errRevoked   = errors.New("the centre rejects this site's credential")
	errMetered   = waitError{sitelist.ReasonMetered, "the link is metered again"}
)

// copyState is the progress of the copies.
type copyState struct {
	schedule schedule
	running  *pass // nil between passes
	// outcome is that of the last finished pass, which applied the list outcomeHash.
	outcome     ApplyResult
	outcomeErr  error
	outcomeHash string
	// retryBegan is set while running repeats a pass that has failed.
	retryBegan time.Time
}

// conditions is everything whose change interrupts a pass.
type conditions struct {
	hash      string
	hold      hold
	losses    int
	blockedBy error
	// bulkBlockedBy is why only the groups that fit into the rest of the budget may be copied. It is nil if blockedBy is not.
	bulkBlockedBy error
	rate          int64
	isScarce      bool // the link has a rate or a budget

	isUnmetered bool
	linkRules   string
	grace       time.Duration
	withdrawals int
	directives  string
}

// hasSameLimits reports whether the copier that was opened under c may go on under next.
func (c conditions) hasSameLimits(next conditions) bool {
	isOpen := c.blockedBy == nil && next.blockedBy == nil
	isSameLink := c.isUnmetered == next.isUnmetered && c.linkRules == next.linkRules
	return isOpen && isSameLink && c.bulkBlockedBy == next.bulkBlockedBy && c.rate == next.rate && c.isScarce == next.isScarce
}

// mayAskCentre reports whether a pass may send requests, if only for the groups that are exempt from the limits.
func (c conditions) mayAskCentre() bool { return c.blockedBy == nil || isLimit(c.blockedBy) }

// copyLoop is the state of runCopies.
type copyLoop struct {
	*follower
	conditions conditions   // of the running or the last pass
	copier     CentreCopier // outlasts a pass that a new list interrupts, and so do its downloads
	cancel     func()       // nil unless a pass is running
	waits      *linkWaits   // of the running or the last pass
	done       chan error   // receives the result of the running pass

	reserve atomic.Pointer[budgetReserve] // of the running or the last pass; may be nil
	tried   map[digest.Digest]bool        // the blobs that have had their trial in this reserve

	retries         retryDelays
	due             time.Time // of the next pass
	seenRevision    uint64    // of the ledger after the last pass; an import changes it
	seenReconnects  int
	neededRoom      int64  // the room at which a group that did not fit is tried again; 0 if all did
	awaitsWithdrawn bool   // a group that did not fit is tried again once Disk.HasWithdrawnDownload is false
	roomRetryHash   string // the list for which a group that seemed to fit has had its early retry
}

// runCopies runs a pass whenever the list or the conditions change, and retries failed passes.
func (f *follower) runCopies(ctx context.Context) {
	ctx = metadata.WithActor(ctx, actor)
	c := &copyLoop{follower: f, done: make(chan error, 1), tried: map[digest.Digest]bool{}}
	defer f.cfg.KeepPartials(nil)
	defer c.closeCopier()
	defer c.interruptPass()
	tick := time.NewTicker(f.cfg.Second)
	upkeep := time.NewTicker(f.scale(upkeepInterval))
	defer tick.Stop()
	defer upkeep.Stop()
	for {
		next := c.readConditions()
		isOutdated := next != c.conditions || c.waits.hasExpired(c.clock.now()) || c.stopTrial()
		if next.hash != "" && (isOutdated || (c.cancel == nil && c.isPassDue())) {
			c.startPass(ctx, next)
		}
		select {
		case <-ctx.Done():
			return
		case err := <-c.done:
			c.finishPass(ctx, err)
		case <-upkeep.C:
			c.saveUsage(ctx)
			c.deleteEndedLease(ctx)
			c.pruneIfDiskFull(ctx)
			if c.cancel == nil && c.hasChangedTag() {
				c.due = time.Time{}
			}
		case <-tick.C:
		case <-f.wakeCopy:
		}
	}
}

// readConditions returns the conditions under which a pass would run now. It also updates the schedule from
// the stored list.
func (c *copyLoop) readConditions() conditions {
	stored := c.storedScope()
	limits := stored.List.Settings
	c.mu.Lock()
	if c.schedule.location == nil || c.schedule.Settings != limits || c.schedule.siteName != c.as.name {
		c.schedule = newSchedule(limits, c.as.name)
	}
	c.mu.Unlock()

	isUnmetered := c.isUnmetered()
	next := conditions{
		hash: stored.List.Hash, hold: stored.Hold, losses: stored.Losses,
		blockedBy: c.checkMayCopy(), rate: limits.Rate, isScarce: isMetered(limits),
		isUnmetered: isUnmetered, linkRules: stored.List.HashLinkRules(),
		grace: gracePeriod(stored.List), withdrawals: stored.Withdrawals, directives: stored.List.Directed().Hash,
	}
	if next.blockedBy == nil {
		next.bulkBlockedBy = c.checkMayCopyBulk()
	}
	if isUnmetered { // isScarce stays, because the lease may end in the middle of a download
		next.rate = 0
	}
	return next
}

// readSchedule returns the schedule of the stored list.
func (f *follower) readSchedule() schedule {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.schedule
}

// checkMayCopyBulk returns an error if only the reserve of the budget is left.
func (f *follower) checkMayCopyBulk() error {
	if f.isUnmetered() {
		return nil
	}
	return f.readSchedule().checkBulkOpen(f.clock.now(), f.usedOfBudget())
}

// checkMayCopy returns why the site must not download now, or nil. It waits for the first contact,
// because the stored list may be outdated and this machine's clock wrong.
func (f *follower) checkMayCopy() error {
	f.mu.Lock()
	hasContact := !f.lastContact.IsZero()
	isRevoked := f.isRevoked
	schedule := f.schedule
	f.mu.Unlock()
	switch _, isOffline := f.cfg.Mirror.HasCentre(); {
	case isOffline:
		return errOffline
	case isRevoked:
		return errRevoked
	case !hasContact:
		return errNoContact
	case f.isUnmetered():
		f.usedToday() // so that the meter learns of the lease before its first bytes
		return nil
	}
	return schedule.checkOpen(f.clock.now(), f.usedOfBudget())
}

// IsMetered reports whether the link to the centre has a rate or a budget, so that every byte counts.
func (s *Site) IsMetered() bool { return isMetered(s.storedScope().List.Settings) }

func isMetered(limits sitelist.Settings) bool { return limits.Rate > 0 || limits.Budget > 0 }

// BackgroundLimits returns the bytes per second, or 0, at which this node may download unlisted blobs that no client
// waits for, or the reason why it must not now. Only the poller knows what is left of the limits.
func (s *Site) BackgroundLimits() (rate int64, err error) {
	limits := s.storedScope().List.Settings
	if (limits.Rate == 0 && limits.Budget == 0 && limits.Window == "") || s.isUnmetered() {
		return 0, nil
	}
	s.mu.Lock()
	f := s.follower
	s.mu.Unlock()
	if f == nil {
		return 0, errNotPoller
	}
	return limits.Rate, cmp.Or(f.checkMayCopy(), f.checkMayCopyBulk())
}

// budgetLeft implements mirror.ListLimits.BudgetLeft.
func (f *follower) budgetLeft() int64 {
	schedule, used := f.readSchedule(), f.usedOfBudget()
	switch {
	case schedule.PeriodBudget() == 0, f.isUnmetered():
		return math.MaxInt64
	case used < schedule.BulkBudget():
		return schedule.BulkBudget() - used
	}
	return schedule.PeriodBudget() - used
}

// usedOfBudget returns the bytes that count against the budget of the day or month.
func (f *follower) usedOfBudget() int64 { return f.usedToday() + f.usedBeforeToday() }

// usedBeforeToday returns what the earlier days of its month have used of a monthly budget.
func (f *follower) usedBeforeToday() int64 {
	schedule := f.readSchedule()
	if schedule.MonthlyBudget == 0 {
		return 0
	}

	now := f.clock.now()
	first, _ := schedule.BudgetPeriod(now.In(schedule.location))
	return f.usage.sumEarlierDays(first, schedule.day(now))
}

// usedToday returns today's bytes on a metered link.
func (f *follower) usedToday() int64 {
	f.mu.Lock()
	defer f.mu.Unlock() // keeps concurrent readings of the counter in order
	f.observeOwnBytes()
	if f.schedule.location == nil {
		return 0
	}
	day := f.schedule.day(f.clock.now())
	if f.lastContact.IsZero() { // a wrong clock must not renew the budget
		return f.usage.readDailyTotal(day)
	}
	return f.usage.accrueDailyTotal(day)
}

func (c *copyLoop) isPassDue() bool {
	c.mu.Lock()
	isBack := c.reconnects != c.seenReconnects && hasReason(c.outcome, sitelist.ReasonError)
	c.mu.Unlock()
	view := c.cfg.Applier.cfg.Ledger.loadOrLast()
	return isBack || !time.Now().Before(c.due) || view.revision != c.seenRevision || c.hasRoomGrown()
}

// hasChangedTag reports whether a client has moved or removed a tag that the last pass left complete.
func (c *copyLoop) hasChangedTag() bool {
	view := c.cfg.Applier.cfg.Ledger.loadOrLast()
	if view == nil || view.Scopes[""] == nil {
		return false
	}
	isIncomplete := map[sitelist.Name]bool{}
	c.mu.Lock()
	for _, tag := range c.outcome.Incomplete {
		isIncomplete[sitelist.Name{Repo: tag.Repo, Tag: tag.Tag}] = true
	}
	c.mu.Unlock()
	allowed, _ := view.splitAllowedAndHeld(ApplyOptions{})
	return slices.ContainsFunc(allowed, func(image sitelist.Image) bool {
		d, err := c.cfg.Applier.readTag(image.Name())
		return err == nil && d != image.Digest && !image.IsBlocked() && !isIncomplete[image.Name()]
	})
}

func hasReason(result ApplyResult, reason sitelist.Reason) bool {
	return slices.ContainsFunc(result.Incomplete, func(tag IncompleteTag) bool { return tag.Reason == reason })
}

// startPass interrupts the running pass, if any, and starts a new pass under the conditions next.
func (c *copyLoop) startPass(ctx context.Context, next conditions) {
	c.interruptPass()
	isRetry := next == c.conditions
	if !isRetry {
		c.retries = retryDelays{}
	}
	if !c.conditions.hasSameLimits(next) || c.reserve.Load().listTrial() != nil { // no trial outlasts its pass
		c.closeCopier()
		c.saveUsage(ctx)
	}
	if next.isUnmetered != c.conditions.isUnmetered {
		c.cfg.Log.Info("the kind of the link to the centre has changed", "unmetered", next.isUnmetered)
	}
	c.conditions = next
	c.waits = &linkWaits{isUnmetered: next.isUnmetered}
	from := source{costs: c.costs, blockedBy: next.blockedBy, now: c.clock.now, isClockUnknown: errors.Is(next.blockedBy, errNoContact)}
	from.isFrozen = errors.Is(next.blockedBy, errOffline)
	if c.copier == nil && next.mayAskCentre() {
		from.blockedBy = cmp.Or(c.openCopier(next), next.blockedBy)
	}
	from.copier = c.copier
	from.centre = c.copier
	from.keepPartials = c.cfg.KeepPartials
	from.waits = c.waits
	if next.bulkBlockedBy != nil && from.blockedBy == nil {
		from.reserve = newBudgetReserve(c.budgetLeft(), c.measurePartials(), next.bulkBlockedBy)
		from.reserve.tried = maps.Clone(c.tried)
		from.reserve.isNew = c.listNewRepositories()
		from.reserve.budget = c.readSchedule().PeriodBudget()
	} else {
		clear(c.tried)
	}
	c.reserve.Store(from.reserve)
	p, err := c.cfg.Applier.newPass(ctx, ApplyOptions{}, from)
	c.mu.Lock()
	c.running, c.retryBegan, c.seenReconnects = p, time.Time{}, c.reconnects
	if isRetry {
		c.retryBegan = time.Now()
	}
	c.mu.Unlock()
	ctx, c.cancel = context.WithCancel(ctx)
	go func() { // interruptPass or runCopies receives the result
		if err == nil {
			err = p.run(ctx)
		}
		c.done <- err
	}()
}

// measurePartials returns the bytes that have arrived of unfinished downloads.
func (c *copyLoop) measurePartials() map[digest.Digest]int64 {
	if c.cfg.PartialSizes == nil {
		return nil
	}
	return c.cfg.PartialSizes()
}

// interruptPass cancels the running pass, and waits for it.
func (c *copyLoop) interruptPass() {
	if c.cancel == nil {
		return
	}
	c.mu.Lock()
	if p := c.running; p != nil { // the errors of the cancellation are no reasons to report
		c.outcome = p.snapshot()
		c.outcomeErr = nil
		c.outcomeHash = p.list.Hash
		c.running = nil
	}
	c.mu.Unlock()
	c.cancel()
	<-c.done
	if c.copier != nil {
		c.copier.KeepOnly(nil)
	}
	c.cancel = nil
}

// openCopier opens the copier for a pass. One that begins beyond the limits ignores them, because the pass
// uses it only for exempt groups.
func (c *copyLoop) openCopier(under conditions) (err error) {
	allow := func() error {
		err := c.checkMayCopy()
		switch {
		case under.isUnmetered && !c.isUnmetered(): // the next pass continues what a metered link allows
			return errMetered
		case under.blockedBy != nil && (err == nil || isLimit(err)):
			return nil
		case err == nil && under.bulkBlockedBy == nil: // the next pass continues the downloads that fit
			return c.checkMayCopyBulk()
		case err == nil:
			return c.reserve.Load().checkTrial(c.budgetLeft)
		}
		return err
	}
	c.copier, err = c.cfg.NewCopier(mirror.ListLimits{
		Rate: under.rate, Allow: allow, PrefersDeltas: under.isScarce, Borrowed: c.centre.connections,
		FindManifest: c.findManifest, RequestManifests: c.requestManifests, NewRepositories: c.listNewRepositories(),
		BudgetLeft: c.budgetLeft,
	})
	return err
}

// listNewRepositories returns mirror.ListLimits.NewRepositories.
func (c *copyLoop) listNewRepositories() map[string]bool {
	view := c.cfg.Applier.cfg.Ledger.loadOrLast()
	if view == nil {
		return nil
	}

	isNew := maps.Clone(view.repos)
	for key, t := range view.Tags {
		if t.Current.Digest != "" {
			delete(isNew, parseName(key).Repo)
		}
	}
	return isNew
}

func (c *copyLoop) closeCopier() {
	if c.copier != nil {
		c.copier.Close()
		c.copier = nil
		c.centre.connections.closeLent()
	}
}

// finishPass publishes the outcome of the pass that has ended with err, and schedules the next.
func (c *copyLoop) finishPass(ctx context.Context, err error) {
	c.cancel()
	c.cancel = nil
	if errors.Is(err, errSuperseded) || ctx.Err() != nil {
		c.due = time.Time{}
		return
	}
	if c.storedScope().List.Hash == c.conditions.hash {
		c.closeCopier()
	}
	c.mu.Lock()
	p := c.running
	c.mu.Unlock()
	var outcome ApplyResult
	hash, isRoomMade := c.conditions.hash, false
	c.neededRoom = 0
	c.awaitsWithdrawn = false
	if p != nil {
		outcome, hash, isRoomMade = p.snapshot(), p.list.Hash, c.makeRoomFor(ctx, p)
	}
	c.logFailure(outcome, err)
	c.mu.Lock()
	c.running = nil
	c.outcome = outcome
	c.outcomeErr = err
	c.outcomeHash = hash
	c.mu.Unlock()
	isTrialOver := c.finishTrial(outcome)
	delay := recheckInterval
	switch {
	case isRoomMade, isTrialOver:
		delay = 0
	case err != nil, hasReason(outcome, sitelist.ReasonError) && c.conditions.mayAskCentre():
		delay = c.retries.next(maxRetryDelay)
	case hasReason(outcome, sitelist.ReasonMissingAtCentre), hasReason(outcome, sitelist.ReasonBlocked), p != nil && p.hasFailedToMend:
		delay = c.retries.next(recheckInterval)
	}
	c.due, c.seenRevision = time.Now().Add(c.scale(delay)), c.cfg.Applier.cfg.Ledger.loadOrLast().revision
	c.saveUsage(ctx)
	backoff.Wake(c.wakeReport)
}

// logFailure logs why a pass is incomplete, unless the previous pass was incomplete for the same reason.
func (c *copyLoop) logFailure(outcome ApplyResult, err error) {
	reason, message := summarizeOutcome(outcome, err)
	c.mu.Lock()
	lastReason, _ := summarizeOutcome(c.outcome, c.outcomeErr)
	c.mu.Unlock()
	if reason != "" && reason != sitelist.ReasonStaged && reason != lastReason {
		c.cfg.Log.Info("the site does not have all listed images", "reason", reason, "details", message)
	}
}

func (c *copyLoop) saveUsage(ctx context.Context) {
	c.usedToday()
	if err := c.usage.save(ctx, c.readSchedule().PeriodBudget()-c.usedBeforeToday()); err != nil && ctx.Err() == nil {
		c.cfg.Log.Info("could not store today's byte count", "error", err)
	}
}
