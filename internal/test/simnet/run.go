package simnet

import (
	"os"
	"regexp"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

const (
	// lingerTimeout is the simulated time after a test in which goroutines that wait for a timer can end.
	lingerTimeout = 10 * time.Minute
	// maxSocketDuration is the most simulated time for a test that also runs on sockets, where it would really take that long.
	maxSocketDuration = 10 * time.Minute
	// A test fails when maxStalledChecks checks in a row, stallCheckInterval apart on the wall clock, find its clock stopped.
	stallCheckInterval = 5 * time.Second
	maxStalledChecks   = 3
)

// networks maps each running test to its *Network, so that fixtures need only the testing.TB.
var networks sync.Map

// Of returns the network of t, as the host "" sees it. Outside Run, that is a network of sockets.
func Of(t testing.TB) *Network {
	if network, ok := networks.Load(t); ok {
		return network.(*Network)
	}
	return register(t, newFabric(t, false))
}

func register(t testing.TB, f *fabric) *Network {
	network, wasRegistered := networks.LoadOrStore(t, f.addHost(""))
	if !wasRegistered {
		t.Cleanup(func() {
			f.close()
			networks.Delete(t)
		})
	}
	return network.(*Network)
}

// Run runs test in simulated time, or on sockets if TEST_SOCKETS is 1.
func Run(t *testing.T, test func(*testing.T)) {
	t.Helper()
	if os.Getenv("TEST_SOCKETS") != "1" {
		RunSimulated(t, func(t *testing.T) {
			began := time.Now()
			test(t)
			took := time.Since(began)
			t.Log("simulated time:", took)
			if took > maxSocketDuration {
				t.Errorf("more than %v is too long for TEST_SOCKETS=1: call simnet.RunSimulated", maxSocketDuration)
			}
		})
		return
	}
	t.Log("on sockets and the wall clock")
	Of(t) // registers the first cleanup, which runs last
	test(t)
}

// RunSimulated runs test in simulated time, even if TEST_SOCKETS is 1. It is for a test in which minutes pass, which asserts
// durations, or which needs more than loopback. A comment at the call gives the reason.
func RunSimulated(t *testing.T, test func(*testing.T)) {
	t.Helper()
	b := &bubble{done: make(chan struct{})}
	go b.run(t, test)
	if stacks := b.waitUnlessStalled(); stacks != "" {
		t.Fatalf("the simulated clock has stopped, because these goroutines wait for a mutex or a real socket:\n\n%s", stacks)
	}
	if b.isSkipped {
		t.SkipNow()
	}
}

// RunRow runs one row of a table whose rows share a fixture. A test in simulated time can have no subtests.
func RunRow(t *testing.T, name string, row func(*testing.T)) {
	t.Helper()
	t.Log("row:", name)
	row(t)
}

// bubble is one call of synctest.Test, as the goroutine outside it sees it.
type bubble struct {
	label     atomic.Pointer[string] // ends the first line of each of its stacks
	fabric    atomic.Pointer[fabric]
	isSkipped bool // valid once done is closed
	done      chan struct{}
}

var (
	bubbleLabel = regexp.MustCompile(`synctest bubble \d+\]`)
	stalledWait = regexp.MustCompile(`\[(sync\.(RW)?Mutex|IO wait)`)
)

func (b *bubble) run(t *testing.T, test func(*testing.T)) {
	defer close(b.done)
	defer func() {
		if deadlock := recover(); deadlock != nil { // a panic of the test itself is in another goroutine
			t.Errorf("%v:\n\n%s", deadlock, strings.Join(b.selectStacks(dumpStacks(true)), "\n\n"))
		}
	}()
	today := time.Now().Round(0)
	synctest.Test(t, func(t *testing.T) {
		label := bubbleLabel.FindString(dumpStacks(false))
		b.label.Store(&label)
		time.Sleep(time.Until(today))
		t.Cleanup(func() {
			b.isSkipped = t.Skipped()
			time.Sleep(lingerTimeout)
		})
		b.fabric.Store(register(t, newFabric(t, true)).fabric)
		test(t)
	})
}

// waitUnlessStalled returns "" when the test has ended, or the stacks of the goroutines that stop its clock.
func (b *bubble) waitUnlessStalled() string {
	var lastWrites int64
	stalledChecks := 0
	for {
		select {
		case <-b.done:
			return ""
		case <-time.After(stallCheckInterval):
		}
		f := b.fabric.Load()
		if f == nil {
			continue
		}
		writes := f.writes.Load()
		stacks := ""
		if writes == lastWrites { // a dump stops all goroutines, so a test that is sending is spared it
			stacks = selectStalled(b.selectStacks(lastDump.getRecent()))
		}
		lastWrites = writes
		if stacks == "" {
			stalledChecks = 0
			continue
		}
		stalledChecks++
		if stalledChecks == maxStalledChecks {
			return stacks
		}
	}
}

// selectStalled returns the stacks that stop the clock, or "" if any goroutine is still working, however slowly.
func selectStalled(stacks []string) string {
	var stalled []string
	for _, stack := range stacks {
		header, _, _ := strings.Cut(stack, "\n")
		switch {
		case strings.Contains(header, "(durable)"):
		case stalledWait.MatchString(header):
			stalled = append(stalled, stack)
		default:
			return ""
		}
	}
	return strings.Join(stalled, "\n\n")
}

// selectStacks returns the stacks of the bubble's goroutines in a dump.
func (b *bubble) selectStacks(dump string) (stacks []string) {
	for stack := range strings.SplitSeq(dump, "\n\n") {
		if strings.Contains(stack, *b.label.Load()) {
			stacks = append(stacks, stack)
		}
	}
	return stacks
}

// sharedDump lets the watchdogs of all running tests use one dump of the process.
type sharedDump struct {
	mu      sync.Mutex
	stacks  string
	takenAt time.Time
}

var lastDump sharedDump

// getRecent returns a dump that is younger than stallCheckInterval, so that no watchdog sees the same one twice.
func (d *sharedDump) getRecent() string {
	d.mu.Lock()
	defer d.mu.Unlock()
	if time.Since(d.takenAt) >= stallCheckInterval {
		d.stacks = dumpStacks(true)
		d.takenAt = time.Now()
	}
	return d.stacks
}

func dumpStacks(all bool) string {
	size := 4 << 10
	if all { // each attempt walks every stack, also those that do not fit
		size = 8 << 20
	}
	for ; ; size *= 16 {
		buf := make([]byte, size)
		if n := runtime.Stack(buf, all); n < size {
			return string(buf[:n])
		}
	}
}
