package servecmd

import (
	"context"
	"errors"
	"log/slog"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/clitest"
)

// TestStartCompletesWithoutMesh: a node that waits for its mesh does not hold up the boot.
func TestStartCompletesWithoutMesh(t *testing.T) {
	socket, next := clitest.ListenAsSystemd(t)
	r := &serviceReporter{socket: socket, log: slog.New(slog.DiscardHandler)}
	r.OnStart(func() error { return errors.New("waiting for b\nMAINPID=1") })
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan struct{})
	go func() { defer close(done); r.reportStatusUntilStopped(ctx, nil, time.Millisecond) }()
	next("READY=1\nSTATUS=not ready: waiting for b; MAINPID=1\n")
	cancel()
	<-done
}
