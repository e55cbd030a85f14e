package main

import (
	"context"
	"os"
	"os/signal"
	"syscall"

	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/commands"
)

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	context.AfterFunc(ctx, stop) // the first signal starts a graceful stop; a second one kills the process
	os.Exit(commands.Run(ctx, os.Args[1:]))
}
