//go:build linux && amd64

package promises

import (
	"fmt"
	"os"
	"os/exec"
	"runtime"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"
)

// isMachineBusy reports whether more threads wait for a CPU than nodes with short timeouts tolerate.
func isMachineBusy() bool {
	const samples, threadsPerCPU = 10, 7
	sum := 0
	for range samples {
		var average float64
		var runnable int
		text, _ := os.ReadFile("/proc/loadavg")
		_, _ = fmt.Sscanf(string(text), "%f %f %f %d/", &average, &average, &average, &runnable) // unknown counts as idle
		sum += runnable
		time.Sleep(40 * time.Millisecond)
	}
	return sum > samples*threadsPerCPU*runtime.NumCPU()
}

// pool runs as many worlds at a time as the machine has room for. A world mostly waits, but its heartbeats cost CPU
// time meanwhile. Beyond some number of worlds, they would take it all.
type pool struct {
	limit   int
	running atomic.Int64
	done    sync.WaitGroup
}

func newPool(t *testing.T) *pool {
	return &pool{limit: max(1, readNumber(t, "PROMISE_PARALLEL", min(6*runtime.GOMAXPROCS(0), 32)))}
}

// start waits for room, and runs f in the background. Four worlds always have room.
func (p *pool) start(f func()) {
	for p.running.Load() >= int64(p.limit) || (p.running.Load() >= 4 && isMachineBusy()) {
		time.Sleep(50 * time.Millisecond)
	}
	p.running.Add(1)
	p.done.Go(func() {
		defer p.running.Add(-1)
		f()
	})
}

// startWithLaxTimers starts a process whose timers the kernel may delay by milliseconds. Most of the cost of an idle
// node is that of waking up.
func startWithLaxTimers(cmd *exec.Cmd) error {
	runtime.LockOSThread() // the process inherits the setting of this thread
	defer runtime.UnlockOSThread()
	setSlack := func(d time.Duration) {
		_, _, _ = syscall.Syscall(syscall.SYS_PRCTL, syscall.PR_SET_TIMERSLACK, uintptr(d), 0)
	}
	setSlack(10 * time.Millisecond)
	defer setSlack(0)
	return cmd.Start()
}
