package prefetch

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"strings"
	"sync"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/backoff"
)

const (
	defaultFollowInterval = 10 * time.Minute
	// tagsPerInterval stretches the interval of a pin whose tag lists are long, since they cost a request
	// per page and may cross a link: each such number of tags adds one interval.
	tagsPerInterval = 10_000
	// parallelFollows keeps an upstream that hangs from delaying the pins of all others.
	parallelFollows = 4
	// parallelTagFollows is higher, because a list has a rule for each image, and such a check asks for only one tag.
	parallelTagFollows = 32
)

// follower checks the pins on mirrored names at their upstreams, while this node is the Raft leader.
type follower struct {
	*Service

	mu        sync.Mutex
	schedules map[followRule]followSchedule
	epoch     int // counts the calls of makeAllDue, so that a check which is running stays due
}

// followSchedule is the leader's record of the last check of a rule. A new leader has none, and
// checks at once.
type followSchedule struct {
	due         time.Time
	epoch       int           // follower.epoch when the check began
	backoff     time.Duration // 0 after a success
	fingerprint string        // of the rule's tags in the mesh after the check
	checked     map[digest.Digest]bool
	cursor      int
}

func (r followRule) task() task {
	kind := taskFollow
	if r.tag != "" && !strings.Contains(r.repo+r.tag, "*") {
		kind = taskFollowTag
	}
	return task{kind: kind, repo: r.repo, tag: r.tag, platform: r.platform}
}

// makeAllDue makes every rule due, because an upstream's settings have changed.
func (f *follower) makeAllDue() {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.epoch++
}

// scheduleOf returns the schedule of a rule, marked with the current epoch.
func (f *follower) scheduleOf(rule followRule) (s followSchedule, isDue bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	s = f.schedules[rule]
	isDue = s.epoch != f.epoch || !time.Now().Before(s.due)
	s.epoch = f.epoch
	return s, isDue
}

// enqueueDue enqueues the rules whose check is due, and forgets the schedules of removed pins.
func (f *follower) enqueueDue() {
	set, err := f.currentPins()
	if err != nil {
		return // the scan reports it
	}
	isLeader := f.cfg.IsLeader()
	f.mu.Lock()
	maps.DeleteFunc(f.schedules, func(rule followRule, _ followSchedule) bool {
		_, exists := set.followed[rule]
		return !exists || !isLeader
	})
	f.mu.Unlock()
	for rule := range set.followed {
		if _, isDue := f.scheduleOf(rule); isLeader && isDue {
			f.queue.addAfter(rule.task(), time.Millisecond, maxRepoEvents) // unlike add, it ends no back-off
		}
	}
}

// checkUpstreamIfDue handles both kinds of follow task. It checks the rule against its upstream if that is due, or if
// the rule's tags in the mesh have changed, as when a client has pulled a new tag. A failed check does not
// fail the task: the rule's schedule retries it, with a back-off that is capped at the check interval.
func (f *follower) checkUpstreamIfDue(ctx context.Context, t task, _ bool) error {
	set, err := f.currentPins()
	if err != nil {
		return err
	}
	rule := followRule{t.repo, t.tag, t.platform}
	p, exists := set.followed[rule]
	if !exists || !f.cfg.IsLeader() {
		return nil
	}
	stored, err := f.storedTags(ctx, p)
	schedule, isDue := f.scheduleOf(rule)
	last := set.outcomes[rule.rowID()]
	if err != nil || stored == nil || (!isDue && (last.NeedsSync || stored.fingerprint() == schedule.fingerprint)) {
		return err
	}
	if schedule.checked == nil && !last.IsIncomplete && stored.fingerprint() == last.Fingerprint {
		schedule.checked = stored.images() // an earlier leader has fetched them
	}
	check := upstreamCheck{cfg: &f.cfg, pin: p, stored: stored, checked: schedule.checked, cursor: schedule.cursor}
	checkErr := check.run(ctx)
	if stored, err = f.storedTags(ctx, p); err != nil {
		return err
	}
	outcome := last.withCheckResult(&check, checkErr)
	if outcome.IsIncomplete || outcome.NeedsSync {
		if outcome.Contents, err = f.fingerprintContents(ctx, p); err != nil {
			return err
		}
	}
	if outcome != last {
		if err := f.storeOutcome(ctx, rule, outcome); err != nil {
			return err
		}
	}
	schedule.fingerprint = stored.fingerprint()
	// Without any tag, the pin was probably added just before its image is pushed.
	hasTag := len(stored) > 0 || check.waitingTag != ""
	isSettled := errors.Is(checkErr, errTooManyTags) || (outcome.Failure == "" && outcome.Fingerprint == schedule.fingerprint && hasTag)
	f.reschedule(rule, schedule, &check, stored, isSettled)
	return nil
}

// reschedule stores the schedule of a rule after its check. stored has the rule's tags in the mesh.
func (f *follower) reschedule(rule followRule, s followSchedule, check *upstreamCheck, stored taggedImages, isSettled bool) {
	interval := cmp.Or(f.cfg.FollowInterval, defaultFollowInterval) * time.Duration(1+check.listedTags/tagsPerInterval)
	s.backoff = backoff.Exponential{First: f.retryDelay(), Max: interval}.Next(s.backoff)
	if isSettled {
		s.backoff = 0
	}
	s.due = time.Now().Add(cmp.Or(s.backoff, interval))
	s.cursor = check.cursor
	s.checked = check.verified
	for d := range stored.images() {
		if check.checked[d] {
			s.checked[d] = true
		}
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	f.schedules[rule] = s
}
