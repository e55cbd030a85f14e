package main

import (
	"context"
	"log/slog"
	"os"
	"os/signal"
	"runtime/debug"
	"syscall"

	"golang.org/x/term"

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

// limitMemory sets Go's memory limit to two thirds of the control group's. The rest is for the
// program's code, socket buffers and file pages that are being written, which the kernel counts too.
// GOMEMLIMIT in the environment takes precedence. The node sizes its buffers by Go's limit.
func limitMemory(log *slog.Logger) {
	if limit, ok := cgroup.MemoryLimit(os.DirFS("/")); ok && os.Getenv("GOMEMLIMIT") == "" {
		debug.SetMemoryLimit(limit / 3 * 2)
		log.Info("memory is limited", "cgroup", node.FormatSize(limit), "GOMEMLIMIT", node.FormatSize(limit/3*2))
	}
}
