package cli

import (
	"context"
	"os"
	"os/signal"
	"syscall"
)

// Main runs the command in os.Args and returns the exit status of the process.
func Main() int {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	// A second signal, such as a second Ctrl-C, terminates the process immediately.
	context.AfterFunc(ctx, stop)
	return execute(ctx, os.Args[1:], stdio{os.Stdin, os.Stdout, os.Stderr})
}
