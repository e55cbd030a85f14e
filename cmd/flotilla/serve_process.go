package main

import (
	"context"
	"os"
	"os/signal"
	"runtime/debug"
	"syscall"

	"golang.org/x/term"

	"github.com/flotilla-registry/flotilla/node"
)

// runNode runs a node until ctx ends or the node stops by itself. SIGHUP makes the node reload. If
// the log goes to a terminal, SIGHUP means that the terminal was closed, and stops the node.
func runNode(ctx context.Context, cfg node.Config) error {
	abortOnPanic()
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

// reduceGCFrequency lets the heap grow to three times the live size, instead of twice. A node's live
// heap is a few MiB, so the default collects about 30 times per second under manifest requests;
// halving that saves an eighth of their CPU time. GOGC in the environment takes precedence.
func reduceGCFrequency() {
	if os.Getenv("GOGC") == "" {
		debug.SetGCPercent(200)
	}
}
