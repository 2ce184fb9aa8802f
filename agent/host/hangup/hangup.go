// Package hangup prevents SIGHUP from killing a gateway during startup. The signal is sent when the terminal
// is closed, or when the service manager reloads the service.
//
// Go initializes packages in order of their names, after their imports. This package has few imports, so it
// is initialized before most others, which take up to a second on a slow board.
package hangup

import (
	"os"
	"os/signal"
	"syscall"
)

var signals = make(chan os.Signal, 1)

func init() {
	if len(os.Args) > 1 && os.Args[1] == "run" {
		Catch()
	}
}

// Catch returns a channel that receives SIGHUP from now on, so that the signal does not kill the process. It
// also ignores SIGPIPE, which writing the log would raise once the terminal is closed.
func Catch() <-chan os.Signal {
	signal.Notify(signals, syscall.SIGHUP)
	signal.Ignore(syscall.SIGPIPE)
	return signals
}
