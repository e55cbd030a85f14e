package cores

import (
	"context"
	"runtime"
	"runtime/debug"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/opencontainers/go-digest"
)

const (
	// Waiting tasks start in the order in which they would end if each had run from its arrival, at nominalRate bytes per
	// second. An urgent one counts as having arrived urgentLead earlier. So later tasks pass another only for a limited time.
	nominalRate = 128 << 10
	urgentLead  = 10 * time.Minute

	// A task without a core of its own pauses for pauseDuration after each timeSlice of work.
	timeSlice     = 100 * time.Millisecond
	pauseDuration = 4 * timeSlice
	// activityTTL is how long a task counts as using a core after it has called Yield.
	activityTTL = 5 * timeSlice
	// pullTTL is how long a core is left to clients after one has opened a blob.
	pullTTL = 5 * time.Second

	// scarceMemory is the runtime's memory limit, in bytes, below which there are fewer lanes and shorter pipes.
	scarceMemory = 512 << 20
)

// Subject is what a search reads. Two with the same never run at once, so that the second finds the results of the first.
type Subject struct {
	Blob   digest.Digest
	Format string
}

// Task is one step of the work on a delta.
type Task struct {
	Step      Step
	Subject   Subject   // optional
	Size      int64     // bytes of the blob
	ArrivedAt time.Time // when the delta was requested
	IsUrgent  bool
}

// Scheduler decides when each task of a node runs. It is safe for concurrent use, and has no goroutine.
type Scheduler struct {
	countCores     func() int
	isMemoryScarce bool
	lastPull       atomic.Int64 // Unix time in nanoseconds

	mu      sync.Mutex
	lanes   []*lane
	waiting []*Turn
}

// NewScheduler returns a Scheduler for the cores and the memory limit of this process.
func NewScheduler() *Scheduler {
	isMemoryScarce := debug.SetMemoryLimit(-1) < scarceMemory // a negative value only reads the limit
	countCores := func() int { return runtime.GOMAXPROCS(0) }
	return &Scheduler{countCores: countCores, isMemoryScarce: isMemoryScarce, lanes: listLanes(isMemoryScarce)}
}

// Turn is a task's place in the queue, and then in its lane.
type Turn struct {
	scheduler *Scheduler
	task      Task
	started   chan struct{}

	// Scheduler.mu guards the fields below.
	isUrgent   bool
	lastActive time.Time // zero during a pause
	sliceEnd   time.Time
}

// Enqueue adds a task. The caller must End its turn, whether or not that has started.
func (s *Scheduler) Enqueue(task Task) *Turn {
	t := &Turn{scheduler: s, task: task, started: make(chan struct{}), isUrgent: task.IsUrgent}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.waiting = append(s.waiting, t)
	s.dispatch()
	return t
}

// NotePull records that a client reads a blob now.
func (s *Scheduler) NotePull() { s.lastPull.Store(time.Now().UnixNano()) }

// Started returns a channel that is closed once the task may run.
func (t *Turn) Started() <-chan struct{} { return t.started }

// Wait returns nil once the task may run.
func (t *Turn) Wait(ctx context.Context) error {
	select {
	case <-t.started:
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// Expedite makes the task urgent.
func (t *Turn) Expedite() {
	t.scheduler.mu.Lock()
	defer t.scheduler.mu.Unlock()
	if !t.isUrgent {
		t.isUrgent = true
		t.scheduler.dispatch()
	}
}

// HoldsUpUrgent reports whether an urgent task waits that could start in the lane of t.
func (t *Turn) HoldsUpUrgent() bool {
	s := t.scheduler
	s.mu.Lock()
	defer s.mu.Unlock()
	i := slices.IndexFunc(s.lanes, func(l *lane) bool { return l.holder == t })
	if i < 0 {
		return false
	}

	vacated := *s.lanes[i]
	vacated.holder = nil
	return slices.ContainsFunc(s.waiting, func(other *Turn) bool { return other.isUrgent && vacated.admits(other) })
}

// End leaves the queue or the lane. Further calls do nothing.
func (t *Turn) End() {
	s := t.scheduler
	s.mu.Lock()
	defer s.mu.Unlock()
	s.waiting = slices.DeleteFunc(s.waiting, func(other *Turn) bool { return other == t })
	for _, l := range s.lanes {
		if l.holder == t {
			l.holder = nil
		}
	}
	s.dispatch()
}

// dispatch starts the waiting tasks for which a lane is free. The caller holds s.mu.
func (s *Scheduler) dispatch() {
	slices.SortStableFunc(s.waiting, func(a, b *Turn) int { return a.deadline().Compare(b.deadline()) })
	remaining := s.waiting[:0]
	for _, t := range s.waiting {
		i := slices.IndexFunc(s.lanes, func(l *lane) bool { return l.admits(t) })
		twin := s.findRunningSearch(t.task)
		if twin != nil && t.isUrgent {
			twin.isUrgent = true
		}
		if i < 0 || twin != nil {
			remaining = append(remaining, t)
			continue
		}
		s.lanes[i].holder = t
		t.sliceEnd = time.Now().Add(timeSlice)
		close(t.started)
	}
	s.waiting = remaining
}

// findRunningSearch returns the running search that task would repeat, or nil. The caller holds s.mu.
func (s *Scheduler) findRunningSearch(task Task) *Turn {
	if task.Step != Search || task.Subject == (Subject{}) {
		return nil
	}
	for _, l := range s.lanes {
		if l.step == Search && l.holder != nil && l.holder.task.Subject == task.Subject {
			return l.holder
		}
	}
	return nil
}

// deadline orders the waiting tasks; see nominalRate. The caller holds Scheduler.mu.
func (t *Turn) deadline() time.Time {
	duration := min(time.Duration(t.task.Size/nominalRate), urgentLead/2/time.Second) * time.Second
	if t.isUrgent {
		duration -= urgentLead
	}
	return t.task.ArrivedAt.Add(duration)
}

// outranks reports whether t has a better claim to a core than other. The caller holds Scheduler.mu.
func (t *Turn) outranks(other *Turn) bool {
	class := Classify(t.task.Size)
	otherClass := Classify(other.task.Size)
	switch {
	case t.isUrgent != other.isUrgent:
		return t.isUrgent
	case class != otherClass:
		return class < otherClass
	}
	return t.deadline().Before(other.deadline())
}

// countUsableCores returns the cores that tasks may fill.
func (s *Scheduler) countUsableCores() int {
	n := s.countCores()
	if time.Since(time.Unix(0, s.lastPull.Load())) < pullTTL {
		n--
	}
	return max(n, 1)
}

// countRivals returns how many other tasks use a core now, and how many of these outrank t. The caller holds Scheduler.mu.
func (t *Turn) countRivals() (all, ahead int) {
	for _, l := range t.scheduler.lanes {
		other := l.holder
		if other == nil || other == t || time.Since(other.lastActive) >= activityTTL {
			continue
		}
		all++
		if other.outranks(t) {
			ahead++
		}
	}
	return all, ahead
}

// Yield pauses the task if more important ones need all cores. A running task calls it often. Urgent and small ones never pause.
func (t *Turn) Yield(ctx context.Context) {
	if !t.shouldPause() {
		return
	}
	select {
	case <-time.After(pauseDuration):
	case <-ctx.Done():
	}
}

// shouldPause records that the task is active, unless its time slice is over and it has no core.
func (t *Turn) shouldPause() bool {
	s := t.scheduler
	s.mu.Lock()
	defer s.mu.Unlock()
	now := time.Now()
	t.lastActive = now
	isExempt := t.isUrgent || t.task.Step == Lookup || Classify(t.task.Size) == Small
	if isExempt || now.Before(t.sliceEnd) {
		return false
	}
	t.sliceEnd = now.Add(timeSlice)
	if _, ahead := t.countRivals(); ahead < s.countUsableCores() {
		return false
	}
	t.lastActive = time.Time{}
	t.sliceEnd = t.sliceEnd.Add(pauseDuration)
	return true
}

// hasIdleCore reports whether the task can use a further core without taking it from another task, or from clients.
func (t *Turn) hasIdleCore() bool {
	t.scheduler.mu.Lock()
	defer t.scheduler.mu.Unlock()
	rivals, _ := t.countRivals()
	return rivals+1 < t.scheduler.countUsableCores()
}
