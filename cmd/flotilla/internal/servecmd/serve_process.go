package servecmd

import (
	"context"
	"log/slog"
	"os"
	"os/signal"
	"runtime/debug"
	"runtime/metrics"
	"sync"
	"syscall"
	"time"

	"golang.org/x/term"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/cgroup"
	"github.com/flotilla-registry/flotilla/node"
)

// runNode runs a node until ctx ends or the node stops by itself. SIGHUP makes the node reload. If
// the log goes to a terminal, SIGHUP means that the terminal was closed, and stops the node.
func runNode(ctx context.Context, cfg node.Config) (err error) {
	abortOnPanic()
	finishReports := reportToSystemd(ctx, &cfg)
	defer func() { finishReports(err) }()
	warnOfReadOnlyPaths(cfg)
	if term.IsTerminal(int(os.Stderr.Fd())) {
		ctx, stop := signal.NotifyContext(ctx, syscall.SIGHUP)
		defer stop()
		return node.Run(ctx, cfg)
	}
	hangup := make(chan os.Signal, 1)
	signal.Notify(hangup, syscall.SIGHUP)
	defer signal.Stop(hangup)
	cfg.Reload = hangup
	return node.Run(ctx, cfg)
}

// abortOnPanic makes a panic end the process with SIGABRT. Go's default is exit code 2, the code of
// a usage error, after which supervisors are configured not to restart.
func abortOnPanic() { debug.SetTraceback("crash") }

// chooseGCPercent returns the GOGC value for the given live heap and stack sizes. The live heap is usually a
// few MiB, so Go's default of 100 collects about 30 times per second under manifest requests; halving that
// rate saves an eighth of those requests' CPU time. With many images or thousands of sites, collections are
// rare and memory matters more, so the value falls. Large stacks mean many connections, whose state is slow
// to scan, so they raise the minimum by one step.
func chooseGCPercent(heapBytes, stackBytes uint64) int {
	const headroom, maxPercent, step, largeStacks = 32 << 20, 200, 20, 4 << 20
	minPercent := uint64(60)
	if stackBytes >= largeStacks {
		minPercent += step
	}
	percent := 100 * headroom / max(heapBytes+stackBytes, 1)
	return int(min(max(percent/step*step, minPercent), maxPercent))
}

// readLiveBytes returns the sizes of the heap and of the stacks at the last collection.
func readLiveBytes() (heap, stacks uint64) {
	samples := []metrics.Sample{{Name: "/gc/heap/live:bytes"}, {Name: "/gc/scan/stack:bytes"}}
	metrics.Read(samples)
	return samples[0].Value.Uint64(), samples[1].Value.Uint64()
}

// tuneGC adapts the GC percentage to the live heap size once per second, until stop is called. It does
// nothing if GOGC is set in the environment.
func tuneGC() (stop func()) {
	if os.Getenv("GOGC") != "" {
		return func() {}
	}
	stopped := make(chan struct{})
	var tuning sync.WaitGroup
	tuning.Go(func() {
		for current := 0; ; {
			if percent := chooseGCPercent(readLiveBytes()); percent != current { // a change stops all goroutines
				debug.SetGCPercent(percent)
				current = percent
			}
			select {
			case <-stopped:
				return
			case <-time.After(time.Second):
			}
		}
	})
	return func() {
		close(stopped)
		tuning.Wait()
	}
}

// limitMemory sets Go's memory limit to two thirds of the control group's. The rest is for the
// program's code, socket buffers and file pages that are being written, which the kernel counts too.
// GOMEMLIMIT in the environment takes precedence. The node sizes its buffers by Go's limit.
func limitMemory(log *slog.Logger) {
	if limit, ok := cgroup.MemoryLimit(os.DirFS("/")); ok && os.Getenv("GOMEMLIMIT") == "" {
		debug.SetMemoryLimit(limit / 3 * 2)
		log.Info("memory is limited", "cgroup", admin.FormatSize(limit), "GOMEMLIMIT", admin.FormatSize(limit/3*2))
	}
}
